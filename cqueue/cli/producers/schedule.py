"""`cqueue schedule`: manages schedules, which enqueue jobs at fixed times."""

from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
from msgspec import Raw

from cqueue.cli import output
from cqueue.cli.client import (
    NodeOptions,
    all_items,
    ask,
    ask_each,
    change_options,
    clusters_option,
    connect,
    read_options,
    with_body,
)
from cqueue.cli.command import Command
from cqueue.cli.field_options import field_options
from cqueue.cli.job_selection import names_argument
from cqueue.cli.producers.enqueue import json_value
from cqueue.cli.workers.worker import app_option
from cqueue.client.job_fields import Template
from cqueue.client.job_reader import value_of
from cqueue.client.requests import queues as calls
from cqueue.client.requests.coded_requests import encode_row
from cqueue.client.values.envelopes import is_envelope
from cqueue.client.values.values import encode
from cqueue.errors import Refused
from cqueue.text.cron_steps import why_too_often

if TYPE_CHECKING:
    from cqueue.cli.output import Pairs
    from cqueue.client.codecs import Codecs
    from cqueue.client.models import Schedule
    from cqueue.client.sync_client import Client

_COLUMNS: Final = ("schedule", "when", "next", "last job", "")
_JOB = ("queue", "type", "priority", "max_attempts", "lease_seconds", "expires_in_seconds", "tags")
"""Options that set fields of the job, not of the schedule."""


@click.group()
def schedule() -> None:
    """Manage schedules, which enqueue jobs at set times."""


@schedule.command(
    "set",
    cls=Command,
    examples=[
        (
            "cqueue schedule set nightly --cron '0 3 * * *' --time-zone Europe/Berlin --queue reports",
            "enqueue a job every night at three, Berlin time",
        ),
        (
            "cqueue schedule set poll --every-seconds 30 --overlap skip",
            "enqueue a job every 30 seconds, unless the last one is unfinished",
        ),
        (
            "cqueue schedule set hourly '{\"of\": \"all\"}' --cron '0 * * * *' --missed all",
            "enqueue a job every hour, and catch up on missed runs",
        ),
        ("cqueue schedule set nightly --cron '0 4 * * *'", "change when a schedule runs, and nothing else"),
    ],
)
@click.argument("name", metavar="NAME")
@click.argument("payload", metavar="[PAYLOAD]", required=False)
@field_options(calls.Timetable, "cron", "time_zone", "every_seconds", "missed", "missed_max", "overlap")
@field_options(Template, *_JOB)
@app_option
@change_options
def set_(
    nodes: NodeOptions, name: str, payload: str | None, codecs: Codecs | None, *, as_json: bool, **options: Any
) -> None:
    """Create or change the schedule NAME. Omitted settings keep their values.

    PAYLOAD is the payload of its jobs, a JSON value. Prints the schedule with its next ten run times.
    """
    given: Any = {option: value for option, value in options.items() if value not in (None, {})}
    job: Any = {option: given.pop(option) for option in _JOB if option in given}
    if payload is not None:
        job["payload"] = json_value(payload, "PAYLOAD")
    with connect(nodes) as client:
        kept = _settings(client, name)
    excluded = {other for option in given for other in _EXCLUDED.get(option, ())}
    settings = {option: value for option, value in kept.items() if option not in excluded} | given
    kept_job = msgspec.json.decode(kept.get("job", b"{}"), type=dict[str, Raw])
    settings["job"] = kept_job | job
    is_encoded = "payload" in kept_job and is_envelope(value_of(kept_job["payload"]))
    if codecs is not None and (payload is not None or not is_encoded):  # a kept payload is not encoded twice
        settings["job"] = Raw(encode_row(codecs, encode(settings["job"])))
    elif is_encoded and payload is not None:
        output.words("warning: the schedule's payload is encoded, but without --app this payload is stored plain")
    ask_each(nodes, [calls.set_schedule(name, **settings)], _record_of, as_json=as_json)
    _warn_of_steps(given.get("cron", ""))


def _warn_of_steps(cron: str) -> None:
    if why := why_too_often(cron):
        output.words(f"warning: {why}")


_EXCLUDED: Final = {"cron": ("every_seconds",), "every_seconds": ("cron", "time_zone"), "missed": ("missed_max",)}
"""For each setting of a schedule: the stored settings that are dropped when it is given, as they may conflict."""


def _settings(client: Client, name: str) -> dict[str, Any]:
    """Fetch the current settings of a schedule, as raw JSON values. Returns {} if the schedule does not exist."""
    try:
        body, _ = client.run(with_body(calls.get_schedule(name)))
    except Refused as error:
        if error.code == "schedule_not_found":
            return {}
        raise
    found = msgspec.json.decode(body, type=dict[str, Raw])
    return {option: found[option] for option in calls.Timetable.__annotations__ if option in found}


@schedule.command(
    "list", cls=Command, examples=[("cqueue schedule list", "list all schedules with their next run times")]
)
@output.header_option
@read_options
def list_(nodes: NodeOptions, freshness: Any, *, as_json: bool) -> None:
    """List all schedules."""
    raw, found = all_items(nodes, calls.list_schedules, "schedules", **freshness)
    output.table(_COLUMNS, map(_row_of, found), wide="schedule", json=raw if as_json else None)


@schedule.command(
    cls=Command, examples=[("cqueue schedule show nightly", "show a schedule and its next ten run times")]
)
@names_argument
@read_options
def show(nodes: NodeOptions, names: tuple[str, ...], freshness: Any, *, as_json: bool) -> None:
    """Show schedules with their next ten run times."""
    ask_each(nodes, [calls.get_schedule(name, **freshness) for name in names], _record_of, as_json=as_json)


@schedule.command(cls=Command, examples=[("cqueue schedule pause nightly", "stop enqueuing jobs of a schedule")])
@names_argument
@change_options
def pause(nodes: NodeOptions, names: tuple[str, ...], *, as_json: bool) -> None:
    """Pause schedules: they enqueue no jobs until they are resumed."""
    ask_each(nodes, [calls.pause_schedule(name) for name in names], _record_of, as_json=as_json)


@schedule.command(
    cls=Command, examples=[("cqueue schedule resume nightly", "enqueue jobs again, starting at the next run time")]
)
@names_argument
@change_options
def resume(nodes: NodeOptions, names: tuple[str, ...], *, as_json: bool) -> None:
    """Resume paused schedules. Runs that were due during the pause are skipped."""
    ask_each(nodes, [calls.resume_schedule(name) for name in names], _record_of, as_json=as_json)


@schedule.command(
    cls=Command, examples=[("cqueue schedule run nightly", "enqueue the job of a schedule and print its id")]
)
@click.argument("name", metavar="NAME")
@change_options
def run(nodes: NodeOptions, name: str, *, as_json: bool) -> None:
    """Enqueue the job of a schedule now, in addition to its regular runs."""
    started = ask(nodes, calls.run_schedule(name), as_json=as_json)
    if started is not None:
        output.echo(started.id)


@schedule.command(cls=Command, examples=[("cqueue schedule delete nightly", "delete a schedule")])
@names_argument
@clusters_option
def delete(nodes: NodeOptions, names: tuple[str, ...]) -> None:
    """Delete schedules, but not their jobs."""
    with connect(nodes) as client:
        for name in names:
            client.delete_schedule(name)


def _row_of(found: Schedule) -> tuple[object, ...]:
    """A table row for a schedule, with the fields of `_COLUMNS`."""
    next_at = found.next[0] if found.next else None
    note = "paused" if found.paused else _skip_of(found)
    return found.name, _when(found), next_at, found.last and found.last.id, note


def _skip_of(found: Schedule) -> str:
    """A remark if the latest scheduled time got no job. After a run by hand, the order of the two is unknown."""
    if found.skipped is None:
        return ""
    if found.last is not None and found.last.slot_at is None:
        return "skipped a run"
    last_at = found.last.slot_at if found.last else None
    return "" if last_at and last_at >= found.skipped.slot_at else "skipped its last run"


def _when(found: Schedule) -> str:
    return f"{found.cron} {found.time_zone}" if found.cron else f"every {found.every_seconds:g} s"


def _record_of(found: Schedule) -> Pairs:
    pairs: Pairs = [("name", found.name), ("when", _when(found)), ("paused", found.paused)]
    pairs += [("missed", f"all, up to {found.missed_max}" if found.missed_max else found.missed)]
    pairs += [("overlap", found.overlap), ("job", found.job)]
    if found.last is not None:
        pairs += [("last job", found.last.id), ("its slot", found.last.slot_at)]
    if found.skipped is not None:
        why = "duplicate" if found.skipped.duplicate else found.skipped.why
        pairs += [(f"skipped ({why})", found.skipped.slot_at)]
    return pairs + [("next", slot_at) for slot_at in found.next]
