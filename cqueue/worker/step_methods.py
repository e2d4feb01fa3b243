"""The methods with which a handler runs steps and waits. `Context` has them; `cqueue.worker.steps` has their rules."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, ParamSpec, TypeVar

from cqueue.client.job_fields import BackoffOptions, NewJob
from cqueue.client.request import Seconds
from cqueue.worker.children import CHILDREN_MAX, ChildrenFailed, encoded
from cqueue.worker.step_callers import Returned, TaskCaller, complete
from cqueue.worker.steps import Retries, Steps

P = ParamSpec("P")
T = TypeVar("T")


class StepMethods:
    """Runs steps."""

    __slots__ = ()
    _retries: Retries | None = None

    @abstractmethod
    def _own_steps(self) -> Steps: ...

    def step(self, name: str, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Call a function once in the life of the job: later calls of the handler get its stored result.

        Blocks until the queue has the result, and returns it as JSON: a tuple becomes a list, and a `Decimal` a string.
        `step_as` returns a given type. If the function raises and the handler goes on, later calls get that error.

        Raises:
            Cancelled: the handler must stop.
            Dead: the result cannot be stored, or another step has this name.
        """
        return self._step(name, partial(function, *args, **kwargs))

    def step_as(self, name: str, kind: type[T], function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Like `step`, but convert the stored JSON to `kind`, at the first call and at later ones.

        Raises:
            Dead: the value does not fit `kind`. It stays stored.
        """
        return self._own_steps().convert(name, self._step(name, partial(function, *args, **kwargs)), kind)

    async def step_async(self, name: str, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """`step` for handlers that are `async def`. The function may be `async def`, too."""
        return await self._step_async(name, partial(function, *args, **kwargs))

    async def step_as_async(
        self, name: str, kind: type[T], function: Callable[P, Awaitable[T] | T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """`step_as` for handlers that are `async def`."""
        return self._own_steps().convert(name, await self._step_async(name, partial(function, *args, **kwargs)), kind)

    def _step(self, name: str, call: Callable[[], object]) -> Any:
        steps = self._own_steps()
        return complete(steps.step(name, call, self._retries, steps.blocking)).result()

    async def _step_async(self, name: str, call: Callable[[], object]) -> Any:
        steps = self._own_steps()
        return (await _in_branch(steps, partial(steps.step, name, call, self._retries))).result()


class RetryingSteps(StepMethods):
    """Runs steps that have retries of their own; see `Context.retrying`."""

    def __init__(self, steps: Steps, retries: Retries) -> None:
        self._steps, self._retries = steps, retries

    def _own_steps(self) -> Steps:
        return self._steps


class StepAndWaitMethods(StepMethods):
    """Runs steps, sleeps, and waits for answers and for children."""

    __slots__ = ()

    def retrying(
        self,
        max_attempts: int = 5,
        *,
        backoff: BackoffOptions | None = None,
        on: type[Exception] | tuple[type[Exception], ...] = Exception,
    ) -> StepMethods:
        """Steps with retries of their own, such as `context.retrying(3, on=TimeoutError).step("charge", pay)`.

        The function runs up to `max_attempts` times, and then the handler gets its error. During the backoff, the job
        holds no worker. backoff: as for a job. on: the errors to retry; `Retry` always is retried, and `Dead` never.
        """
        return RetryingSteps(self._own_steps(), Retries(max_attempts, backoff or {}, on))

    def sleep(self, name: str, duration: Seconds) -> None:
        """Let the job wait without a worker: the handler ends here, and is called again after this time."""
        steps = self._own_steps()
        complete(steps.wait([name], duration, steps.blocking, is_sleep=True))

    def sleep_until(self, name: str, time: datetime) -> None:
        """Like `sleep`, until a time with a time zone. If the time has passed, the job goes on at once."""
        self.sleep(name, _time_until(time))

    def wait_for(self, name: str, timeout: Seconds | None = None) -> Any:
        """The next answer that the job gets under this name; None if it gets none in time.

        Until then the job waits without a worker: the handler ends here, and is called again. timeout: 366 days by
        default.
        """
        answer = self.wait_for_any([name], timeout)
        return answer and answer[1]

    def wait_for_as(self, name: str, kind: type[T], timeout: Seconds | None = None) -> T | None:
        """Like `wait_for`, but convert the answer to `kind`, as `step_as` does."""
        value = self.wait_for(name, timeout)
        return None if value is None else self._own_steps().convert(name, value, kind)

    def wait_for_any(self, names: Sequence[str], timeout: Seconds | None = None) -> tuple[str, Any] | None:
        """Like `wait_for`, but return the name and the value of the first answer under any of these names."""
        steps = self._own_steps()
        return complete(steps.wait(_several(names), timeout, steps.blocking))

    async def sleep_async(self, name: str, duration: Seconds) -> None:
        """`sleep` for handlers that are `async def`."""
        steps = self._own_steps()
        with steps.branches.quietly():
            await steps.wait([name], duration, TaskCaller(steps.branches), is_sleep=True)

    async def sleep_until_async(self, name: str, time: datetime) -> None:
        """`sleep_until` for handlers that are `async def`."""
        await self.sleep_async(name, _time_until(time))

    async def wait_for_async(self, name: str, timeout: Seconds | None = None) -> Any:  # noqa: ASYNC109 - of the job
        """`wait_for` for handlers that are `async def`."""
        answer = await self.wait_for_any_async([name], timeout)
        return answer and answer[1]

    async def wait_for_as_async(self, name: str, kind: type[T], timeout: Seconds | None = None) -> T | None:  # noqa: ASYNC109
        """`wait_for_as` for handlers that are `async def`."""
        value = await self.wait_for_async(name, timeout)
        return None if value is None else self._own_steps().convert(name, value, kind)

    async def wait_for_any_async(self, names: Sequence[str], timeout: Seconds | None = None) -> tuple[str, Any] | None:  # noqa: ASYNC109
        """`wait_for_any` for handlers that are `async def`."""
        steps = self._own_steps()
        with steps.branches.quietly():
            return await steps.wait(_several(names), timeout, TaskCaller(steps.branches))

    def gather(self, name: str, jobs: Iterable[NewJob], *, return_errors: bool = False) -> list[Any]:
        """Add up to 10,000 children once in the life of the job, and return their results in the same order.

        Until all have ended, the job waits without a worker: the handler ends here, and is called again. return_errors:
        the list has a `ChildFailed` for each child without a result.

        Raises:
            ChildrenFailed: some children have ended without a result, and `return_errors` is false.
            Dead: the queue has refused the children, or the job has another number of them under this name.
        """
        steps, (news, convert) = self._own_steps(), self._children_of(name, jobs)
        return _results_of(complete(steps.gather(name, news, convert, steps.blocking)), return_errors=return_errors)

    async def gather_async(self, name: str, jobs: Iterable[NewJob], *, return_errors: bool = False) -> list[Any]:
        """`gather` for handlers that are `async def`."""
        steps, (news, convert) = self._own_steps(), self._children_of(name, jobs)
        returned = await _in_branch(steps, partial(steps.gather, name, news, convert))
        return _results_of(returned, return_errors=return_errors)

    def _children_of(self, _name: str, jobs: Iterable[Any]) -> tuple[list[bytes], Callable[[list[Any]], list[Any]]]:
        """The JSON of each child, and the function that converts their outcomes."""
        return encoded(jobs, CHILDREN_MAX), list


async def _in_branch(steps: Steps, run: Callable[[TaskCaller], Awaitable[Returned]]) -> Returned:
    """Run a step or a `gather` in this task. Other branches of the handler may run beside it."""
    with steps.branches.quietly():
        returned = await run(TaskCaller(steps.branches))
    if returned.error is not None:
        steps.branches.note_error()
    return returned


def _results_of(returned: Returned, *, return_errors: bool) -> list[Any]:
    if return_errors and isinstance(returned.error, ChildrenFailed):
        return returned.error.results
    results: list[Any] = returned.result()
    return results


def _several(names: Sequence[str]) -> list[str]:
    if isinstance(names, str):
        raise TypeError(f"names: expected a list of names, not the text {names!r}")
    return list(names)


def _time_until(time: datetime) -> timedelta:
    """How long it is until a time; negative if the time has passed."""
    if time.utcoffset() is None:
        raise ValueError("time: expected a datetime with a time zone")
    return time - datetime.now(UTC)
