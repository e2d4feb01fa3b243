"""Counts the memory of a job, also as its history, its log and its steps grow.

Changes that the job's own fields record (enqueue, last lease, conclusion) are not stored in its
history; most jobs have no others.

Memory use decides whether a job is accepted, so all replicas must compute the same value. It is
derived from the fields of the jobs and the number of distinct keys of the ready ones. The constants
below were measured with CPython 3.11 on x86-64; docs/help/performance.md describes the accuracy.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.memory.accounts import CHANGE_BYTES, Account
from cqueue.server.core.memory.shared_pages import keep_utf8
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    FAILURES,
    IN_PROGRESS,
    Attribute,
    Change,
    ChangeEvent,
    Cleanup,
    Details,
    Job,
    JobLog,
    LogLine,
    Options,
    Status,
    Step,
)
from cqueue.server.core.types.operations import NewJob
from cqueue.server.core.types.rules import Rules

BASE_BYTES: Final = 305
"""The bytes of memory counted for every job."""
BEYOND_SIZE_BYTES: Final = BASE_BYTES - constants.JOB_BYTES
"""The bytes added to every job's `size`, so that the job counts `BASE_BYTES` instead of `constants.JOB_BYTES`."""
OPTIONS_BYTES: Final = 144
"""The bytes counted for a job with tags, attributes, a unique key, an order key, a delay or an expiry."""
TIME_BYTES: Final = 80
"""The bytes counted for a job's delay, and again for its expiry."""
UNIQUE_BYTES: Final = 90
"""The bytes counted for a job with a unique key, plus the length of the key."""
UNIQUE_KEY_BYTES: Final = 170
"""The bytes counted for each taken unique key."""
ORDER_BYTES: Final = 100
"""The bytes counted for a job with an order key, plus the length of the key."""
ORDER_KEY_BYTES: Final = 170
"""The bytes counted for each distinct order key of the unfinished jobs of a queue."""
LOG_LINE_BYTES: Final = 160
"""The bytes counted for each line in the log of a job, plus its length."""
LABEL_BYTES: Final = 200
"""The bytes counted for each label of a queue, plus its length."""
TAGS_BYTES: Final = 200
"""The bytes counted once for a job that has tags."""
TAG_BYTES: Final = 80
"""The bytes counted for each tag of a job, plus its length."""
ATTRIBUTES_BYTES: Final = 200
"""The bytes counted once for a job that has attributes."""
ATTRIBUTE_BYTES: Final = 150
"""The bytes counted for each attribute of a job, plus its length."""
STEP_BYTES: Final = 250
"""The bytes counted for each step of a job and each name that it waits for, plus the length of name and value."""
CHILD_BYTES: Final = 400
"""The bytes counted for a job that is the child or the next job of another job."""
CLEANUP_BYTES: Final = 200
"""The bytes counted for a job with `on_failure`, plus the length of that type, and for a clean-up."""
CLEANUP_RESERVED_BYTES: Final = 1_500
"""The bytes counted for a clean-up that has not been added, without its attributes. So a full cluster loses none."""
TAG_KEY_BYTES: Final = 80
"""The bytes counted for each distinct tag among the ready jobs of a queue."""
GROUP_KEYS_BYTES: Final = 75
"""The bytes counted for a job's fairness key, limit key and shared limit, plus their length.

They count only while the job is not ready, because ready jobs share one object.
"""
FAIRNESS_KEY_BYTES: Final = 475
"""The bytes counted for each distinct fairness key among the ready jobs of a queue."""
LIMIT_KEY_BYTES: Final = 560
"""The bytes counted for each distinct limit key among the ready and leased jobs of a queue."""
SHARED_LIMIT_BYTES: Final = 800
"""The bytes counted for each distinct pair of shared limit and weight among the ready and leased jobs of a queue."""
TAG_ROW_BYTES: Final = 290
"""The bytes counted for each distinct pair of fairness and limit key among the ready jobs with a common tag."""
RESERVED_FOR_NEW_BYTES: Final = constants.RESERVED_HISTORY_BYTES + constants.RESERVED_STEPS_BYTES
"""What `reserved` returns for a job without a history, steps and a clean-up."""


def reserved(job: Job) -> int:
    """The bytes that quotas keep free for the history and the first steps of a job, until the job has finished.

    Without this reserve, the retries of a quota that is full of tiny jobs would take several times the quota.
    """
    details = job.details
    if job.finished_index or details is None:
        return 0 if job.finished_index else RESERVED_FOR_NEW_BYTES
    reserved_bytes = _reserved_for_history(details.changes) if details.changes else constants.RESERVED_HISTORY_BYTES
    reserved_bytes += reserved_for_steps(job) if details.steps or details.waits else constants.RESERVED_STEPS_BYTES
    return (
        reserved_bytes
        if details.cleanup is None
        else reserved_bytes + details.cleanup.is_reserved * RESERVED_FOR_NEW_BYTES
    )


def _reserved_for_history(changes: tuple[Change, ...]) -> int:
    left = constants.RESERVED_HISTORY_BYTES
    if not changes:
        return left
    left -= (len(changes) + 1) * CHANGE_BYTES
    if left <= 0:
        return 0
    for change in changes:
        if change.error:
            left -= min(len(change.error), constants.SHORT_ERROR_CHARS_MAX)
    return max(left, 0)


def reserved_for_steps(job: Job) -> int:
    """The part of `reserved` that is left for the steps and waits of an unfinished job."""
    left, details = constants.RESERVED_STEPS_BYTES, job.details
    if details is None or not (details.steps or details.waits):
        return left
    for name, step in islice((details.steps or {}).items(), left // STEP_BYTES + 1):
        left -= STEP_BYTES + len(name) + len(step.value)
    return max(left - sum([STEP_BYTES + len(name) for wait in details.waits for name in wait.names]), 0)


def book(account: Account, jobs: Sequence[Job], sign: int = 1, size: int = 0) -> None:
    """Book the memory of jobs' options, keys and histories, and `size` bytes of their size. `sign` -1 removes it."""
    beyond, later, histories, reserved_bytes = _footprint(jobs)
    if reserved_bytes:
        account.reserve(sign * reserved_bytes)
    account.grow(sign * beyond, size=sign * size, later=sign * later, histories=sign * histories)


def _footprint(jobs: Sequence[Job]) -> tuple[int, int, int, int]:
    """What the options, keys and histories of jobs take: `beyond`, `later` and `histories` of `Account.grow`.

    The fourth number is the memory that is reserved for the unfinished jobs, less that for as many new jobs.
    """
    beyond = later = histories = reserved_bytes = 0
    for job in jobs:
        if (keys := job.group_keys) is not None:
            beyond += GROUP_KEYS_BYTES + len(keys.fairness + keys.limit + keys.shared)
        if (details := job.details) is None:
            continue
        times, order = 0, details.order
        if details.run_at_ms or details.expires_ms:
            times = (details.run_at_ms > 0) + (details.expires_ms > 0)
        # Hot path: with names for the two long conditions of this loop, each job takes about 50 more bytecodes.
        if times or order is not None or details.unique is not None or details.tags or details.attributes:
            beyond += _options_bytes(details, times, "" if order is None else order.key)
        if details.changes:
            beyond += len(details.changes) * CHANGE_BYTES
            histories += 1
        beyond += job.output_bytes
        if details.origin is not None or details.creator_id:
            beyond += CHILD_BYTES
        if details.log is not None:
            beyond += len(details.log.lines) * LOG_LINE_BYTES
            later += sum([wide_bytes(line.text) for line in details.log.lines])
        if has_steps := details.steps or details.waits:
            names = [name for wait in details.waits for name in wait.names]
            names += details.steps or ()
            beyond += sum([STEP_BYTES + wide_bytes(name) for name in names])
        if details.cleanup is not None:
            beyond += _cleanup_bytes(details.cleanup, details.attributes)
        # Hot path: as above.
        if not job.finished_index and (has_steps or details.changes or details.cleanup):
            reserved_bytes += reserved(job) - RESERVED_FOR_NEW_BYTES
    return beyond, later, histories, reserved_bytes


def _cleanup_bytes(cleanup: Cleanup, attributes: dict[str, Attribute] | None) -> int:
    reserved_bytes = CLEANUP_RESERVED_BYTES
    if attributes:
        reserved_bytes += OPTIONS_BYTES + ATTRIBUTES_BYTES + len(attributes) * ATTRIBUTE_BYTES + chars_of(attributes)
    return CLEANUP_BYTES + len(cleanup.type) + cleanup.is_reserved * reserved_bytes


def _options_bytes(of: Details | Options, times: int, order_key: str) -> int:
    """The memory of a job's options. times: how many of delay and expiry the job has."""
    taken = times * TIME_BYTES
    if order_key:
        taken += ORDER_BYTES + len(order_key)
    if of.tags:
        taken += TAGS_BYTES + len(of.tags) * TAG_BYTES
    if of.attributes:
        taken += ATTRIBUTES_BYTES + len(of.attributes) * ATTRIBUTE_BYTES
    if of.unique is not None:
        taken += UNIQUE_BYTES + len(of.unique.key)
    return taken and OPTIONS_BYTES + taken


def options_needed(news: list[NewJob]) -> int:
    """An upper limit for the memory of new jobs' options: as if none shared a tag or key with another job."""
    taken, before, each_bytes = 0, None, 0
    for options in [new.options for new in news if new.options is not None]:
        if options != before:
            before, each_bytes = options, _needed_for(options)
        taken += each_bytes
    return taken


def _needed_for(options: Options) -> int:
    times = (options.run_at_ms > 0 or options.delay_ms > 0) + (options.expires_in_ms > 0)
    taken = _options_bytes(options, times, options.order_key)
    if options.tags:
        taken += len(options.tags) * TAG_KEY_BYTES + tags_chars(options.tags)
    if options.attributes:
        taken += chars_of(options.attributes)
    if options.unique is not None:
        taken += UNIQUE_KEY_BYTES
    if options.order_key:
        taken += ORDER_KEY_BYTES
    if (keys := options.group_keys) is not None:
        taken += len(keys.fairness + keys.limit + keys.shared) + FAIRNESS_KEY_BYTES * bool(keys.fairness)
        taken += SHARED_LIMIT_BYTES if keys.shared else LIMIT_KEY_BYTES * bool(keys.limit)
    if options.depends_on is not None:
        taken += len(options.depends_on.parents) * constants.PARENT_BYTES
    if options.on_failure:
        taken += _cleanup_bytes(Cleanup(options.on_failure), options.attributes)
    return taken


def reserved_for(news: list[NewJob]) -> int:
    """What quotas reserve for new jobs and their clean-ups; see `reserved`."""
    options = [new.options for new in news if new.options is not None]
    cleanups = [each for each in options if each.on_failure]
    return (len(news) + len(cleanups)) * RESERVED_FOR_NEW_BYTES


def needed_by(news: list[NewJob]) -> int:
    """An upper limit for the memory of new jobs with their options."""
    return len(news) * BASE_BYTES + sum([len(new.payload) for new in news]) + options_needed(news)


def tags_chars(tags: dict[str, str]) -> int:
    """The total length of the tags' names and values."""
    chars = 0
    for name, value in tags.items():
        chars += len(name) + len(value)
    return chars


def chars_of(attributes: dict[str, Attribute]) -> int:
    """The total length of names, types and values."""
    return sum([len(name) + len(each.data_type) + len(each.value) for name, each in attributes.items()])


def size(job: Job) -> int:
    """A job's size in bytes: its variable data plus `constants.JOB_BYTES`. Feature levels 1 and 2 count only this."""
    return constants.JOB_BYTES + carried(job)


def memory_of(jobs: list[Job]) -> int:
    """The bytes of memory that these finished jobs take. Finished jobs are in no index, so no index is counted."""
    beyond, later, histories, _ = _footprint(jobs)
    return len(jobs) * BASE_BYTES + carried_by(jobs) + beyond + later + histories * CHANGE_BYTES


def carried_by(jobs: list[Job]) -> int:
    """The sum of `carried` over these jobs."""
    taken = 0
    for job in jobs:
        if job.details is not None:
            taken += carried(job)
        elif job.result is None:
            taken += len(job.payload)
        else:
            taken += len(job.payload) + len(job.result)
    return taken


def carried(job: Job) -> int:
    """The bytes of a job's variable data, such as payload, result, tags and errors, which it adds to an answer."""
    taken = len(job.payload) if job.result is None else len(job.payload) + len(job.result)
    if (details := job.details) is not None:
        if details.note is not None:
            taken += len(details.note)
        if details.parking is not None:
            taken += len(details.parking.reason)
        if details.tags:
            taken += tags_chars(details.tags)
        for change in details.changes:
            taken += len(change.error or "")
        if details.parents is not None:
            taken += len(details.parents.ids) * constants.PARENT_BYTES
        if details.log is not None:
            taken += sum([len(line.text) for line in details.log.lines])
        if details.attributes:
            taken += chars_of(details.attributes)
        if details.steps:
            taken += sum([len(name) + len(step.value) for name, step in details.steps.items()]) + wait_chars(details)
        if details.waits:
            taken += sum([len(name) for wait in details.waits for name in wait.names])
    return taken


def wait_chars(details: Details) -> int:
    """The length of the names with which a job's answers and timeouts record their waits."""
    steps = (details.steps or {}).values()
    return sum([step.wait_chars for step in steps if not step.attempt])


def carried_by_ready(jobs: list[Job]) -> list[int]:
    """The `carried` bytes of each ready job, with a short cut for jobs with little more than a payload.

    A lease leaves two changes, and so do a cancellation and a redrive. A ready job with fewer has had none of them, and
    thus has no errors, note, log or result. Only other clients may have stored steps.
    """
    # Hot path: calling `carried` for each job takes three times as long.
    return [
        len(job.payload)
        if (details := job.details) is None
        or not (
            len(details.changes) > 1
            or details.tags
            or details.parents is not None
            or details.attributes
            or details.steps
        )
        else carried(job)
        for job in jobs
    ]


def change_of(job: Job, event: ChangeEvent, status: Status, at_ms: int, index: int) -> Change:
    """Build a history entry with the attempt, lease token and consumer of the job's last lease."""
    return Change(event, status, at_ms, index, attempt=job.attempt, lease_token=job.lease_token, consumer=job.consumer)


def add_changes(job: Job, added: tuple[Change, ...], account: Account, rules: Rules) -> None:
    """Add changes to a job's history, and drop others if the history is full or a quota is exceeded."""
    details, chars = job.details or job.with_details(), 0
    is_at_quota = any(quota.is_exceeded for quota in account.quotas) if account.quotas else False
    kept_max = constants.QUOTA_CHANGES_KEPT_MAX if is_at_quota else constants.CHANGES_KEPT_MAX
    # A tuple, not a list: with a million jobs, the garbage collector would have to visit every list.
    before = changes = details.changes
    for change in added:
        changes += (change,)
        if change.error:
            chars += len(change.error)
            if not change.error.isascii():
                keep_utf8(change.error)
        while len(changes) > kept_max:
            at = _least_important(changes) if rules.history_keeps_errors else 0
            chars -= len(changes[at].error or "")
            changes = changes[:at] + changes[at + 1 :]
            details.changes_forgotten += 1
    details.changes = changes
    account.grow((len(changes) - len(before)) * CHANGE_BYTES, size=chars, histories=not before)
    if not job.finished_index:
        account.reserve(_reserved_for_history(changes) - _reserved_for_history(before))


def forget_last_changes(job: Job, count: int, account: Account) -> None:
    """Drop the newest `count` changes from a job's history."""
    details = job.with_details()
    book(account, [job], -1, size(job))
    details.changes = details.changes[:-count]
    details.changes_forgotten += count
    book(account, [job], 1, size(job))


def _least_important(changes: tuple[Change, ...]) -> int:
    """The position of the change to drop: the oldest that is no error or, if most are errors, the second error."""
    errors = [at for at, change in enumerate(changes) if is_error(change)]
    if 2 * len(errors) > len(changes):
        return errors[1]
    return next(at for at, change in enumerate(changes) if not is_error(change))


def unrecorded_lease(job: Job) -> tuple[Change, ...]:
    """The history entry for the current lease of a job, unless its history already has that entry."""
    changes = () if job.details is None else job.details.changes
    for change in reversed(changes):
        if change.event == "hand_out":
            if change.lease_token == job.lease_token:
                return ()
            break
    # Hot path: with keywords, creating a change takes 1.3 times as long.
    return (
        Change("hand_out", IN_PROGRESS, job.started_ms, job.started_index, job.attempt, job.lease_token, job.consumer),
    )


def is_error(change: Change) -> bool:
    """Whether it is a failed attempt, or a cancellation with a reason."""
    return change.event in FAILURES or (change.error is not None and change.event != "release_later")


def last_event(job: Job) -> ChangeEvent | None:
    """The newest event in a job's stored history, apart from updates."""
    changes = job.details.changes if job.details is not None else ()
    return next((change.event for change in reversed(changes) if change.event != "update"), None)


def is_backing_off(job: Job) -> bool:
    """Whether a waiting job has to wait because its last attempt failed."""
    event = last_event(job)
    return event == "retry" or (event == "delay" and job.suspect_round > 0)


def errors_of(details: Details) -> list[Change]:
    """The failed attempts of a job, and why it was cancelled, oldest first."""
    return list(filter(is_error, details.changes))


def shorten_errors(job: Job) -> int:
    """Keep only the end of the errors in a job's history. Returns by how much `size` grows, which is never positive."""
    details, chars_max = job.details, constants.OLD_ERROR_CHARS_MAX
    if details is None:
        return 0
    before = [len(change.error or "") for change in details.changes]
    if max(before, default=0) <= chars_max:
        return 0
    details.changes = tuple(
        [replace(each, error=each.error and tail(each.error, chars_max)) for each in details.changes]
    )
    return sum([len(change.error or "") for change in details.changes]) - sum(before)


def tail(text: str, chars_max: int) -> str:
    """Shorten a text to `chars_max` characters by replacing its start with an ellipsis. Shorter texts are unchanged."""
    return text if len(text) <= chars_max else f"…{text[1 - chars_max :]}"


def wide_bytes(text: str) -> int:
    """The memory that a text takes beyond a byte for each character. This also does what `keep_utf8` does."""
    if text.isascii():
        return 0
    keep_utf8(text)
    widest = max(text)
    return len(text) * ((widest > "\xff") + 2 * (widest > "\uffff"))


def keep_texts(job: Job) -> None:
    """Call `keep_utf8` for the texts of a job that `wide_bytes` does not count."""
    keep_utf8(job.group_keys)
    details = job.details
    if details is not None:
        keep_utf8((details.tags, details.attributes, details.unique, details.order, details.changes, details.note))


def log_bytes(texts: tuple[str, ...]) -> int:
    """The memory that lines take in the log of a job."""
    return sum([LOG_LINE_BYTES + len(text) + wide_bytes(text) for text in texts])


def labels_bytes(labels: dict[str, str]) -> int:
    """The memory that the labels of a queue take."""
    return sum([LABEL_BYTES + len(text) + wide_bytes(text) for item in labels.items() for text in ("".join(item),)])


def forget_log(job: Job, lines: int) -> None:
    """Count `lines` log lines of a job as dropped, because there was no memory to store them."""
    details = job.with_details()
    log = details.log or JobLog()
    details.log = JobLog(log.lines, log.forgotten + lines)


def add_log(job: Job, texts: tuple[str, ...], now_ms: int, account: Account) -> None:
    """Add lines to a job's log, and drop the oldest above the limit."""
    details = job.with_details()
    log = details.log or JobLog()
    lines = log.lines + tuple([LogLine(now_ms, job.attempt, text) for text in texts])
    dropped, kept = lines[: -constants.LOG_LINES_MAX], lines[-constants.LOG_LINES_MAX :]
    details.log = JobLog(kept, log.forgotten + len(dropped))
    account.grow(
        (len(kept) - len(log.lines)) * LOG_LINE_BYTES,
        size=sum([len(text) for text in texts]) - sum([len(line.text) for line in dropped]),
        later=sum([wide_bytes(text) for text in texts]) - sum([wide_bytes(line.text) for line in dropped]),
    )


def add_step(job: Job, name: str, step: Step, account: Account) -> None:
    """Store a result of a step that a job does not have yet."""
    details, reserved_before = job.with_details(), reserved(job)
    details.steps = {**(details.steps or {}), name: step}
    account.reserve(reserved(job) - reserved_before)
    account.grow(STEP_BYTES + wide_bytes(name), size=len(name) + len(step.value))
