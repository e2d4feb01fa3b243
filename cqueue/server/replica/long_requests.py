"""Passes the requests that span several iterations of the event loop to their handlers, and advances these."""

from typing import Protocol

from cqueue.server.replica.admin_commands import AdminCommands
from cqueue.server.replica.bugs import ReadGuard
from cqueue.server.replica.requests import Request


class LongRequest(Protocol):
    """Handles one kind of request that spans several iterations, such as backups.

    A handler keeps its own requests and time limits, and answers every request once.

    open: the unfinished requests, if any. A handler without any is advanced only in iterations that check timers.
    """

    @property
    def open(self) -> object:
        """The unfinished requests; falsy if there are none."""

    def take(self, request: Request, index: int, wait_ms: int) -> None:
        """Accept a request at log index `index`; `wait_ms` extends the usual time limit."""

    def advance(self, index: int, now_s: float) -> None:
        """Continue the open requests, and end those that are out of time; called at the start of an iteration."""

    def stop(self, request: Request, index: int) -> None:
        """Answer a request now, because the worker that sent it is about to stop."""


class LongRequests:
    """The handlers of one replica.

    handlers: {kind of request: its handler}.
    may_be_open: False if no handler has an open request, which spares most iterations the loop over the handlers.
    """

    def __init__(self, guard: ReadGuard, handlers: dict[int, LongRequest]) -> None:
        self._guard = guard
        self.handlers = handlers
        self.may_be_open = False

    def take(self, request: Request, index: int, wait_ms: int) -> None:
        """Give a request to the handler of its kind."""
        self.may_be_open = True
        self.handlers[request.kind].take(request, index, wait_ms)

    def advance(self, index: int, now_s: float, *, is_full_tick: bool) -> None:
        """Advance the handlers with open requests, or all handlers in an iteration that checks timers."""
        self.may_be_open = False
        for handler in self.handlers.values():
            if handler.open:
                self.may_be_open = True
            elif not is_full_tick:
                continue
            if isinstance(handler, AdminCommands):
                handler.advance(index, now_s)
            else:
                self._guard.run(None, handler.advance, index, now_s)
