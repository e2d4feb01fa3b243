"""Builds the requests about the limit keys and fairness keys of a queue. They become methods of the clients."""

from typing import Unpack

from cqueue.client.models import KeyOverride, Keys
from cqueue.client.requests.queries import Freshness
from cqueue.client.requests.request import Request, encode_changes, path, query, reader


def list_keys(queue: str, **freshness: Unpack[Freshness]) -> Request[Keys]:
    """List the busiest limit keys and fairness keys of a queue, and the keys with a pause or limits of their own."""
    return Request("GET", query(path("queues", queue, "keys"), freshness), reader(Keys))


def pause_key(queue: str, limit_key: str, *, key: str | None = None) -> Request[KeyOverride]:
    """Stop delivering the present and future jobs of a queue that have this limit key."""
    return _change(queue, "pause", key, limit_key=limit_key)


def resume_key(queue: str, limit_key: str, *, key: str | None = None) -> Request[KeyOverride]:
    """End the pause of a limit key, also one after a throttled job. The key keeps its limits."""
    return _change(queue, "resume", key, limit_key=limit_key)


def set_key_limits(
    queue: str,
    limit_key: str,
    *,
    max_in_progress: int | None = None,
    rate_per_second: float | None = None,
    key: str | None = None,
) -> Request[KeyOverride]:
    """Replace both limits of one limit key. With None, the queue's setting for each key applies; 0 means no limit."""
    return _change(
        queue, "limit", key, limit_key=limit_key, max_in_progress=max_in_progress, rate_per_second=rate_per_second
    )


def _change(queue: str, verb: str, key: str | None, **body: object) -> Request[KeyOverride]:
    return Request("POST", path("queues", queue, "keys", verb), reader(KeyOverride), encode_changes(body), key=key)
