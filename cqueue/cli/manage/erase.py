"""`cqueue erase`: deletes jobs with all that derives from them, also from the files of all members."""

import shlex
from collections.abc import Container
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import click

from cqueue import step_parts
from cqueue.cli import output
from cqueue.cli.client import NodeOptions, connect, json_option, nodes_option
from cqueue.cli.command import Command, Exit
from cqueue.cli.inspection.show import LIST_DEFAULT, value_of
from cqueue.cli.job_selection import as_query, selection
from cqueue.cli.manage.celery_workflows import warn_of_workflows
from cqueue.client.requests import erasure
from cqueue.client.values.values import encode

if TYPE_CHECKING:
    from cqueue.client.requests.erasure import Erased
    from cqueue.client.requests.request import Request
    from cqueue.client.sync_client import Client

_NAMED_MAX: Final = 100
_LIMITS: Final = (
    "erase cannot follow the links to next jobs that were added before all nodes ran version 0.9, or links that "
    "retention has deleted. Existing backups keep the jobs"
)


@click.command(
    cls=Command,
    examples=[
        ("cqueue erase --tag customer:4711 --dry-run", "show what an erasure would delete and interrupt"),
        ("cqueue erase --tag customer:4711", "erase the jobs of a customer, and all jobs that derive from them"),
        ("cqueue erase --check", "find out whether a member that was down has caught up"),
    ],
)
@selection
@click.option("--check", is_flag=True, help="Erase nothing, and fail unless the earlier erasures are complete.")
@click.option("--dry-run", is_flag=True, help="Change nothing, and print what would happen.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@nodes_option
@json_option
def erase(
    nodes: NodeOptions, ids: list[int], which: dict[str, Any], *, check: bool, dry_run: bool, yes: bool, as_json: bool
) -> None:
    """Delete jobs and all that derives from them, also from the files of all members.

    This includes running jobs, descendants, next jobs, clean-ups, and the results of Celery tasks. Select jobs by ID
    (- reads IDs from stdin) or with options. Prints the number of erased jobs. If a member has not confirmed the
    erasure, it is incomplete, and the exit code is 75.
    """
    if bool(ids) + bool(which) + check != 1 or (check and dry_run):
        raise click.UsageError("select jobs by ID or with options such as --tag, or pass only --check")

    def request(*, dry_run: bool) -> Request[Erased]:
        return erasure.erase(ids, dry_run=dry_run) if ids else erasure.erase_where(dry_run=dry_run, **which)

    with connect(nodes) as client:
        found = client.run(erasure.check_erasure() if check else request(dry_run=True))
        if "text" in which:
            _print_matches(client, which)
        if not check:
            _print_preview(found)
        if "tags" in which or "text" in which:
            _warn_of_schedules(client, which.get("tags", {}), which.get("text", ""))
            warn_of_workflows(client, which.get("tags", {}))
        if not (check or dry_run):
            output.sure(f"erase {found.jobs:,} job{'s' * (found.jobs != 1)} for good?", yes=yes)
            foreseen, found = found, client.run(request(dry_run=False))
            _print_effects(found, known=_effects(foreseen))
            _ask_to_repeat(client, found, which)
    if as_json:
        output.line(found)
    elif not check:
        output.echo(found.jobs)
    if not dry_run:
        _print_end(found)


def _print_matches(client: Client, which: dict[str, Any]) -> None:
    output.words("--text also matches parts of words: ada@example.org finds nada@example.org. These jobs match:")
    for job in islice(client.iter_jobs(**as_query(which)), LIST_DEFAULT):
        output.words(f"  {job.id} {output.shown(job.type)} {output.shown(value_of(job, 'payload'))[:200]}")
    output.words(f"at most {LIST_DEFAULT} jobs are shown; `cqueue list --all` with the same options shows all")


def _warn_of_schedules(client: Client, tags: dict[str, str], text: str) -> None:
    """Name the schedules whose job has all these tags, or has this text in its payload."""
    for schedule in client.iter_schedules():
        has_tags = tags and tags.items() <= schedule.job.get("tags", {}).items()
        if has_tags or (text and text.casefold() in encode(schedule.job.get("payload", "")).decode().casefold()):
            output.words(
                "warning: a schedule matches, too. It keeps its payload and adds new jobs, so delete it and then "
                f"erase again: cqueue schedule delete {output.shown(shlex.quote(schedule.name))}"
            )


def _print_preview(found: Erased) -> None:
    output.words(f"jobs that match: {found.matched:,}; jobs that derive from them: {found.jobs - found.matched:,}")
    counts = {
        "running jobs that would be interrupted": found.interrupted,
        "parent jobs that would lose a child which they need": found.parents,
        "dependents that would be cancelled": found.cancelled_dependents,
    }
    for text, number in counts.items():
        if number:
            output.words(f"{text}: {number:,}")
    _print_effects(found)
    output.words(_LIMITS)


def _print_effects(found: Erased, known: Container[str] = ()) -> None:
    for line in _effects(found):
        if line not in known:
            output.words(line)


def _effects(found: Erased) -> list[str]:
    """Lines that name the spared jobs, the parked parents and the failing chords."""
    lines = []
    if found.spared:
        ids = " ".join(map(str, found.spared[:_NAMED_MAX]))
        lines.append(f"ids of jobs that stay, because they have another value of the tag, or also work for one: {ids}")
    if found.spared and found.cancelled_dependents:
        lines.append(
            "warning: those of these jobs that depend on an erased job are cancelled. To run such a job without its "
            "dependency, do this before you erase again: cqueue redrive ID"
        )
    if found.parked and found.cancelled_dependents:
        lines.append(
            "warning: a cancelled dependent that is a child counts as failed. To run it after all, do this before you "
            f"answer its parent: cqueue redrive PARENT --from-step 'NAME{step_parts.GATHERED}'"
        )
    for parent in found.parked[:_NAMED_MAX]:
        command = f"cqueue answer {parent.id} {output.shown(shlex.quote(parent.answer))} VALUE"
        lines.append(
            f"job {parent.id} is parked when it needs its erased child, unless it has this answer already. VALUE "
            f"replaces the child's result, such as null or 0; add --app if the job is encrypted: {command}"
        )
    if found.chords:
        lines.append(f"chords of Celery that fail: {output.shown(' '.join(found.chords[:_NAMED_MAX]))}")
    if max(len(found.spared), len(found.parked), len(found.chords)) > _NAMED_MAX:
        lines.append(f"only the first {_NAMED_MAX} of each kind are named; --json prints all")
    return lines


def _ask_to_repeat(client: Client, found: Erased, which: dict[str, Any]) -> None:
    """Say when one erasure is not enough."""
    if found.interrupted:
        output.words("warning: an interrupted handler can add jobs until it stops, so erase again after that")
    spared = set(found.spared)
    matching = client.iter_jobs(**as_query(which)) if spared else ()
    if shared := [str(job.id) for job in matching if job.id in spared]:
        output.words(
            "warning: these jobs keep the tag and their payloads, because they also work for others. Erase again when "
            f"they have ended, and keep their encryption key until then: {' '.join(shared[:_NAMED_MAX])}"
        )


def _print_end(found: Erased) -> None:
    if found.complete:
        output.words("complete: all members have removed the erased jobs from their files")
        return
    output.words(
        f"incomplete: the files of {', '.join([*found.unreachable, *found.pending])} may still have the erased jobs. "
        "A member catches up by itself when it returns; confirm that with `cqueue erase --check`"
    )
    click.get_current_context().exit(Exit.UNKNOWN)
