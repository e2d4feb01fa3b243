"""The steps of a job, as one attempt uses them. `Context` has the methods for handlers; docs/steps.md is the guide.

Steps may run side by side, in threads or tasks, and then have to wait for each other. The methods that do so yield the
pauses, which their callers sleep or await.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from pathlib import PurePath
from typing import Any, Final, TypeVar

import msgspec

from cqueue.client.models import Job
from cqueue.client.request import Seconds, seconds_of
from cqueue.worker.outcomes import RETRY_S_MAX, Cancelled, Dead, Suspended, encode, summary_of

STEPS_MAX: Final = 1_000
NAME_CHARS_MAX: Final = 128
"""Source: docs/api/jobs.md#report-on-a-job."""
POLL_S: Final = 0.02
ASKED_S: Final = 1.0
"""How long steps that run side by side have to ask for what earlier attempts have stored."""
NAMED_MAX: Final = 10
"""How many steps an error names."""

T = TypeVar("T")

ABSENT: Final = object()
"""Instead of the value of a step that the job does not have yet."""

_inside: Final[ContextVar[Steps | None]] = ContextVar("cqueue_steps", default=None)
"""Set while the function of a step runs."""


def encoded(name: str, result: Any) -> bytes:
    """The result of a step as JSON.

    Raises:
        Dead: there is none. The step has done its work, and should not do it again.
    """
    try:
        return encode(result)
    except Exception as error:  # encoding runs code of the result
        raise Dead(f"the result of the step {name} cannot be stored: {summary_of(error)}") from error


def _decodable(kind: Any, value: Any) -> Any:
    """Convert to types that msgspec cannot decode: pydantic models and paths."""
    if hasattr(kind, "model_validate_json"):
        return kind.model_validate_json(encode(value))
    if issubclass(kind, PurePath):
        return kind(value)
    raise TypeError(f"{kind.__name__} cannot be made from JSON")


def time_until(time: datetime) -> timedelta:
    """How long it is until a time; negative if the time has passed.

    Raises:
        ValueError: the time has no time zone.
    """
    if time.utcoffset() is None:
        raise ValueError("time: expected a datetime with a time zone")
    return time - datetime.now(UTC)


class Steps:
    """Those that the job had when it was handed out, and those that it got since. job: None outside of a worker."""

    # Sets and dictionaries, as threads can change these at the same time.

    def __init__(self, job: Job | None) -> None:
        self._stored = {} if job is None else {step.name: step for step in job.steps}
        is_dead_letter = job is not None and job.dead_letter_source is not None
        self._unasked = {name: None for name, step in self._stored.items() if step.attempt and not is_dead_letter}
        """What earlier attempts have stored, and this one has not asked for. Dead letters may have another handler."""
        self._asked: set[str] = set()
        self._added: dict[str, bytes] = {}
        """The results that this attempt has stored."""
        self._running: set[str] = set()
        self._is_outside = job is None
        self._is_over = False
        """Whether the handler has ended, so that no step may begin."""
        self.left: Suspended | Cancelled | Dead | None = None
        """The exception that ends the attempt, even if the handler catches it."""
        self.why_no_wait: Callable[[], str | None] = lambda: None
        """Says why the handler must not be left at this point; None: it may be."""

    def find(self, name: str) -> Any:
        """The value of a step, or `ABSENT`.

        Raises:
            Dead: the name is used twice, or within the function of another step.
            DecodeError: Python cannot represent the value.
            Suspended: the handler is being left.
            ValueError: the name is invalid.
        """
        if not isinstance(name, str) or not 0 < len(name) <= NAME_CHARS_MAX or not name.isprintable():
            raise ValueError(f"name: expected 1 to {NAME_CHARS_MAX} printable characters")
        if self.left is not None:
            raise self.left
        if _inside.get() is self:
            raise Dead(f"the step {name} is within another step")
        if name in self._asked:
            raise Dead(f"the handler has two steps with the name {name}")
        self._asked.add(name)
        self._unasked.pop(name, None)
        if name in self._added:
            return msgspec.json.decode(self._added[name])
        return self._stored[name].value if name in self._stored else ABSENT

    def before_new(self, name: str) -> Iterator[float]:
        """The pauses before a step that the job does not have yet.

        Raises:
            Dead: the program no longer fits the steps of the job, or these are too many.
        """
        if len(self._stored.keys() | self._asked) > STEPS_MAX:
            raise Dead(f"the step {name} is one too many: a job has up to {STEPS_MAX:,}")
        for _ in range(round(ASKED_S / POLL_S)):
            if not self._unasked:
                return
            yield POLL_S
        names = list(self._unasked)
        more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
        raise Dead(
            f"the program no longer fits the steps of this job: {name} would be a new one, but the handler has not"
            f" asked for {', '.join(names[:NAMED_MAX])}{more}, which an earlier attempt has stored"
        )

    @contextmanager
    def adding(self, name: str) -> Iterator[None]:
        """Surrounds a new step until the queue has it. If that is interrupted, the handler may ask for it again."""
        self._running.add(name)
        token = _inside.set(self)
        try:
            # `end` sets the flag first, and then looks at the running steps. So no step begins unnoticed.
            self._check_not_over()
            yield
        except BaseException:
            self._asked.discard(name)
            raise
        finally:
            _inside.reset(token)
            self._running.discard(name)

    def keep(self, name: str, result: bytes) -> Any:
        """Note that the queue has a new step; returns its value as later attempts get it."""
        self._added[name] = result
        return msgspec.json.decode(result)

    def convert(self, name: str, value: Any, kind: type[T]) -> T:
        """The JSON value of a step as an instance of `kind`.

        Raises:
            Dead: the value does not fit. It stays stored, so the step does not run again.
        """
        try:
            return msgspec.json.decode(encode(value), type=kind, dec_hook=_decodable)
        except (msgspec.ValidationError, TypeError) as error:
            self.left = self.left or Dead(f"the value of the step {name} does not fit its type: {error}")
            raise self.left from error

    def leave(self, name: str, timeout: Seconds | None) -> Iterator[float]:
        """The pauses before the handler is left until the job has a step. Outside of a worker it goes on.

        timeout: a negative one is over at once.

        Raises:
            Dead: as `before_new`, or the handler must not be left here.
            Suspended: it is left now.
            ValueError: `timeout` is too long.
        """
        seconds = RETRY_S_MAX if timeout is None else max(float(seconds_of(timeout)), 0.0)
        if not seconds <= RETRY_S_MAX:
            raise ValueError(f"expected up to {RETRY_S_MAX:,} seconds")
        yield from self.before_new(name)
        yield 0.0  # tasks that were started with this one begin now
        while self._running:
            yield POLL_S
        self._check_not_over()
        if not self._is_outside:
            why_not = self.why_no_wait()
            ending = Dead(f"the job cannot wait for {name}: {why_not}") if why_not else Suspended(name, seconds)
            self.left = self.left or ending  # another one may wait beside this
            raise self.left

    def end(self) -> Iterator[float]:
        """After the handler has ended: the pauses until the steps that still run are stored."""
        self._is_over = True
        while self._running:
            yield POLL_S

    def check_left(self, error: BaseException | None) -> None:
        """Raise again what the handler has caught, but must not catch. error: with which the handler has ended.

        Only a wait gives way to another error, such as that of a step beside it.
        """
        if self.left is None or self.left is error:
            return
        others = error.split(Suspended)[1] if isinstance(error, BaseExceptionGroup) else error
        if others is None or not isinstance(self.left, Suspended):
            raise self.left

    def _check_not_over(self) -> None:
        if self._is_over:
            raise Cancelled("the handler has ended")
