"""`StoredSteps`: the results and errors of steps that a job has, and the requests that add to them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from itertools import chain, count
from typing import Final, NamedTuple, NoReturn

from cqueue.client.job_fields import Step, StepError
from cqueue.client.models import Job
from cqueue.client.values.values import encode
from cqueue.worker.outcomes import Dead
from cqueue.worker.steps.callers import Caller, Position
from cqueue.worker.steps.error_records import ErrorRecord, read_record
from cqueue.worker.steps.step_times import StepTimes

STEPS_MAX: Final = 1_000
STEP_LIMITS: Final = "a job can store at most 1,000 steps, of at most max_steps_bytes in total (16 MiB by default)"
NAME_CHARS_MAX: Final = 128
"""The longest name of a step. Source: docs/reference/api/jobs.md#report-on-a-job."""
NAMED_MAX: Final = 10
"""How many names of steps an error or a log line lists at most."""
UNSENT_REPORT: Final = "report#unsent"
"""The name of the step that `unsent_report` describes."""


class NewStep(NamedTuple):
    """The result or the error of a step, as JSON to be stored in the job.

    An `error` of `null` removes the stored error. Beside a `result`, `error` is that of earlier calls of the step.
    answers_read: the field of that name in a progress report, which needs no result or error beside it.
    seconds: how long the step's function ran.
    """

    name: str
    result: bytes | None = None
    error: bytes | None = None
    will_retry: bool = False
    answers_read: Sequence[dict[str, str]] = ()
    seconds: float | None = None


class StoredSteps:
    """The steps of a job, as one call of its handler finds them and adds to them. Threads may use it at the same time.

    store: sends a step to the queue. Its future says whether the queue can store errors of steps.
    """

    def __init__(self, job: Job | None, store: Callable[[NewStep], Future[bool]]) -> None:
        self.store, self._job = store, job
        steps, errors = ((), ()) if job is None else (job.steps, job.step_errors)
        self.results = {step.name: step for step in steps}
        """The results, answers and children that the job had when this call began, in the order of their storing."""
        self.positions = {name: (index, 0) for index, name in enumerate(self.results)}
        self.lengths = [step for step in steps if "#of-" in step.name]
        """The steps that may store the length of a list of children."""
        self._read_errors(errors)
        self._newest = next(reversed(self.results), "")
        self._is_own = job is not None and job.dead_letter_source is None
        """Whether the steps are those of this handler. A dead letter may have another one, which ignores the steps."""
        self.begun_waits = [] if job is None else [wait.names for wait in job.waits]
        """The names of each wait that an earlier call of the handler has begun, and that has not ended."""
        needed = [step for step in steps if not _may_be_skipped(step)]
        self._work = dict.fromkeys(self._names_of_work(needed))
        self._unasked = self._work | {step.name: None for step in needed}
        """The names of the stored work and of the early answers that this call of the handler has not come to."""
        self._last, self._last_wait = "", (-1, 0)
        """The last stored step that the handler has come to, and the position of the newest such wait."""
        self._answers_read: list[dict[str, str]] = []
        """The early answers that the handler has read. The queue has yet to learn their places among the steps."""
        self._messages_read: dict[str, dict[str, str]] = {}
        """The messages that the handler has got, until the queue has confirmed that. They travel with results."""
        self.times = StepTimes()
        self.of_old_workers = {step.name for step in steps if step.attempt and not step.with_errors}
        """The results that version 0.5 has stored."""
        self._names = {*self.results, *self.errors}
        """All names that count for `STEPS_MAX`."""
        self._unsent: dict[str, NewStep] = {}
        """Errors of steps that are not sent yet, because they are stored only if the handler goes on after them."""
        self._sent: list[Future[bool]] = []
        self._lock = threading.Lock()
        self.has_advanced = False
        """Whether a result was stored, so that the queue no longer counts the earlier attempts."""

    def _read_errors(self, errors: Sequence[StepError]) -> None:
        records = {each.name: read_record(each.error) for each in errors}
        self.streaks = {name: record.streak for name, record in records.items() if record.streak}
        """The steps that have ended the last attempts after the handler had bypassed stored work."""
        self.errors = {name: record for name, record in records.items() if not record.is_only_streak}
        """The last error of each step, by the step's name, or by `NAME#errors` if the step has a result by now."""
        self._first_errors = dict(self.errors)
        self._error_numbers = count(1 + max([record.number for record in records.values()], default=-1))
        self.has_had_errors = bool(records) or any(name.endswith("#handled") for name in self.results)
        """Whether the job shows that a step has failed in an earlier call of the handler."""

    def error_of(self, name: str) -> ErrorRecord | None:
        """The last error of a step, even if the step has a result by now."""
        if not self.errors:
            return None
        return self.errors.get(name) or self.errors.get(errors_name(name))

    def _names_of_work(self, steps: list[Step]) -> Iterator[str]:
        """Yield the names of all that shows how far the handler has come. An answer that came early shows nothing."""
        yield from [step.name for step in steps if step.attempt or step.timed_out or step.was_awaited]
        yield from self.errors
        for name in chain(*self.begun_waits):
            if name not in self.errors and not (name in self.results and self.results[name].has_children):
                yield next(each for number in count(1) if (each := numbered(name, number)) not in self.results)

    def reach(self, *names: str) -> None:
        """Record that the handler has come to the steps or waits with these names."""
        for name in names:
            self._is_own = self._is_own or name in self._work
            if (step := self.results.get(name)) is not None:
                if name in self._unasked and name not in self._work and not step.message_id:
                    self.note_read(name)
                elif name in self._work and (step.has_children or not step.attempt):
                    self._last_wait = max(self._last_wait, self.positions[name])
                if not step.message_id:
                    self._last = name
            self._unasked.pop(name, None)

    def note_read(self, name: str) -> None:
        """Record that the handler has read an answer that has ended no wait, for `send_answers_read`."""
        self._answers_read.append(self._as_read(name))

    def note_message(self, message: Step) -> None:
        """Record that the handler gets a message. A wait that is cancelled before its turn leaves it unread."""
        if not message.was_awaited:
            self._messages_read[message.name] = self._as_read(message.name)
        self._last = message.name

    def _as_read(self, name: str) -> dict[str, str]:
        return {"name": name, "after": self._last} if self._last else {"name": name}

    @property
    def messages_read(self) -> list[dict[str, str]]:
        """The field `answers_read` for the messages that the handler has got since its last result."""
        return list(self._messages_read.values())

    def send_messages_read(self) -> list[Future[bool]]:
        """Report `messages_read` in a request of its own, before the job is concluded or failed."""
        read = self.messages_read
        return [self.store(NewStep(read[0]["name"], answers_read=read))] if read else []

    def report_of_slow_steps(self) -> dict[str, object] | None:
        """For the engine's thread: the fields of a report on the steps that have become slow, if there are any."""
        if not (slow := self.times.take_slow()):
            return None
        read = self.messages_read
        return {"running_steps": slow, "answers_read": read} if read else {"running_steps": slow}

    @property
    def has_work(self) -> bool:
        """Whether this handler has stored work in the job, in an earlier call or in this one."""
        return self.has_advanced or (self._is_own and bool(self._work))

    def work_ahead(self, *, has_branches: bool) -> list[str]:
        """The names of the stored work after the place to which the handler has come.

        Without branches, work from before a wait that the handler has passed is not ahead: a deployment has removed it.
        """
        unreached = self.unreached(of_any_handler=True)
        return [name for name in unreached if has_branches or self._position(name) > self._last_wait]

    def unreached_after(self, is_landmark: Callable[[Step], bool]) -> list[str]:
        """The unreached work that was stored after each landmark to which the handler has come."""
        if not (unreached := self.unreached()):
            return []
        reached = [step for name, step in self.results.items() if name in self._work and name not in self._unasked]
        last = next((self.positions[step.name] for step in reversed(reached) if is_landmark(step)), (-1, 0))
        return [name for name in unreached if self._position(name) > last]

    def bypassed(self) -> list[str]:
        """The stored work that a new step would overtake here, in a handler without branches.

        If a failed step runs again, the work that the handler did after its error is not on the way.
        """
        handled = max([at for name, at in self.positions.items() if name.endswith("#handled")], default=(-1, 0))
        ahead = self.work_ahead(has_branches=False) if self._is_own else []
        return [name for name in ahead if self._position(name) > handled]

    def _position(self, name: str) -> Position:
        """The position of a piece of work. A wait that has not ended is the newest."""
        if name in self.errors:
            return self.position_of(self.errors[name])
        return self.positions.get(name, (STEPS_MAX, 0))

    def has_continued_after(self, name: str) -> bool:
        """Whether the handler has begun other steps after the error of the step `name`, and has stored a result."""
        return name not in self._unsent and self.errors[name].after != self._newest

    def unreached(self, *, of_any_handler: bool = False) -> list[str]:
        """The names of the stored work that this call of the handler has not come to yet, oldest first."""
        return [name for name in list(self._unasked) if name in self._work] if self._is_own or of_any_handler else []

    def has_begun(self, name: str) -> bool:
        """Whether an earlier call of the handler has come to this step or wait, or to the gather that it belongs to."""
        return name in self._work or name.removesuffix("#gathered") in self._work

    def unused(self) -> list[str]:
        """The names of the stored results, errors and answers that this call of the handler has not asked for.

        Messages are left out, because they may be meant for later turns, or for the job's successor.
        """
        values = [name for name, step in self.results.items() if not (step.timed_out or step.message_id)]
        stored = {*self.errors, *values}
        return [name for name in list(self._unasked) if name in stored] if self._is_own else []

    def position_of(self, record: ErrorRecord) -> Position:
        """The position of an error in the order of stored outcomes."""
        return self.positions.get(record.after, (-1, 0))[0], record.number + 1

    def expected_positions(self, is_removed: Callable[[str], bool]) -> list[Position]:
        """The positions of the results, errors and children that a replay of unchanged code comes to, in any order.

        Answers are left out, because an answer may have come before its wait.
        """
        names = [name for name in self._work if self._is_own and not is_removed(name)]
        steps = [self.results[name] for name in names if name in self.results]
        expected = [self.positions[step.name] for step in steps if step.attempt and step not in self.lengths]
        for name in self._first_errors.keys() & names:
            raised = [each for each in self._first_errors[name].history() if not each.tries and each.seconds is None]
            expected += map(self.position_of, raised)
        return expected

    def lost_position(self, name: str) -> Position:
        """The position up to which stored work may have followed from an error of this step that has no position.

        An error loses its position when its step is retried (`NAME#handled`), or when a later error stands for it.
        """
        lost = self.positions.get(handled_name(name), (-1, 0))
        record = self._first_errors.get(name) or self._first_errors.get(errors_name(name))
        merged = [self.position_of(each) for each in record.history() if each.is_merged] if record else []
        return max([lost, *merged])

    def count_new(self, names: Sequence[str]) -> None:
        """Count new steps or waits. Raises `Dead` if they are too many, or if the job's work is undone."""
        if self._job is not None and is_undone(self._job):
            refuse_undone(self._job)
        self._names.update(names)
        if len(self._names) > STEPS_MAX:
            raise Dead(f"the step {names[0]} exceeds a job's step limit of {STEPS_MAX:,}")

    async def add_result(
        self, name: str, data: bytes, caller: Caller, on_response: Callable[[object], None] | None
    ) -> None:
        """Store the JSON of a step's result, and wait until the queue has it."""
        # Later calls of the handler have to get the errors before the result, too: a loop may count them, or wait. The
        # queue keeps an error by itself, but not the record of a retry.
        last = self.errors.get(name)
        earlier = last.before if last is not None and last.tries else None
        self._names.update([errors_name(name)] if last is not None and last.calls else ())
        if self.streaks.pop(name, None) and last is None:
            await caller.wait(self.store(NewStep(name, error=b"null")))
        error, read = encode(earlier) if earlier else None, self.messages_read
        storing = self.store(NewStep(name, data, error, answers_read=read, seconds=self.times.seconds.get(name)))
        if on_response is not None:
            storing.add_done_callback(on_response)
        self.has_advanced |= await caller.wait(storing)
        for message in read:
            self._messages_read.pop(message["name"], None)
        self.errors.pop(name, None)

    def note_newest(self, name: str) -> None:
        """Record that the handler gets a new result, so that the handler's next errors are ordered after the result."""
        self._newest = self._last = name

    def add_error(self, name: str, record: ErrorRecord, calls: int, *, has_branches: bool = False) -> None:
        """Keep the error of a step for `send_errors`. `calls` of the step have raised an error in the handler."""
        record.calls, record.after, record.number = calls, self._newest, next(self._error_numbers)
        record.streak = self.streaks.get(name)
        record.follow(self.error_of(name), keeps_positions=has_branches)
        self.errors[name] = record
        seconds = self.times.seconds.get(name)
        with self._lock:
            self._unsent[name] = NewStep(name, error=encode(record), will_retry=record.tries > 0, seconds=seconds)

    def send_errors(self) -> list[Future[bool]]:
        """Send the errors of steps that are not sent yet, and return the futures of all that are not stored yet."""
        with self._lock:
            unsent, self._unsent = self._unsent, {}
            pending = [sent for sent in self._sent if not _is_stored(sent)]
            self._sent = [*pending, *self.send_answers_read(), *map(self.store, unsent.values())]
            return self._sent

    def send_answers_read(self) -> list[Future[bool]]:
        """Tell the queue where the handler has read early answers, so that a rewind knows their places."""
        read, self._answers_read = self._answers_read, []
        return [self.store(NewStep(read[0]["name"], answers_read=read))] if read else []

    async def store_errors(self, caller: Caller) -> None:
        """Store all errors so far: the handler has gone on, and what it does next may depend on them."""
        for sent in self.send_errors():
            await caller.wait(sent)
        caller.check()


def is_undone(job: Job) -> bool:
    """Whether a job is a dead letter that has a clean-up, or that its family has given up."""
    return bool(job.cleanup_id or (job.dead_letter_source and job.given_up_by))


def refuse_undone(job: Job, _context: object = None) -> NoReturn:
    """Raise `Dead` for a job of which `is_undone` holds. Its handler might ship an order that is refunded."""
    why = f"its ancestor, job {job.given_up_by}, has given it up"
    if job.cleanup_id:
        why = f"the clean-up job {job.cleanup_id} undoes its work"
    raise Dead(
        f"this {job.type} job cannot run again, because {why}. To process such dead letters, use a catch-all handler"
        " without steps"
    )


def errors_name(name: str) -> str:
    """The name under which a step that has a result keeps the errors of its earlier calls."""
    return part_name(name, "errors")


def handled_name(name: str) -> str:
    """The step which records that the error of a step has ended an attempt after other steps, such as a refund."""
    return part_name(name, "handled")


def numbered(name: str, number: int) -> str:
    """The name under which the n-th wait for `name` stores its outcome. Source: docs/reference/api/jobs.md#steps."""
    return name if number == 1 else f"{name}#{number}"


def part_name(name: str, part: str) -> str:
    """The name of a step that belongs to the step `name`, such as `NAME#gathered`."""
    return f"{name}#{part}"[-NAME_CHARS_MAX:]


def _may_be_skipped(step: Step) -> bool:
    """Whether a stored step is no work to come to: a record such as `NAME#handled`, or a deprecated marker."""
    if step.name.endswith("#patched"):
        return isinstance(step.value, dict) and step.value.get("required") is False
    return step.name.endswith(("#handled", "#erased", UNSENT_REPORT))


def _is_stored(sent: Future[bool]) -> bool:
    return sent.done() and not sent.cancelled() and sent.exception() is None


def listed(names: Sequence[str]) -> str:
    """Names of steps, for an error or a log line."""
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else "")
