"""Drives the retry policy with given responses, without a network."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from cqueue.client.requests.request import Request
from cqueue.client.transport.retry import Attempts, Pause, RetryPolicy
from cqueue.client.transport.sends import Lost, NotSent, Response, Send, SendOutcome

ADDED = Response(201, {"x-cqueue-index": "7"}, b'{"id":1}')
GONE = NotSent("connection refused")
BROKEN = Lost("connection reset")


def problem(status: int, code: str, **headers: str) -> Response:
    """An error response of a node; `retry_after=` sets `Retry-After`."""
    body = {"detail": "so it is", "code": code, "request_id": "r1", "pointer": "/type"}
    lines = {name.replace("_", "-"): value for name, value in headers.items()}
    return Response(status, lines, json.dumps(body).encode())


NO_LEADER = problem(503, "no_leader", retry_after="1")


class Drive:
    """Runs a policy with scripted replies, on a clock that only pauses and lost connections advance."""

    def __init__(self, *nodes: str, **settings: Any) -> None:
        self.now_s = 0.0
        self.policy = RetryPolicy(nodes or ("a", "b", "c"), clock=lambda: self.now_s, **settings)
        self.sent: list[Send] = []
        self.pauses_s: list[float] = []

    def run(self, call: Request[Any], reply_to: Callable[[Send], SendOutcome] | list[SendOutcome]) -> Any:
        """The result of the request; `reply_to` gives the reply to each attempt."""
        script = iter(reply_to) if isinstance(reply_to, list) else None
        steps: Attempts[Any] = self.policy.attempts(call)
        reply: SendOutcome | None = None
        while True:
            try:
                step = steps.send(reply)
            except StopIteration as done:
                return done.value
            if isinstance(step, Pause):
                self.pauses_s.append(step.seconds)
                self.now_s += step.seconds
                reply = None
            else:
                self.sent.append(step)
                reply = next(script) if script else reply_to(step)  # type: ignore[operator]

    @property
    def keys(self) -> list[str | None]:
        """The idempotency key of each attempt."""
        return [sent.headers.get("Idempotency-Key") for sent in self.sent]
