"""Long polls of web workers: for changes of jobs, and for the list of queues whose jobs this node pushes."""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from cqueue.server.core.state.change_feed import Changed, ChangeFilter, Feed, Followed, Place
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure, Pushed, Target
from cqueue.server.raft.clock import Clock
from cqueue.server.replica.bugs import ReadGuard
from cqueue.server.replica.requests import Request

SUBSCRIPTIONS_MAX: Final = 10_000
"""Maximum number of requests that wait for changes on one node."""
AHEAD_S_MAX: Final = 1.0
"""How long a subscriber's position may be ahead of this node's log before it is refused as being from another log."""
ERROR_CHARS_MAX: Final = 64 * 1024
"""An answer ends with the change at which its errors reach this length."""
_BEGINNING: Final = (0, 0)
"""The position before all changes; it stands for the start of the feed."""

Queues = Mapping[str, QueueSettings]

_NONE: Final[Queues] = {}


@dataclass(slots=True, eq=False)
class _Subscription:
    """A subscriber's request that waits for changes in the change feed.

    after: the position up to which the feed was searched for this request.
    begun_s: when the request arrived. until_s: when it is answered even without changes.
    """

    request: Request
    wanted: ChangeFilter
    after: Place
    begun_s: float
    until_s: float


class Subscriptions:
    """The requests that wait for changes after a position in the change feed; see `LongRequest`.

    A subscriber continues from the position in the last answer when it is ready for more. So the node buffers nothing
    per subscriber, and one that is too slow gets an error once the feed has dropped the changes after its position.

    open: the waiting requests, oldest first. _seen: the feed and position up to which all of them were checked.

    Args:
        feed: returns the present change feed, or None if this node keeps no changes.
        is_current: whether this node has applied everything its leader is known to have committed.
    """

    def __init__(
        self, clock: Clock, feed: Callable[[], Feed | None], is_current: Callable[[], bool], guard: ReadGuard
    ) -> None:
        self._guard = guard
        self._clock = clock
        self._feed = feed
        self._is_current = is_current
        self.open: deque[_Subscription] = deque()
        self._seen: tuple[int, Place] | None = None

    @property
    def has_changes(self) -> bool:
        """Whether there are changes that the waiting requests have not been checked against."""
        feed = self._feed()
        return bool(self.open) and feed is not None and self._seen != (id(feed), feed.last)

    def take(self, request: Request, index: int, wait_ms: int) -> None:
        """Answer with the changes after the request's position, or let it wait for some, or refuse it with a reason."""
        feed, wanted = self._feed(), request.body
        if feed is None:
            self._refuse(request, index, Failure("events_off", "this node keeps no events: --events-max is 0"))
        elif len(self.open) >= SUBSCRIPTIONS_MAX:
            self._refuse(
                request,
                index,
                Failure(
                    "too_many_followers",
                    f"{SUBSCRIPTIONS_MAX} clients are already waiting for events, which is the maximum",
                    1,
                ),
            )
        else:
            begun_s = self._clock.monotonic_s()
            after = feed.last if wanted.after is None else wanted.after
            if after == _BEGINNING:
                after = feed.since
            # If the position is ahead of the log, wait for at least as long as it takes to know whether it is from
            # another log.
            wait_s = max(wait_ms / 1000, AHEAD_S_MAX if after[0] > index else 0)
            subscription = _Subscription(request, wanted, after, begun_s, begun_s + wait_s)
            if not self._search(subscription, feed, index):
                self.open.append(subscription)

    def advance(self, index: int, now_s: float) -> None:
        """Answer the waiting requests that have new changes or are out of time, and refuse invalid positions."""
        feed = self._feed()
        if not self.open or feed is None:
            return
        has_news = self.has_changes
        self._seen = id(feed), feed.last
        for _ in range(len(self.open)):
            subscription = self.open.popleft()
            if has_news and not subscription.request.done:
                self._guard.run(subscription.request, self._search, subscription, feed, index)
            if subscription.request.done:
                continue
            if subscription.after[0] > index and now_s - subscription.begun_s >= AHEAD_S_MAX and self._is_current():
                self._refuse_place(subscription, feed, index, "has not reached the event position")
            elif subscription.until_s <= now_s:
                self._answer(subscription, [], index)
            else:
                self.open.append(subscription)

    def stop(self, request: Request, index: int) -> None:
        """Answer a waiting request now, without changes."""
        for subscription in [each for each in self.open if each.request is request]:
            self.open.remove(subscription)
            self._answer(subscription, [], index)

    def _search(self, subscription: _Subscription, feed: Feed, index: int) -> bool:
        """Search the feed for new changes; True if the request was answered."""
        # A position ahead of this node's log is not an error yet: the node may still reach it.
        if subscription.after < feed.since:
            self._refuse_place(subscription, feed, index, "no longer has the events after position")
            return True
        found, subscription.after = feed.look(subscription.wanted, subscription.after)
        count = _count_fitting(found)
        if count < len(found):
            del found[count:]
            subscription.after = found[-1].index, found[-1].position
        if found or subscription.after < feed.last:
            self._answer(subscription, found, index)
            return True
        return False

    def _answer(self, subscription: _Subscription, found: list[Changed], index: int) -> None:
        subscription.request.answer(ipc.RESULT, index, ipc.encode(Followed(found, subscription.after)))

    def _refuse_place(self, subscription: _Subscription, feed: Feed, index: int, why: str) -> None:
        """Refuse a position: the changes after it are gone, or it is from another log (before a restart or restore)."""
        detail = (
            f"this node {why} {_text(subscription.after)}; the node's stored events start after {_text(feed.since)}"
        )
        self._refuse(subscription.request, index, Failure("events_gone", detail))

    def _refuse(self, request: Request, index: int, failure: Failure) -> None:
        request.answer(ipc.UNAVAILABLE if failure.retry_after_s else ipc.REFUSED, index, ipc.encode(failure))


def _count_fitting(changes: list[Changed]) -> int:
    chars = 0
    for count, change in enumerate(changes, 1):
        chars += len(change.error or "")
        if chars >= ERROR_CHARS_MAX:
            return count
    return len(changes)


def _text(place: Place) -> str:
    return ".".join(map(str, place))


class PushTargets:
    """Tells a web worker which queues' jobs to push to their URLs: on the leader all push queues, elsewhere none.

    A web worker of the node does the pushing. It asks repeatedly (see `LongRequest`), and is answered when the targets
    change. Two nodes may push at the same time for a moment; that does no harm, since jobs are leased.

    seen: the queues with a push target, as last checked. _ours: the queues that this node pushes.
    _revision: counts the changes of `_ours`.
    open: always None, so that a waiting worker does not cause any work.

    Args:
        leads: whether this node leads.
        pushed: returns the queues with a target; the same object as long as they do not change.
    """

    open: Final = None

    def __init__(self, leads: Callable[[], bool], pushed: Callable[[], Queues]) -> None:
        self._leads, self._pushed = leads, pushed
        self.seen: Queues | None = None
        self._ours: Queues | None = None
        self._revision = 0
        self._waiting: list[Request] = []

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - the worker cancels the request itself
        """Answer with the push targets, unless the worker already has their revision: then wait for a change."""
        self._waiting = [each for each in self._waiting if not each.done]
        if request.body == self._revision:
            self._waiting.append(request)
        else:
            self._answer(request, index)

    def advance(self, index: int, now_s: float) -> None:  # noqa: ARG002 - required by the interface
        """Answer the waiting workers if the queues that this node pushes have changed."""
        self.seen = self._pushed()
        ours = self.seen if self._leads() else _NONE
        if ours is self._ours:
            return
        self._ours = ours
        self._revision += 1
        waiting, self._waiting = self._waiting, []
        for request in waiting:
            self._answer(request, index)

    def stop(self, request: Request, index: int) -> None:
        """Answer a waiting worker with an empty list of targets, because the worker is about to stop."""
        request.answer(ipc.RESULT, index, ipc.encode(Pushed(self._revision, [])))

    def _answer(self, request: Request, index: int) -> None:
        targets = [
            Target(name, to.push_url, to.push_secret, to.push_timeout_ms, to.push_concurrency)
            for name, to in (self._ours or _NONE).items()
        ]
        request.answer(ipc.RESULT, index, ipc.encode(Pushed(self._revision, targets)))
