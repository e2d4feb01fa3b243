"""How a program reads and waits for results: it polls, and reads the tasks of a group together."""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from itertools import islice
from typing import Any, Final, NamedTuple

from celery import exceptions, states
from celery.backends.base import KeyValueStoreBackend
from celery.result import ResultSet
from kombu.exceptions import OperationalError

from cqueue.celery.store import Value
from cqueue.errors import Refused
from cqueue.patches.celery import cache_meta, cached_meta, wrap_group_reads
from cqueue.worker.engine.lease_keeper import JOBS_MAX

POLL_S_MIN: Final = 0.005
POLL_SHARE: Final = 0.25
"""The pause between two reads of a pending result is this share of the wait so far, up to Celery's `interval`."""

Meta = dict[str, Any]


class _ReadAhead(NamedTuple):
    """The keys that the current thread is about to ask a backend for, in this order, and the values read so far."""

    backend: PollingBackend
    keys: list[str]
    positions: dict[str, int]
    values: dict[str, Value | None]


_ahead: ContextVar[_ReadAhead | None] = ContextVar("ahead", default=None)


class PollingBackend(KeyValueStoreBackend):  # type: ignore[misc]
    """The reading side of the result backend. A subclass provides `mget`."""

    is_async = True
    """Celery runs the callbacks of a group only with this."""

    def __init__(self, app: Any, **options: Any) -> None:
        super().__init__(app, **options)
        wrap_group_reads(app, _reading_ahead)

    def get(self, key: str) -> Value | None:
        """The value of a key, or None. A value that was read ahead is used once."""
        ahead = _ahead.get()
        if ahead is None or ahead.backend is not self or key not in ahead.positions:
            value: Value | None = self.mget([key])[0]
            return value
        if key not in ahead.values:
            keys = ahead.keys[ahead.positions[key] : ahead.positions[key] + JOBS_MAX]
            ahead.values.update(zip(keys, self.mget(keys), strict=True))
        return ahead.values.pop(key)

    @contextmanager
    def reading_ahead(self, task_ids: Iterable[str]) -> Iterator[None]:
        """Let a block that asks for these tasks one by one get many with each request."""
        keys = [*map(self.get_key_for_task, task_ids)]
        token = _ahead.set(_ReadAhead(self, keys, {key: position for position, key in enumerate(keys)}, {}))
        try:
            yield
        finally:
            _ahead.reset(token)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = None,
        *,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: frozenset[str] = states.READY_STATES,  # noqa: N803 - Celery's name
        **_: Any,
    ) -> Iterator[tuple[str, Meta]]:
        """Yield the results of tasks as they end. The wait outlasts an outage, until its `timeout`.

        Each round reads the next `JOBS_MAX` unfinished tasks. A pause follows only if one of them is still unfinished.
        """
        start_s, rounds, next_call_s = time.monotonic(), 0, 0.0
        seen = dict.fromkeys(task_ids, repr({"status": states.PENDING, "result": None}))
        while seen:
            asked = [*islice(seen, None if max_iterations else JOBS_MAX)]
            for task_id, meta in self._readable(asked):
                before = seen.pop(task_id)
                if on_message is not None and repr(meta) != before:
                    on_message(meta)
                if on_interval is not None and meta["status"] in states.PROPAGATE_STATES:
                    on_interval()  # It raises the error of an earlier task, which is the cause of this one.
                if meta["status"] in READY_STATES:
                    yield task_id, meta
                else:
                    seen[task_id] = repr(meta)
            if (rounds := rounds + 1) == max_iterations:
                return
            if seen.keys().isdisjoint(asked):
                continue
            if on_interval is not None and (now_s := time.monotonic()) >= next_call_s:
                on_interval()  # It reads the states of all tasks of a chord, so it gets only a share of the time.
                next_call_s = now_s + (time.monotonic() - now_s) / POLL_SHARE
            waited_s = time.monotonic() - start_s
            if (left_s := math.inf if timeout is None else timeout - waited_s) <= 0:
                raise exceptions.TimeoutError("The operation timed out.")
            time.sleep(min(max(waited_s * POLL_SHARE, POLL_S_MIN * len(seen)), interval or 0.5, left_s))

    def _readable(self, task_ids: list[str]) -> list[tuple[str, Meta]]:
        """The states of tasks; none during an outage."""
        try:
            with self.reading_ahead(task_ids):
                return [(task_id, self.get_task_meta(task_id)) for task_id in task_ids]
        except OperationalError as error:
            if isinstance(error.__cause__, Refused):
                raise
            return []

    def wait_for_pending(self, result: Any, *, callback: Any = None, propagate: bool = True, **options: Any) -> Any:
        """Wait for the result of one task."""
        for _, meta in self.get_many([result.id], **options):
            cache_meta(result, meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(self, result: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        """Yield the tasks of a group as they end, and then its nested groups. Known results are not read again."""
        self._ensure_not_eager()
        nested = [each for each in result.results if isinstance(each, ResultSet)]
        own = {each.id: cached_meta(each) for each in result.results if not isinstance(each, ResultSet)}
        unfinished: defaultdict[str, list[Any]] = defaultdict(list)
        for task in _unfinished_in(result):
            if task.id in own or not task.ignored:
                unfinished[task.id].append(task)
        yield from ((task_id, meta) for task_id, meta in own.items() if meta)
        for task_id, meta in self.get_many(unfinished, **options):
            for task in unfinished[task_id]:
                cache_meta(task, meta)
            if task_id in own:
                yield task_id, meta
        yield from ((each.id, each.results) for each in nested)


def _unfinished_in(group: Any) -> Iterator[Any]:
    """Yield the `AsyncResult` of each task in a group, or in its nested groups, whose result was not read yet."""
    for each in group.results:
        if isinstance(each, ResultSet):
            yield from _unfinished_in(each)
        elif not cached_meta(each):
            yield each


def _reading_ahead(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def with_few_requests(group: Any, *arguments: Any, **options: Any) -> Any:
        if _ahead.get() is not None or not isinstance(group.backend, PollingBackend):
            return method(group, *arguments, **options)
        with group.backend.reading_ahead([task.id for task in _unfinished_in(group)]):
            return method(group, *arguments, **options)

    return with_few_requests
