"""Helpers for the model's job records (dicts with the fields of a response and `INTERNAL`), and their memory size."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.memory import job_memory
from cqueue.server.core.memory.accounts import CHANGE_BYTES
from cqueue.server.core.structures import id_sets
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FAILURES, NO_CLEANUP, Attribute, Cleanup, GroupKeys, LogLine, Options, Unique
from cqueue.server.core.types.operations import NewJob, Reach

Record = dict[str, Any]
"""A job, a queue, a schedule or a response."""

WAITING: Final = ("SCHEDULED", "BLOCKED", "QUEUED")
UNFINISHED: Final = (*WAITING, "IN_PROGRESS")
FINISHED: Final = ("CONCLUDED", "DEAD", "CANCELLED", "EXPIRED")
REDRIVABLE: Final = ("DEAD", "CANCELLED", "EXPIRED")
INTERNAL: Final = (
    "history",
    "kept",
    "forgotten",
    "finish_number",
    "expires_in_ms",
    "cancelled_by_parent",
    "is_held_back",
    "sibling_ids",
    "own",
    "receives_before",
    "was_dead_letter",
    "usual_attempts",
    "ready_ms",
    "late_ms",
    "is_taken",
    "newer_id",
    "was_taken",
    "is_debounced",
    "grace_ms",
    "prolonged_ms",
    "output",
    "throttles",
    "overrun",
    "lost_leases",
    "retry_ms",
    "returns",
    "rejoined",
    "loan",
    "failed_bytes",
    "waiter",
)
CHANGEABLE: Final = (
    "payload",
    "priority",
    "tags",
    "max_attempts",
    "backoff",
    "run_at_ms",
    "expires_ms",
    "order",
    "log",
    "queue",
    "lease_ms",
    "dead_letter_source",
    "type",
    "group_keys",
    "attributes",
    "steps",
    "waits_for",
    "waits",
    "uncounted_attempts",
    "origin",
    "cleanup",
    "cost",
    "output_bytes",
    "parking",
    "creator_id",
    "earlier_types",
    "successor_id",
    "rewound_ms",
)
"""The job fields that can change after a dequeue. A repeated dequeue response shows their current values."""


def show_job(job: Record) -> Record:
    """The job as a response shows it, without applying the current settings of its queue."""
    shown = {name: value for name, value in job.items() if name not in INTERNAL}
    shown["max_attempts"] = job["max_attempts"] or job["usual_attempts"]
    return shown | {"receives": job["attempt"] + job["receives_before"]}


def parents_of(job: Record) -> tuple[int, ...]:
    """The ids of the jobs that this job depends on."""
    return job["parents"].ids if job["parents"] else ()


def needs_place(job: Record) -> bool:
    """Whether the job is a child of a step with `at_once`, and no dead letter."""
    return bool(job["origin"] and job["origin"].at_once and not job["dead_letter_source"])


def cleanup_of(job: Record) -> Cleanup:
    """The link from a job to its clean-up, or from a clean-up to its failed job."""
    return job["cleanup"] or NO_CLEANUP


def has_tags(job: Record, tags: dict[str, str] | None) -> bool:
    """Whether the job has all of these tags."""
    return all(job["tags"].get(name) == value for name, value in (tags or {}).items())


def is_within(queue: str, reach: Reach | None) -> bool:
    """Whether the queue matches one of the caller's patterns, `reach`. None allows all queues."""
    return reach is None or any(fnmatchcase(queue, pattern) for pattern in reach)


def has_steps(job: Record) -> bool:
    """Whether the job has stored steps or waits, so that its next consumer resumes it instead of starting anew."""
    return bool(job["steps"] or job["waits_for"] or job["waits"])


def has_step_errors(job: Record) -> bool:
    """Whether the job has a stored step error; only consumers that support step errors may get such a job."""
    return any(step.is_error for _, step in job["steps"])


def is_parked(job: Record) -> bool:
    """Whether the job waits for its next try, or for a consumer, after a consumer has parked it."""
    return job["parking"] is not None and job["status"] in {"SCHEDULED", "QUEUED"}


def parked_reason(job: Record) -> str:
    """The reason that a job stores since it was parked, if any."""
    return job["parking"].reason if job["parking"] else ""


def counted_attempts(job: Record) -> int:
    """The attempts that count against `max_attempts`: those since a step last stored a result."""
    return int(job["attempt"] - job["uncounted_attempts"])


def fairness_key(job: Record) -> str:
    """The job's fairness key. All jobs without a key get "", and are scheduled as one group."""
    return job["group_keys"].fairness if job["group_keys"] else ""


def limit_key(job: Record) -> str:
    """The job's limit key; jobs without one have no limits per key."""
    return job["group_keys"].limit if job["group_keys"] else ""


def shared_limit(job: Record) -> str:
    """The name of the limit that the job shares with jobs of other queues, if any."""
    return job["group_keys"].shared if job["group_keys"] else ""


def extra_changes(job: Record) -> list[Record]:
    """The job's history without the changes that its fields already show: enqueue, last lease and conclusion."""
    changes: list[Record] = job["history"][1:]
    for event in ("conclude", "hand_out"):
        if changes and changes[-1]["event"] == event:
            changes.pop()
    return changes


def is_backing_off(job: Record) -> bool:
    """Whether a waiting job has to wait because its last attempt failed."""
    event = [change["event"] for change in job["history"] if change["event"] != "update"][-1]
    return bool(event == "retry" or (event == "delay" and job["lost_leases"] >= constants.SUSPECT_LEASES))


def awaits_first_consumer(job: Record) -> bool:
    """Whether the queue's expiry can apply: no consumer has taken the job, and it has no expiry of its own in force."""
    return not job["is_taken"] and (not job["expires_in_ms"] or bool(job["dead_letter_source"]))


def is_error(change: Record) -> bool:
    """Whether a change in a job's history is a failed attempt, or a cancellation with a reason."""
    return change["event"] in FAILURES or (change["error"] is not None and change["event"] != "release_later")


# -- memory ----------------------------------------------------------------------------------------
# The memory that jobs use, added up from scratch each time.


NO_OPTIONS: Final = Options()
NO_GROUP_KEYS: Final = GroupKeys()


def fixed_bytes(job: Record) -> int:
    """The memory counted for a job's base record, payload, options and dependencies."""
    times = bool(job["run_at_ms"]) + bool(job["expires_ms"])
    size = options_bytes(
        job["payload"],
        job["tags"],
        job["unique"],
        job["order"],
        times=times,
        attributes=job["attributes"],
    )
    return size + parents_bytes(job) + cleanup_bytes(job["cleanup"], job["attributes"])


def parents_bytes(job: Record) -> int:
    """The size of a job's dependencies."""
    return len(parents_of(job)) * constants.PARENT_BYTES


def options_bytes(
    payload: bytes,
    tags: dict[str, str],
    unique: Unique | None,
    order: str,
    *,
    times: int,
    attributes: dict[str, Attribute] | None,
) -> int:
    """The memory counted for a job with these options. `times` counts its delay and its expiry, so it is 0 to 2."""
    size = job_memory.BASE_BYTES + len(payload)
    if tags or unique or times or order or attributes:
        size += job_memory.OPTIONS_BYTES + times * job_memory.TIME_BYTES
    if tags:
        size += job_memory.TAGS_BYTES + len(tags) * job_memory.TAG_BYTES
        size += sum(len(name) + len(value) for name, value in tags.items())
    if attributes:
        size += job_memory.ATTRIBUTES_BYTES + len(attributes) * job_memory.ATTRIBUTE_BYTES
        size += attributes_chars(attributes)
    if unique:
        size += job_memory.UNIQUE_BYTES + len(unique.key)
    if order:
        size += job_memory.ORDER_BYTES + len(order)
    return size


def cleanup_bytes(cleanup: Cleanup | None, attributes: dict[str, Attribute] | None) -> int:
    """The memory counted for the link to a clean-up, and for a clean-up that may still be added."""
    if cleanup is None:
        return 0
    of_attributes = options_bytes(b"", {}, None, "", times=0, attributes=attributes) - job_memory.BASE_BYTES
    room = job_memory.CLEANUP_RESERVED_BYTES + of_attributes if cleanup.type and not cleanup.job_id else 0
    return job_memory.CLEANUP_BYTES + len(cleanup.type) + room


def reserved_for_new(new: NewJob) -> int:
    """What quotas reserve for a new job, and for its clean-up."""
    return job_memory.RESERVED_FOR_NEW_BYTES * (2 if new.options and new.options.on_failure else 1)


def attributes_chars(attributes: dict[str, Attribute] | None) -> int:
    """The total length of the names, types and values of a job's attributes."""
    return sum(len(name + each.data_type + each.value) for name, each in (attributes or {}).items())


def needed_bytes(new: NewJob) -> int:
    """The size of a new job that shares no tags or keys with others."""
    options = new.options or NO_OPTIONS
    group_keys = options.group_keys or NO_GROUP_KEYS
    times = bool(options.delay_ms or options.run_at_ms) + bool(options.expires_in_ms)
    return (
        options_bytes(
            new.payload,
            options.tags or {},
            options.unique,
            options.order_key,
            times=times,
            attributes=options.attributes,
        )
        + (len(options.depends_on.parents) * constants.PARENT_BYTES if options.depends_on else 0)
        + cleanup_bytes(Cleanup(options.on_failure) if options.on_failure else None, options.attributes)
        + (job_memory.ORDER_KEY_BYTES if options.order_key else 0)
        + len(group_keys.fairness + group_keys.limit + group_keys.shared)
        + (job_memory.SHARED_LIMIT_BYTES if group_keys.shared else 0)
        + len(options.tags or ()) * job_memory.TAG_KEY_BYTES
        + (job_memory.UNIQUE_KEY_BYTES if options.unique else 0)
        + (job_memory.FAIRNESS_KEY_BYTES if group_keys.fairness else 0)
        + (job_memory.LIMIT_KEY_BYTES if group_keys.limit else 0)
    )


def job_bytes(job: Record) -> int:
    """The memory counted for a job, without the index entries that it shares with other jobs."""
    changes = job["kept"]
    texts = [job["result"], job["note"], parked_reason(job), *(change["error"] for change in changes)]
    size: int = fixed_bytes(job) + len(changes) * CHANGE_BYTES + sum(len(text) for text in texts if text)
    size += sum(job_memory.LOG_LINE_BYTES + len(line.text) for line in log_lines(job))
    size += sum(job_memory.STEP_BYTES + wide_bytes(name) for name in step_names(job)) + steps_bytes(job)
    size += owners_bytes(job)
    size += int(job["output_bytes"]) + (job_memory.CHILD_BYTES if job["origin"] or job["creator_id"] else 0)
    if stored := stored_keys(job):
        size += len(stored.fairness + stored.limit + stored.shared)
        size += 0 if job["status"] == "QUEUED" else job_memory.GROUP_KEYS_BYTES
    return size


def own_bytes(job: Record) -> int:
    """The memory of a job that is in no index, which deleting it frees."""
    wide = sum(wide_bytes(line.text) for line in log_lines(job))
    return job_bytes({**job, "status": "DEAD"}) + wide + CHANGE_BYTES * bool(job["kept"])


def reserved_bytes(job: Record) -> int:
    """What quotas count for an unfinished job beyond its memory: the unused room for its history and its steps."""
    history_bytes = CHANGE_BYTES * (len(job["kept"]) + bool(job["kept"]))
    history_bytes += sum(min(len(change["error"] or ""), constants.SHORT_ERROR_CHARS_MAX) for change in job["kept"])
    for_cleanup = job_memory.RESERVED_FOR_NEW_BYTES if cleanup_of(job).is_reserved else 0
    total = max(constants.RESERVED_HISTORY_BYTES - history_bytes, 0) + reserved_for_steps(job) + for_cleanup
    return total if job["status"] in UNFINISHED else 0


def reserved_for_steps(job: Record) -> int:
    """The unused room for the steps and waits of a job."""
    return max(constants.RESERVED_STEPS_BYTES - steps_bytes(job) - job_memory.STEP_BYTES * len(step_names(job)), 0)


def stored_keys(job: Record) -> GroupKeys | None:
    """The job's group keys as the state machine stores them: with `late_ms`, the time from creation until ready."""
    keys: GroupKeys | None = job["group_keys"]
    return replace(keys or NO_GROUP_KEYS, late_ms=job["late_ms"]) if job["late_ms"] else keys


def content_bytes(job: Record) -> int:
    """The size of the job in a response: payload, result, texts, tags, attributes and parents."""
    texts = [job["payload"], job["result"], job["note"], parked_reason(job), *job["tags"], *job["tags"].values()]
    texts += [change["error"] for change in job["kept"]]
    texts += [line.text for line in log_lines(job)]
    size = sum(len(text) for text in texts if text) + parents_bytes(job) + attributes_chars(job["attributes"])
    return size + steps_bytes(job) + owners_bytes(job)


def step_names(job: Record) -> list[str]:
    """The names of all steps and waits."""
    return [*(name for name, _ in job["steps"]), *(name for wait in job["waits"] for name in wait.names)]


def steps_bytes(job: Record) -> int:
    """The total length of the names of a job's steps and waits, and of the values of its steps."""
    return sum(map(len, step_names(job))) + sum(len(step.value) for _, step in job["steps"])


def owners_bytes(job: Record) -> int:
    """The total length of the names with which answers and timeouts record their waits, and their places."""
    return sum(len("".join(step.wait) + step.follows + step.message_id) + len(step.former) for _, step in job["steps"])


def log_bytes(texts: Iterable[str]) -> int:
    """The size of lines in a log."""
    return sum(job_memory.LOG_LINE_BYTES + len(text) + wide_bytes(text) for text in texts)


def wide_bytes(text: str) -> int:
    """The bytes that a string takes beyond one per character; Python stores all characters as wide as the widest."""
    width = max([1 if char <= "\xff" else 2 if char <= "\uffff" else 4 for char in text], default=1)
    return (width - 1) * len(text)


def label_bytes(labels: dict[str, str]) -> int:
    """The size of the labels of a queue."""
    texts = [name + value for name, value in labels.items()]
    return sum(job_memory.LABEL_BYTES + len(text) + wide_bytes(text) for text in texts)


def log_lines(job: Record) -> tuple[LogLine, ...]:
    """The lines that consumers logged for a job."""
    return job["log"].lines if job["log"] else ()


def shared_bytes(ready: list[Record], leased: list[Record]) -> int:
    """The memory of the indexes that jobs share: tags and keys of ready jobs, and limit keys of leased jobs."""
    tags = {(job["queue"], stored_keys(job) is None, tag) for job in ready for tag in job["tags"].items()}
    with_keys = [job for job in ready if stored_keys(job)]
    fairness = {(job["queue"], fairness_key(job)) for job in with_keys if fairness_key(job)}
    limit = {
        (job["queue"], job["group_keys"].limit)
        for job in (*with_keys, *leased)
        if job["group_keys"] and job["group_keys"].limit
    }
    shared = {
        (job["queue"], job["group_keys"].shared, job["group_keys"].weight)
        for job in (*with_keys, *leased)
        if job["group_keys"] and job["group_keys"].shared
    }
    tagged = Counter((job["queue"], tag) for job in with_keys for tag in job["tags"].items())
    rows = {
        (job["queue"], tag, stored_keys(job))
        for job in with_keys
        for tag in job["tags"].items()
        if tagged[job["queue"], tag] > id_sets.FEW_MAX
    }
    return (
        len(tags) * job_memory.TAG_KEY_BYTES
        + len(fairness) * job_memory.FAIRNESS_KEY_BYTES
        + len(limit) * job_memory.LIMIT_KEY_BYTES
        + len(shared) * job_memory.SHARED_LIMIT_BYTES
        + len(rows) * job_memory.TAG_ROW_BYTES
    )
