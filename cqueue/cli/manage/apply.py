"""`cqueue export` and `cqueue apply`: keep the settings of queues, shared limits, quotas and schedules in a file.

`apply` has a node compare every table of the file with what is stored. Only if no table has a mistake, it makes the
changes, with the ordinary requests. `settings_file` owns the format.
"""

import os
import re
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from typing import Any, Final, NamedTuple

import click
import msgspec
from msgspec import Raw, Struct

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, clusters_option, connect
from cqueue.cli.command import COMMON, Command, Exit
from cqueue.cli.manage.settings_file import KINDS, SECRET_KEY, Mistake, SettingsFile, body_of, dotted, lines_of
from cqueue.client.requests.request import Request, RetryMode, path, query, reader
from cqueue.client.sync_client import Client
from cqueue.errors import CqueueError, Refused, Unusable
from cqueue.text.decoding import UnreadableText

_PAGE: Final = 1_000
_NOTHING: Final = Raw(b"{}")


class _Page(Struct):
    declarations: dict[str, Raw]
    next: str | None = None


class _Comparison(Struct):
    """The answer of `POST /declarations/compare`. `stored` is empty if nothing has the name yet."""

    wanted: Raw
    stored: Raw = Raw()
    patch: dict[str, Any] = {}
    needs_secret: bool = False
    refusal: str = ""


class _Changed(Struct):
    warnings: list[str] = []


class _Change(NamedTuple):
    """One request that `apply` has to send, the lines that show it, and why the node would refuse it."""

    kind: str
    name: str
    request: Request[Any]
    lines: list[str]
    refusal: str


@click.command(cls=Command, examples=[("cqueue export > queues.toml", "write all settings to a file, to keep in git")])
@clusters_option
def export(nodes: NodeOptions) -> None:
    """Print the settings of queues, shared limits, quotas and schedules as a file for `cqueue apply`.

    Only settings that differ from the defaults are printed. Pauses, secrets and settings declared in code are omitted.
    """
    with connect(nodes) as client:
        found = {kind: _declarations(client, kind) for kind in KINDS}
    tables: list[str] = []
    variables: set[str] = set()
    for kind, declarations in found.items():
        for name, declaration in declarations.items():
            lines = lines_of(declaration)
            if "push_url" in lines:
                lines[SECRET_KEY] = f'"{_new_variable(name, variables)}"'
            tables.append("\n".join([f"[{dotted((kind, name))}]", *map(" = ".join, lines.items())]))
    click.echo(("\n\n".join(tables) or "[queues]").encode())  # as bytes, because TOML is UTF-8 on every system


def _new_variable(queue: str, taken: set[str]) -> str:
    """Choose the name of the environment variable for a queue's secret, and add the name to `taken`."""
    variable = f"PUSH_SECRET_{re.sub('[^A-Z0-9]', '_', queue.upper())}"
    while variable in taken:
        variable += "_"
    taken.add(variable)
    return variable


def _declarations(client: Client, kind: str) -> dict[str, Raw]:
    """Fetch all stored declarations of one kind, by name."""
    found: dict[str, Raw] = {}
    cursor = None
    while True:
        target = query("/declarations", {"kind": kind, "limit": _PAGE, "cursor": cursor})
        page = client.run(Request("GET", target, reader(_Page)))
        found |= page.declarations
        if (cursor := page.next) is None:
            return found


@click.command(
    cls=Command,
    examples=[
        ("cqueue apply queues.toml --dry-run", "show what the file would change"),
        ("cqueue apply queues.toml --prune", "apply the file, and remove all settings that are not in it"),
    ],
    ends=sorted((*COMMON, Exit.DIFFERENT)),
)
@click.argument("file", metavar="FILE", type=click.Path(allow_dash=True))
@click.option(
    "--dry-run", is_flag=True, help=f"Only show the changes, and exit with {Exit.DIFFERENT} if there are any."
)
@click.option(
    "--prune",
    is_flag=True,
    help="Also delete shared limits, quotas and schedules that are not in FILE, and reset queues that are not in "
    "FILE. Jobs are kept.",
)
@clusters_option
def apply(nodes: NodeOptions, file: str, *, dry_run: bool, prune: bool) -> None:
    """Apply the settings in FILE (- for stdin) to queues, shared limits, quotas and schedules.

    A setting that is omitted from a TOML table is reset to its default. Nothing is changed if the file has an error.

    You can apply a file as often as you like. An unchanged table sends nothing, so it resets neither a schedule's
    planned times nor a limit's token bucket. The key `paused` is rejected, because pausing and resuming are left to
    operators.
    """
    try:
        with click.open_file(file, "rb") as opened:
            declared = SettingsFile(opened.read())
    except OSError as error:
        raise Unusable(f"{file} cannot be read: {error.strerror}", exit_code=Exit.USAGE) from error
    except UnreadableText as error:
        raise Unusable(f"{file} {error}", exit_code=Exit.USAGE) from error
    if not declared.sections:  # as after an export that failed: with --prune, it would remove everything
        raise Unusable(
            f"{file} is empty; if you really want to declare no settings, add the line [queues]", exit_code=Exit.USAGE
        )
    with connect(nodes) as client:
        plan = _Plan(client, declared, prune=prune)
    mistakes = plan.mistakes
    mistakes += [Mistake((each.kind, each.name), each.refusal) for each in plan.changes if each.refusal and not dry_run]
    for mistake in sorted(mistakes, key=lambda each: declared.line_of(each.path)):
        output.words(f"{file}:{declared.line_of(mistake.path)}: {dotted(mistake.path)}: {mistake.why}")
    if mistakes:
        raise Refused("nothing was changed")
    with connect(nodes) as client:
        for done, change in enumerate(plan.changes):
            if not dry_run:
                _send(client, change, f"{done} of {len(plan.changes)} changes were made; apply the file again")
            output.echo("\n".join(change.lines))
    count = f"{len(plan.changes):,} {'change' if len(plan.changes) == 1 else 'changes'}"
    output.words(f"{count} {'to make' if dry_run else 'made'}" if plan.changes else "nothing to change")
    if dry_run and plan.changes:
        raise click.exceptions.Exit(Exit.DIFFERENT)


def _send(client: Client, change: _Change, progress: str) -> None:
    """Make one change. If that fails, the error tells the `progress`."""
    try:
        for warning in client.run(change.request):
            output.words(f"warning: {dotted((change.kind, change.name))}: {warning}")
    except CqueueError as error:
        if change.request.method != "DELETE" or not error.code.endswith("not_found"):  # another apply was faster
            error.detail = f"{dotted((change.kind, change.name))}: {error.detail}; {progress}"
            raise


class _Plan:
    """Compares a file with the cluster.

    Attributes:
        changes: the requests to send, in their order.
        mistakes: all that is wrong with the file.
        _dead_letter_queues: {queue: its dead-letter queue after the changes}.
    """

    def __init__(self, client: Client, file: SettingsFile, *, prune: bool) -> None:
        self._client = client
        self.changes: list[_Change] = []
        self.mistakes: list[Mistake] = []
        kinds = KINDS if prune else ["queues"]
        stored = {kind: _declarations(client, kind) for kind in kinds}
        self._dead_letter_queues = {name: _dead_letter_queue(each) for name, each in stored["queues"].items()}
        for entry in file.entries():
            if isinstance(entry, Mistake):
                self.mistakes.append(entry)
            else:
                self._compare(*entry)
        if prune and not self.mistakes:
            for kind, declared in stored.items():
                for name in [name for name in declared if name not in file.sections.get(kind, ())]:
                    self._prune(kind, name, declared[name])
        self._sort(file)

    def _compare(self, kind: str, name: str, settings: dict[str, Any], heading: str = "") -> None:
        try:
            body = body_of((kind, name), settings, os.environ)
            found = self._comparison(kind, name, body)
        except Mistake as mistake:
            self.mistakes.append(mistake)
            return
        lines = list(_differences(lines_of(found.stored or _NOTHING), lines_of(found.wanted)))
        if kind == "queues":
            self._dead_letter_queues[name] = _dead_letter_queue(found.wanted)
            _warn_of_lost_retention(name, msgspec.json.decode(found.stored or _NOTHING), settings)
            if SECRET_KEY in settings and "push_secret" not in body:
                why = f"the environment variable {settings[SECRET_KEY]} is not set"
                if found.needs_secret:
                    self.mistakes.append(
                        Mistake((kind, name, SECRET_KEY), f"{why}, but a new push target requires a secret")
                    )
                else:
                    output.words(f"{dotted((kind, name))}: {why}, so the secret is left unchanged")
            lines += ["  + a new push secret"] * found.needs_secret
            body = found.patch | ({"push_secret": body.get("push_secret")} if found.needs_secret else {})
        if lines or not found.stored:
            request = Request("PATCH" if kind == "queues" else "PUT", path(kind, name), _warnings, _encode(body))
            lines.insert(0, f"{heading or ('change' if found.stored else 'create')} {dotted((kind, name))}")
            self.changes.append(_Change(kind, name, request, lines, found.refusal))

    def _comparison(self, kind: str, name: str, body: dict[str, Any] | Raw) -> _Comparison:
        """Have a node compare one table. Raises `Mistake` if the node refuses the table."""
        asked = _encode({"kind": kind, "name": name, "settings": body})
        try:
            found: _Comparison = self._client.run(Request("POST", "/declarations/compare", reader(_Comparison), asked))
        except Refused as error:
            steps = [step.replace("~1", "/").replace("~0", "~") for step in (error.pointer or "").split("/")[2:]]
            place = (kind, name, *[SECRET_KEY if step == "push_secret" else step for step in steps])
            raise Mistake(place, error.detail.removeprefix(f"{error.pointer}: ")) from error
        return found

    def _prune(self, kind: str, name: str, stored: Raw) -> None:
        """Reset a queue, which keeps its jobs and its pause, or delete anything else."""
        if kind == "queues":
            self._compare(kind, name, {}, "reset")
            return
        if kind == "limits":
            output.words(
                f"warning: {dotted((kind, name))}: the file omits this shared limit, so it is deleted. Jobs that still "
                "name it will run without a limit."
            )
        request = Request("DELETE", path(kind, name), _warnings, None, RetryMode.WITH_KEY)
        lines = [f"delete {dotted((kind, name))}", *_differences(lines_of(stored), {})]
        try:
            self.changes.append(_Change(kind, name, request, lines, self._comparison(kind, name, stored).refusal))
        except Mistake:  # the node would not take these settings again, but can still delete them
            self.changes.append(_Change(kind, name, request, lines, ""))

    def _sort(self, file: SettingsFile) -> None:
        """Put deletions last, and a dead-letter queue before its queue, so that no circle forms on the way."""
        try:
            order = TopologicalSorter({name: [to] for name, to in self._dead_letter_queues.items()}).static_order()
            places = {name: place for place, name in enumerate(order)}
        except CycleError as error:
            circle = error.args[1][::-1]
            why = f"the dead-letter queues would form a cycle: {' to '.join(circle)}"
            declared = next((name for name in circle if name in file.sections.get("queues", ())), circle[0])
            self.mistakes.append(Mistake(("queues", declared, "dead_letter_queue"), why))
            return

        def place(change: _Change) -> tuple[int, int]:
            if change.request.method == "DELETE":
                return 2 * len(KINDS) - KINDS.index(change.kind), 0
            return KINDS.index(change.kind), places[change.name] if change.kind == "queues" else 0

        self.changes.sort(key=place)


_encode = msgspec.json.Encoder().encode


def _warnings(body: bytes) -> list[str]:
    return msgspec.json.decode(body or b"{}", type=_Changed).warnings


def _warn_of_lost_retention(queue: str, stored: dict[str, Any], declared: dict[str, Any]) -> None:
    """Warn if the file resets a queue's retention merely by omitting the setting, because that can delete jobs."""
    for setting in ("retention_seconds", "retention_jobs"):
        if setting in stored and setting not in declared:
            output.words(
                f"warning: {dotted(('queues', queue))}: the file omits {setting}, so this setting is reset from "
                f"{stored[setting]} to the default. If the default is lower, older finished jobs are deleted."
            )


def _dead_letter_queue(declaration: Raw) -> str:
    return str(msgspec.json.decode(declaration).get("dead_letter_queue", ""))


def _differences(before: dict[str, str], after: dict[str, str]) -> Iterator[str]:
    """Yield the lines of a table that go or come, as in a diff."""
    for key in before | after:
        if before.get(key) != after.get(key):
            yield from (f"  {sign} {key} = {of[key]}" for sign, of in (("-", before), ("+", after)) if key in of)
