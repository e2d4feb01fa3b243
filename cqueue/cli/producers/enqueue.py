"""`cqueue enqueue`: adds jobs from arguments; `cqueue.cli.producers.enqueue_file` adds those of a file."""

import sys
from codecs import lookup
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, connect, json_option, nodes_option, with_body
from cqueue.cli.command import Command
from cqueue.cli.field_options import field_options
from cqueue.cli.producers import enqueue_file
from cqueue.cli.producers.tables import Reading
from cqueue.cli.workers.worker import app_option
from cqueue.client.codecs import Codecs
from cqueue.client.job_fields import JobOptions
from cqueue.client.requests import jobs

_STDIN: Final = "-"
_FIRST: Final = ("queue", "type", "priority", "delay_seconds", "run_at")
_OTHERS: Final = [name for name in JobOptions.__annotations__ if name not in {*_FIRST, "backoff", "cleanup_backoff"}]


def _encoding(_ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    if name is not None:
        try:
            "".encode(lookup(name).name)
        except LookupError as error:
            raise click.BadParameter(f"{name!r} is not an encoding", param=param) from error
    return name


def _separator(_ctx: click.Context, param: click.Parameter, typed: str | None) -> str | None:
    separator = {"tab": "\t", "\\t": "\t"}.get(typed or "", typed)
    if separator is not None and (len(separator) != 1 or separator in '"\r\n'):
        raise click.BadParameter("expected a single character, or the word tab", param=param)
    return separator


@click.command(
    cls=Command,
    examples=[
        ('cqueue enqueue \'{"to": "ada@example.org"}\' --queue mail --type receipt', "enqueue a job and print its id"),
        (
            "cqueue enqueue --text 'water the plants' --delay-seconds 3600",
            "enqueue a job with a text payload that runs in an hour",
        ),
        (
            "cqueue enqueue --unique-key report-2026-01 --max-attempts 3",
            "enqueue a job without a payload, unless a job with this unique key exists",
        ),
        ("cqueue enqueue --type publish --depends-on 17,18", "enqueue a job that waits until two others are concluded"),
        ("cqueue enqueue --file jobs.ndjson", "enqueue a job for each line of a file"),
        ("cqueue enqueue --file people.csv --type welcome", "enqueue a job for each row of a table"),
        (
            "cqueue enqueue --file tickets.xlsx --as-payload --queue tickets",
            "use each row as a payload, even if columns have the names of job fields",
        ),
        ("generate | cqueue enqueue --file - --queue mail", "enqueue the jobs that a program writes"),
    ],
)
@click.argument("payloads", nargs=-1, metavar="[PAYLOAD]...")
@click.option("--text", is_flag=True, help="Treat each PAYLOAD as text, not JSON.")
@field_options(JobOptions, *_FIRST, *_OTHERS)
@click.option(
    "--idempotency-key",
    metavar="KEY",
    help="Key that makes retries safe: repeating the command with the same key adds no duplicates.",
)
@click.option(
    "--file", metavar="FILE", help="Add the jobs in FILE (- for stdin): NDJSON, a JSON array, CSV, TSV or .xlsx."
)
@click.option(
    "--as-payload",
    is_flag=True,
    help="Use each row, line or item of FILE as the payload of a job, even if it contains job fields.",
)
@click.option(
    "--encoding",
    metavar="NAME",
    callback=_encoding,
    help="Encoding of FILE, such as cp1252; by default, UTF-8. A byte order mark of UTF-8 or UTF-16 overrides it.",
)
@click.option(
    "--separator",
    metavar="CHARACTER",
    callback=_separator,
    help="Column separator of FILE: a character, or the word tab; by default, detected from the header.",
)
@click.option(
    "--header-line",
    type=click.IntRange(1),
    metavar="N",
    help="Line of FILE with the column names; by default, the first. Required if a name is a date or a mail address.",
)
@click.option("--sheet", metavar="NAME", help="Sheet of a workbook; by default, the only one that is not empty.")
@click.option(
    "--json-cells", is_flag=True, help="Read cells of FILE such as 12 or true as JSON values instead of strings."
)
@click.option(
    "--state",
    metavar="FILE",
    help="File that records the progress of --file; by default, FILE.state (no file when reading stdin).",
)
@click.option(
    "--in-doubt",
    type=click.Choice(["add", "skip"]),
    help="When you resume an interrupted --file run after more than ten minutes, some lines may already be enqueued. "
    "Choose whether to add or skip those lines.",
)
@click.option(
    "--print-ids",
    is_flag=True,
    help="With --file: instead of the count, print the id of each job that this run sends, in order, and with --json "
    "also its line. A duplicate has the id of the job that holds its unique key.",
)
@app_option
@nodes_option
@json_option
def enqueue(  # noqa: PLR0917 - click passes them by name
    payloads: tuple[str, ...],
    nodes: NodeOptions,
    idempotency_key: str | None,
    file: str | None,
    state: str | None,
    in_doubt: str | None,
    encoding: str | None,
    separator: str | None,
    header_line: int | None,
    sheet: str | None,
    codecs: Codecs | None,
    *,
    json_cells: bool,
    as_payload: bool,
    print_ids: bool,
    text: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Enqueue jobs and print their ids.

    Adds a job for each PAYLOAD, a JSON value (- reads one from stdin); without PAYLOAD, one job with the payload
    null. Several jobs are added atomically.

    With --file, adds the jobs of a file in batches and prints the count. An option such as --queue applies to lines
    that lack that field, and cannot be combined with a table column for that field. To resume after an interruption,
    run the same command again: no job is added twice. See docs/reference/cli.md for details.
    """
    given: Any = {name: value for name, value in options.items() if value not in (None, {}, [])}
    if file is not None:
        if payloads or text or idempotency_key:
            raise click.UsageError("--file cannot be combined with PAYLOAD, --text or --idempotency-key")
        has_no_state = state is None and file == _STDIN
        where = None if has_no_state else Path(state or f"{file}.state")
        how = Reading(
            encoding=encoding,
            separator=separator,
            header=header_line,
            json_cells=json_cells,
            as_payload=as_payload,
            sheet=sheet,
        )
        enqueue_file.enqueue(
            nodes, file, where, given, in_doubt, how=how, print_ids=print_ids, codecs=codecs, as_json=as_json
        )
        return
    if any((state, in_doubt, encoding, separator, header_line, sheet, json_cells, as_payload)):
        raise click.UsageError(
            "--state, --in-doubt, --encoding, --separator, --header-line, --sheet, --json-cells and --as-payload "
            "require --file"
        )
    values = [typed_value(payload, "PAYLOAD", text=text) for payload in payloads]
    _enqueue(nodes, values, given, idempotency_key, codecs, as_json=as_json)


def _enqueue(
    nodes: NodeOptions, payloads: list[Any], given: Any, key: str | None, codecs: Codecs | None, *, as_json: bool
) -> None:
    with connect(nodes, codecs=codecs) as client:
        if len(payloads) <= 1:
            call = jobs.enqueue(payloads[0] if payloads else None, key=key, **given)
            body, one = client.run(with_body(call))
            added = [one]
        else:
            added = client.enqueue_many([given | {"payload": payload} for payload in payloads], key=key)
    if as_json and len(payloads) <= 1:
        output.line(body)
        return
    for one in added:
        if as_json:
            marks = {"duplicate": one.duplicate, "replaced": one.replaced}
            output.line({"id": one.id} | {name: True for name, is_set in marks.items() if is_set})
        else:
            output.echo(one.id)
            if one.duplicate:
                what = "its payload was replaced" if one.replaced else "nothing was added"
                output.words(f"job {one.id} already has this unique key: {what}")


def typed_value(typed: str, where: str, *, text: bool) -> Any:
    """Parse an argument as JSON, or keep it as a string if `text` is set. The argument `-` is read from stdin.

    `where` names the argument in error messages.
    """
    typed = sys.stdin.read() if typed == _STDIN else typed
    return typed if text else json_value(typed, where, "; use --text if it is text")


def json_value(typed: str | None, where: str, hint: str = "") -> Any:
    """Validate a JSON value and keep its text, so that it is sent as typed; None stays None.

    where: the parameter, for the error message, which ends with `hint`.
    """
    if typed is None:
        return None
    try:
        return msgspec.json.decode(typed, type=msgspec.Raw)
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"{typed[:60]!r} is not JSON ({error}){hint}", param_hint=where) from error
