"""`cqueue output`: prints the output of a job as it is written."""

import click
import msgspec

from cqueue.cli import output as printing
from cqueue.cli.client import NodeOptions, change_options, connect
from cqueue.cli.command import Command
from cqueue.cli.job_selection import id_argument
from cqueue.cli.workers.worker import app_option
from cqueue.client.codecs import Codecs
from cqueue.client.values.envelopes import described, is_envelope
from cqueue.text.formatting import escaped


@click.command(
    cls=Command,
    examples=[
        ("cqueue output 17", "print the output of a job, and wait for more until the job has ended"),
        ("cqueue output 17 --json", "print each event as a line of JSON"),
    ],
)
@id_argument
@app_option
@change_options
def output(nodes: NodeOptions, job_id: int, codecs: Codecs | None, *, as_json: bool) -> None:
    """Follow the output of a job until the job has ended.

    Prints strings as they are, with control characters escaped, and other values as lines of JSON. If the job replaces
    output that was already printed, a notice is printed, followed by the whole new output. The exit code is 1
    unless the job is CONCLUDED.
    """
    texts: list[str] = []
    with connect(nodes) as client:
        events = map(codecs.decode_result, client.output(job_id)) if codecs else client.output(job_id)
        for event in events:
            if as_json:
                printing.line(event)
            elif event.kind == "chunk":
                texts.append(_text_of(event.value))
                click.echo(texts[-1], nl=False)
            else:
                is_line_open = texts and not texts[-1].endswith("\n")
                if is_line_open and (event.kind != "end" or printing.for_person()):
                    click.echo()
                if event.kind == "drop":
                    printing.words("the job has replaced its output; the new output follows:")
                    del texts[event.keep :]
                    click.echo("".join(texts), nl=False)
                elif event.kind == "cut":
                    printing.words("the output is incomplete: chunks are missing")
            if event.status not in {None, "CONCLUDED"}:
                raise click.ClickException(f"job {job_id} is {event.status}")


def _text_of(value: object) -> str:
    if is_envelope(value):
        return escaped(described(value)) + "\n"
    return escaped(value if isinstance(value, str) else msgspec.json.encode(value).decode() + "\n", "\n\t")
