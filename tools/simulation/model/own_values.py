"""The model's lease time, attempts and expiry of a job: the job's own values, or else the settings of its queue.

A job's `lease_ms`, `max_attempts` and `expires_in_ms` come from its request, and 0 means that the queue's setting
applies. `expires_ms` is the job's own deadline.
"""

from __future__ import annotations

from typing import Final

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_4, V0_5, V0_6
from cqueue.server.core.types.jobs import NEVER
from cqueue.server.core.types.operations import Changes
from tools.simulation.model import given_up
from tools.simulation.model.jobs import FINISHED, WAITING, Record
from tools.simulation.model.records import Records

OWN_VALUES: Final = ("lease_ms", "max_attempts", "expires_in_ms")


def value(state: Records, job: Record, name: str) -> int:
    """The value that applies to a job: its own, or that of its queue."""
    return int(job[name] or state.settings(job["queue"])[name])


def show_now(state: Records, job: Record) -> Record:
    """The job as a response shows it; an unfinished job gets the attempts and expiry that apply to it now."""
    shown = given_up.show(state, job)
    if job["status"] not in FINISHED:
        shown.update(max_attempts=value(state, job, "max_attempts"), expires_ms=expires_ms(state, job))
    return shown


# -- expiry ----------------------------------------------------------------------------------------


def set_expiry(state: Records, job: Record, expires_in_ms: int) -> None:
    """Set a job to expire `expires_in_ms` from now, unless it is a dead letter.

    With 0 the queue's setting applies, and with `NEVER` the job does not expire.
    """
    job["expires_in_ms"] = expires_in_ms
    job["expires_ms"] = state.now_ms + expires_in_ms if expires_in_ms > 0 and not job["dead_letter_source"] else 0


def expires_ms(state: Records, job: Record) -> int:
    """The time at which a job expires if no consumer takes it. Returns 0 if it never expires or the time is unknown."""
    if job["expires_ms"] or state.rules < V0_5:
        return int(job["expires_ms"])
    begins_ms = {"QUEUED": job["ready_ms"], "SCHEDULED": job["due_ms"]}
    return waits_until_ms(state, job, begins_ms[job["status"]]) if job["status"] in begins_ms else 0


def waits_until_ms(state: Records, job: Record, since_ms: int) -> int:
    """The time at which the queue's expiry ends a job that has been ready since `since_ms` and was never taken.

    Time in which the queue is paused does not count. Returns 0 if no expiry applies, or a current pause defers it.
    """
    left_ms = state.settings(job["queue"])["expires_in_ms"]
    if not left_ms or not state.expiry_applies_to(job):
        return 0
    for begin_ms, end_ms in state.queue(job["queue"])["pauses"]:
        if begin_ms < since_ms + left_ms and end_ms is None:
            return 0
        if begin_ms < since_ms + left_ms and end_ms > since_ms:
            left_ms -= max(begin_ms - since_ms, 0)
            since_ms = end_ms
    return int(since_ms + left_ms)


def has_expired(state: Records, job: Record) -> bool:
    """Whether a ready job may no longer be handed out."""
    return 0 < expires_ms(state, job) <= state.now_ms


def note_pause(state: Records, queue: Record) -> None:
    """Record the start or end of a queue's pause, and drop past pauses that affect the expiry of no job any more."""
    *ended, last = queue["pauses"] or [(0, 0)]
    if queue["paused"] and last[1] is not None:
        queue["pauses"] = [*queue["pauses"], (state.now_ms, None)]
    elif not queue["paused"] and last[1] is None:
        queue["pauses"] = [*ended, (last[0], state.now_ms)]
    oldest_ms = min([job["ready_ms"] for job in state.jobs_of(queue["name"], "QUEUED")], default=state.now_ms)
    if state.rules >= V0_6 and state.jobs_of(queue["name"], "IN_PROGRESS"):
        oldest_ms = 0  # a leased job may be released and keep its earlier ready time
    queue["pauses"] = [pause for pause in queue["pauses"] if pause[1] is None or pause[1] > oldest_ms]
    if len(queue["pauses"]) > constants.PAUSES_MAX:
        first, second, *others = queue["pauses"]
        queue["pauses"] = [(first[0], second[1]), *others]


# -- jobs of older versions ------------------------------------------------------------------------


def convert(state: Records) -> None:
    """Upgrade all jobs to feature level 5: a job keeps only the values that differ from its queue's settings."""
    for job in state.jobs:
        if job["status"] == "CONCLUDED":
            continue
        settings = state.settings(job["queue"])
        own = job["own"]
        if own is None:
            own = {name: job[name] for name in OWN_VALUES if job[name] != settings[name]}
        job["usual_attempts"] = job["max_attempts"]
        job.update({name: own.get(name, 0) for name in OWN_VALUES})
        if job["max_attempts"]:  # as a dead letter, it may have had more
            job["max_attempts"] = max(job["max_attempts"], job["attempt"] + (job["status"] in WAITING))
        if "expires_in_ms" in own:
            job["expires_in_ms"] = own["expires_in_ms"] or NEVER
        if job["expires_in_ms"] <= 0 or job["dead_letter_source"]:
            job["expires_ms"] = 0
        job["is_taken"] = job["attempt"] > 0 or (job["lease_token"] > 0 and not job["receives_before"])
        job["was_taken"] = job["is_taken"]
        times = [change["at_ms"] for change in job["kept"] if change["event"] != "update"]
        job["ready_ms"] = times[-1] if times and job["status"] == "QUEUED" else job["created_ms"]
    for queue in state.queues:
        note_pause(state, queue)


# -- feature level 4 and earlier -------------------------------------------------------------------
# Jobs copy these values from the settings of their queue.


def copy_settings(state: Records, job: Record, name: str, dead_letter_source: str) -> None:
    """Copy the settings of the new queue `name` into a moved job; only a dead letter loses the values it set itself."""
    old, new = state.settings(job["queue"]), state.settings(name)
    if job["own"] is None:
        job["own"] = {name: job[name] for name in OWN_VALUES if job[name] != old[name]}
    own = {} if dead_letter_source else job["own"]
    job.update({name: own.get(name, new[name]) for name in OWN_VALUES}, queue=name)
    if "expires_in_ms" not in own or job["dead_letter_source"]:
        start_copied_expiry(state, job)


def start_copied_expiry(state: Records, job: Record, due_ms: int | None = None) -> None:
    """Set a job's deadline, up to feature level 4: from the due time if the queue sets the expiry, else from now."""
    start_ms = state.now_ms
    if is_expiry_of_queue(state, job):
        start_ms = max(start_ms, job["due_ms"], job["run_at_ms"]) if due_ms is None else max(start_ms, due_ms)
    job["expires_ms"] = start_ms + job["expires_in_ms"] if job["expires_in_ms"] else 0


def is_expiry_of_queue(state: Records, job: Record) -> bool:
    """Whether, at feature level 4, the job's expiry equals its queue's setting, and so counts as copied from it."""
    return state.rules == V0_4 and bool(job["expires_in_ms"] == state.settings(job["queue"])["expires_in_ms"])


def wait_for_delay(state: Records, job: Record) -> None:
    """Let a job with a new delay not expire before it is due, if its queue decides when it expires."""
    if is_expiry_of_queue(state, job) and job["due_ms"] > state.now_ms:
        start_copied_expiry(state, job, job["due_ms"])


def change_copied_values(state: Records, job: Record, changes: Changes, run_at_ms: int | None) -> None:
    """Apply an update to a job's own values and restart its expiry if needed, up to feature level 4.

    `run_at_ms` is the job's new due time, or None if the due time does not change.
    """
    given = {name: value for name in OWN_VALUES if (value := getattr(changes, name)) is not None}
    if job["own"] is not None:
        job["own"] = job["own"] | given
    job["expires_in_ms"] = given.get("expires_in_ms", job["expires_in_ms"])
    if "expires_in_ms" in given or (run_at_ms is not None and is_expiry_of_queue(state, job)):
        start_copied_expiry(state, job, run_at_ms)
