"""The header `Dequeue-Key`, by which a node releases the jobs of responses that have not arrived."""

import os
from typing import Any, Final

import msgspec

from cqueue.client.transport.sends import (
    HEDGE_S,
    Send,
)

HEADER: Final = "Dequeue-Key"
RELEASE_S_MAX: Final = 3.0
"""How long to try to release jobs, for example before a cancelled call or a closed stream ends."""


class DequeueKeys:
    """Generates the `Dequeue-Key` headers of consecutive dequeues, so that a node releases the jobs of lost responses.

    A key consists of a random name, a number that rises with each request, and the log index of the last response that
    arrived. On the next request with that name, the node releases the jobs of all later responses, without counting an
    attempt.
    """

    def __init__(self) -> None:
        self._name = os.urandom(8).hex()
        self._number = self._seen_index = 0

    def next(self) -> str:
        """The key of the next request."""
        self._number += 1
        return f"{self._name}.{self._number}.{self._seen_index}"

    def arrived(self, index: int | str | None) -> None:
        """Record the log index of a response that has arrived, so that the node does not release the jobs in it."""
        if index is None:
            # A proxy has removed the header with the index. Under a new name, the next request releases nothing.
            self._name = os.urandom(8).hex()
        self._seen_index = int(index or 0)


def release_of(request: Send) -> Send | None:
    """Build the request that releases the jobs of a dequeue whose caller has stopped waiting for the response.

    Returns None if `request` has no `Dequeue-Key` or asks for no jobs.
    """
    key = request.headers.get(HEADER)
    if key is None:
        return None
    fields: dict[str, Any] = msgspec.json.decode(request.body or b"{}")
    wanted = fields.get("next", fields)
    if wanted.get("count") == 0:
        return None
    name, number, seen_index = key.split(".")
    headers = {**request.headers, HEADER: f"{name}.{int(number) + 1}.{seen_index}"}
    body = msgspec.json.encode({**wanted, "count": 0, "wait": 0})
    watch = request.watch and request.watch._replace(mode="copy", delay_s=HEDGE_S)
    return request._replace(target="/jobs/dequeue", headers=headers, body=body, answer_s=RELEASE_S_MAX, watch=watch)
