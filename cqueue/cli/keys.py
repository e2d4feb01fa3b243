"""`cqueue keys`, and what `pause`, `resume` and `configure` do with `--limit-key`."""

from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, connect, read_options, with_body
from cqueue.cli.command import Command
from cqueue.cli.job_selection import QUEUE
from cqueue.client.requests import keys as calls
from cqueue.errors import CqueueError, Refused

if TYPE_CHECKING:
    from cqueue.client.models import Key, KeyOverride
    from cqueue.client.requests.request import Request
    from cqueue.client.sync_client import Client

_COLUMNS: Final = ("key", "kind", "in progress", "queued", "oldest", "failing", "override")
_LIMITS: Final = ("max_in_progress", "rate_per_second")

limit_key_option: Final = click.option(
    "--limit-key", metavar="KEY", help="Apply only to the present and future jobs with this limit key."
)


@click.command(cls=Command, examples=[("cqueue keys mail", "find the customer whose jobs hold the slots")])
@click.argument("queue", type=QUEUE)
@output.header_option
@read_options
def keys(nodes: NodeOptions, queue: str, freshness: Any, *, as_json: bool) -> None:
    """List the busiest limit keys and fairness keys of a queue.

    To hold back one limit key, run `cqueue pause QUEUE --limit-key KEY`, or
    `cqueue configure QUEUE --limit-key KEY max_in_progress=2`. Such keys are always listed.
    """
    with connect(nodes) as client:
        body, found = client.run(with_body(calls.list_keys(queue, **freshness)))
    raw = msgspec.json.decode(body)["keys"] if as_json else None
    output.table(_COLUMNS, map(_row_of, found.keys), wide="key", minor=("kind",), json=raw)
    if found.is_partial:
        output.words("only some jobs were examined: keys may be missing, and all figures but `queued` may be too low")
    elif not found.keys:
        output.words("no running, ready or failing job of this queue has a limit key or a fairness key")


def _row_of(key: Key) -> tuple[object, ...]:
    kinds = ", ".join([kind.removesuffix("_key") for kind in key.kinds])
    age = None if key.oldest_age_seconds is None else timedelta(seconds=key.oldest_age_seconds)
    return key.key, kinds, key.in_progress, key.queued, age, key.failing, _override_text(key)


def _override_text(key: Key | KeyOverride) -> str:
    limits = [f"{name}={value:.12g}" for name in _LIMITS if (value := getattr(key, name)) is not None]
    return " ".join(["paused"] * key.paused + limits)


def limits_request(nodes: NodeOptions, queue: str, limit_key: str, given: dict[str, Any]) -> Request[KeyOverride]:
    """The request for the settings of `configure --limit-key`. It repeats the key's limit that is not given."""
    if unknown := given.keys() - _LIMITS:
        raise click.UsageError(f"a limit key has only the settings {' and '.join(_LIMITS)}, not {min(unknown)}")
    with connect(nodes) as client:
        present = _limits_of(client, queue, limit_key)
    return calls.set_key_limits(queue, limit_key, **present | given)


def _limits_of(client: Client, queue: str, limit_key: str) -> dict[str, Any]:
    try:
        listed = client.list_keys(queue).keys
    except Refused as error:
        if error.code != "queue_not_found":
            raise
        return {}
    of_limit_keys = [row for row in listed if "limit_key" in row.kinds]
    rows = [row for row in of_limit_keys if row.key == limit_key]
    return {name: getattr(row, name) for row in rows for name in _LIMITS}


def change_key(nodes: NodeOptions, by_queue: dict[str, Request[KeyOverride]], *, as_json: bool) -> None:
    """Change a limit key in each of some queues, and print what is then set for the key."""
    with connect(nodes) as client:
        for queue, request in by_queue.items():
            body, found = client.run(with_body(request))
            row = queue, found.limit_key, _override_text(found) or "none"
            output.table(("queue", "key", "override"), [row], wide="key", json=[body] if as_json else None)
            with suppress(CqueueError):
                _warn(client, queue, found)


def _warn(client: Client, queue: str, found: KeyOverride) -> None:
    """Warn of a key that may be mistyped, or is only a fairness key, and of jobs that will expire during a pause."""
    for key in client.list_keys(queue).keys:
        is_idle = not (key.in_progress or key.queued or key.failing)
        if key.key == found.limit_key and is_idle:
            output.words(f"warning: no running or ready job of the queue {queue} has this limit key now")
    if found.paused and client.get_queue(queue).settings.expires_in_seconds:
        output.words(f"warning: the queue {queue} has expires_in_seconds, so the paused jobs can expire")
