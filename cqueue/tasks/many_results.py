"""Waits for the results of many handles, and reads them in a few requests.

`Handle.result` is still called for a job that has failed, is gone or is slow, so it raises all errors. Unlike a loop
over that method, this can miss a result that is kept for less than `WAIT_S`. `_Reading` decides what to do next, and
does no I/O.
packages/javascript/src/client/requests/results.ts has the same rules.
"""

# ruff: noqa: SLF001 - these members of handles and apps are hidden only from users

from collections import defaultdict
from collections.abc import Generator, Iterable, Sequence
from typing import Any, Final, NamedTuple

from cqueue.client.clusters import IDS_EACH
from cqueue.client.requests import jobs
from cqueue.client.requests.request import Request, Seconds, seconds_of
from cqueue.client.requests.results import IDS_MAX, read_results
from cqueue.errors import Refused
from cqueue.system import clock
from cqueue.tasks.calls import AppOfTask, Handle

WAIT_S: Final = 1.0
"""How long a reader waits for the newest job, before it checks whether an earlier job has failed."""


class _Find(NamedTuple):
    """Wait until the call of a handle has a job."""

    handle: Handle[Any]
    timeout_s: float | None


class _ReadOne(NamedTuple):
    """Wait for the result of one handle."""

    handle: Handle[Any]
    timeout_s: float | None


class _Send(NamedTuple):
    """Run a request that only saves other requests. If it is refused, its result is None, and `_ReadOne` follows."""

    app: AppOfTask
    request: Request[Any]


_Step = _Find | _ReadOne | _Send
_Steps = Generator[_Step, Any]


def read_all[T](handles: Iterable[Handle[T]], timeout_s: Seconds | None) -> list[T]:
    """See `App.results`."""
    reading = _Reading(handles, timeout_s)
    step = reading.step_after(None)
    while step is not None:
        step = reading.step_after(_run(step))
    return reading.results


async def read_all_async[T](handles: Iterable[Handle[T]], timeout_s: Seconds | None) -> list[T]:
    """See `App.results_async`."""
    reading = _Reading(handles, timeout_s)
    step = reading.step_after(None)
    while step is not None:
        step = reading.step_after(await _run_async(step))
    return reading.results


def _run(step: _Step) -> Any:
    if isinstance(step, _Find):
        return step.handle._wait_for_job(step.timeout_s)
    if isinstance(step, _ReadOne):
        return step.handle.result(step.timeout_s)
    try:
        return step.app.client.run(step.request)
    except Refused:
        return None


async def _run_async(step: _Step) -> Any:
    if isinstance(step, _Find):
        return await step.handle._wait_for_job_async(step.timeout_s)
    if isinstance(step, _ReadOne):
        return await step.handle.result_async(step.timeout_s)
    try:
        return await step.app.async_client.run(step.request)
    except Refused:
        return None


class _Reading:
    """One call of `App.results`. It works on a window of up to `IDS_MAX` handles at a time.

    results: those of the first handles, in their order.
    _found: by the position of a later handle, its result as JSON.
    _unfinished: the positions of the handles whose jobs were unfinished when they were last read, in their order.
    """

    def __init__(self, handles: Iterable[Handle[Any]], timeout_s: Seconds | None) -> None:
        self._handles = list(handles)
        for handle in self._handles:
            if not isinstance(handle, Handle):
                raise TypeError(f"handles: expected what `enqueue` returns, but got a {type(handle).__name__}")
        self._until_s = None if timeout_s is None else clock.monotonic() + seconds_of(timeout_s)
        self.results: list[Any] = []
        self._found: dict[int, Any] = {}
        self._unfinished: list[int] = []
        self._steps = self._read_windows()

    def step_after(self, outcome: Any) -> _Step | None:
        """Take the outcome of the previous step, and return the next step, or None once all results are there."""
        try:
            return self._steps.send(outcome)
        except StopIteration:
            return None

    def _left_s(self) -> float | None:
        return None if self._until_s is None else max(round(self._until_s - clock.monotonic(), 2), 0)

    def _read_windows(self) -> _Steps:
        positions = range(len(self._handles))
        for start in positions[::IDS_MAX]:
            yield from self._read_window(positions[start : start + IDS_MAX])

    def _read_window(self, window: range) -> _Steps:
        self._handles[window.start]._warn_in_job(self._left_s())
        for position in window:
            yield _Find(self._handles[position], self._left_s())
        # A message may have moved on to a successor, whose result counts then.
        yield from self._look_up([position for position in window if not self._handles[position]._message_id])
        for position in window:
            yield from self._wait_with_others(position)
            handle = self._handles[position]
            if position in self._found:
                self.results.append(handle._converted(self._found.pop(position), handle.id))
                continue
            self.results.append((yield _ReadOne(handle, self._left_s())))
            if self._is_first_unfinished(position):
                yield from self._look_up(self._unfinished[1:])

    def _is_first_unfinished(self, position: int) -> bool:
        return self._unfinished[:1] == [position]

    def _wait_with_others(self, position: int) -> _Steps:
        """While a job is unfinished and other jobs keep finishing, wait for the newest job, which tends to end last."""
        while self._is_first_unfinished(position) and self._is_worth_waiting():
            count = len(self._unfinished)
            newest = max((self._handles[each] for each in self._unfinished), key=lambda handle: int(handle.id))
            request = jobs.wait_for_result(newest.id, WAIT_S, is_last=False)
            yield _Send(newest.task.app, request._replace(finish=lambda job, _codecs: job))
            yield from self._look_up(self._unfinished)
            if len(self._unfinished) == count:
                return

    def _is_worth_waiting(self) -> bool:
        left_s = self._left_s()
        has_time = left_s is None or left_s > 2 * WAIT_S  # `Handle.result` needs some time to explain a timeout.
        app = self._handles[self._unfinished[0]].task.app
        # In a test queue, `Handle.result` runs the jobs, or says that nothing will.
        return has_time and len(self._unfinished) > 1 and app._in_tests.queue() is None

    def _look_up(self, positions: Sequence[int]) -> _Steps:
        """Read the jobs of these handles, with a request for each app and cluster."""
        groups: defaultdict[tuple[AppOfTask, int], dict[int, int]] = defaultdict(dict)
        for position in positions:
            handle = self._handles[position]
            job_id = int(handle.id)  # `Handle.result` also works with an id from a URL.
            groups[handle.task.app, job_id // IDS_EACH][position] = job_id
        self._unfinished = []
        for (app, _cluster), ids in groups.items():
            yield from self._read_pages(app, ids)
        self._unfinished.sort()

    def _read_pages(self, app: AppOfTask, ids: dict[int, int]) -> _Steps:
        """Read the jobs whose ids are given by the positions of their handles."""
        results: dict[int, Any] = {}
        unfinished: set[int] = set()
        cursor = None
        while page := (yield _Send(app, read_results(list(ids.values()), cursor))):
            results |= page.results
            unfinished.update(page.unfinished)
            cursor = page.next
            if cursor is None:
                break
        self._found |= {position: results[job_id] for position, job_id in ids.items() if job_id in results}
        self._unfinished += [position for position, job_id in ids.items() if job_id in unfinished]
