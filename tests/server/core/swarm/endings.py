"""The checks at the end of a run: all jobs can drain, and a purge of all jobs returns every counter to zero."""

from __future__ import annotations

from cqueue.server.core.memory.accounts import Accounts
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import BLOCKED, FINISHED, has_failed
from cqueue.server.core.types.queries import Explain

DAY_MS = 86_400_000
EMPTIED = (
    "jobs",
    "queues",
    "live",
    "usage",
    "uniques",
    "dependencies",
    "children",
    "dead_debounced",
    "order_keys",
    "shared_limits",
    "families",
    "family_bytes",
    "outputs",
    "next_jobs",
    "switching",
    "erasure_notes",
    "margin",
)
"""The attributes of `State` that hold nothing once all jobs, queues and shared limits are deleted."""


def drain(run):
    """Conclude all jobs under the limits as they are. Only jobs that a failed dependency blocks are cancelled."""
    state = run.state
    _stop_schedules(run)
    run.perform(*[ops.SetQueue(name, paused=False) for name, queue in state.queues.items() if queue.settings.paused])
    keys = [(name, key) for name, queue in state.queues.items() for key in queue.settings.key_overrides]
    run.perform(*[ops.SetQueue(name, key_change=ops.KeyChange(key, paused=False)) for name, key in keys])
    for _ in range(200 + 20 * state.live):
        if not state.live or not _work(run):
            break
    left = {job.id: run.machine.query(Explain(job.id)).reasons for job in state.jobs if job.status not in FINISHED}
    assert not left, f"jobs never end, because of {min(left.values())}\n{left}"
    run.check()


def _work(run):
    """Do one round of a consumer. Returns False if nothing will change within a day."""
    state = run.state
    dequeue = ops.Dequeue(50, queues=tuple(state.queues), knows_step_errors=True)
    run.perform(dequeue)
    if held := state.jobs.some([job_id for queue in state.queues.values() for job_id in queue.leased]):
        run.perform(ops.Conclude([ops.Conclusion(job.id, job.lease_token) for job in held]))
    elif blocked := [job.id for job in state.jobs if _is_blocked_for_good(state, job)]:
        run.perform(ops.Cancel(blocked))
    elif run.machine.available(dequeue, 1):
        run.now_ms += 1
    else:
        return wait_for_timer(run, DAY_MS)
    return True


def _is_blocked_for_good(state, job):
    if job.status != BLOCKED or job.parents is None or job.parents.on_failure != "block":
        return False
    return any(map(has_failed, state.jobs.find(list(job.parents.waits_for))))


def wait_for_timer(run, wait_ms_max):
    """Move the time to the next timer, and apply entries until no timer is due. Returns False if none is that near."""
    due_ms = run.machine.next_due_ms()
    if due_ms is None or due_ms > run.now_ms + wait_ms_max:
        return False
    run.now_ms = max(run.now_ms, due_ms)
    for _ in range(5_000):
        run.perform()
        due_ms = run.machine.next_due_ms()
        if due_ms is None or due_ms > run.now_ms:
            return True
    raise AssertionError("a timer is due for ever")


def _stop_schedules(run):
    run.perform(ops.ResumeAll(), *[ops.ChangeSchedule(schedule.name, "drop") for schedule in run.state.schedules])


def purge(run):
    """Delete all jobs, queues and shared limits, and let all timers fire."""
    state = run.state
    _stop_schedules(run)
    for _ in range(9):  # A purge may cancel jobs, and so add their clean-ups.
        if len(state.jobs):
            run.perform(ops.Purge([job.id for job in state.jobs], force=True))
        wait_for_timer(run, 0)
    run.perform(*map(ops.DropQueue, state.queues), *map(ops.DropLimit, state.shared_limits.defined))
    for _ in range(30):
        wait_for_timer(run, DAY_MS)
    run.check()
    left = [path for name in EMPTIED for path in _leftovers(getattr(state, name), name)]
    left += [f"the quota {pattern}" for pattern, quota in state.accounts.quotas.items() if quota.bytes]
    left += state.waitlists.by_limit
    assert not left, f"a purge has left {left}"


def _leftovers(value, path):
    """The paths of the counters that are not zero, and of the collections that are not empty."""
    kind = type(value)
    if kind is Accounts:
        return []
    if kind.__name__ in {"TimerWheel", "Sharded", "list"}:  # These have parts or bounds even while they are empty.
        return [path] if any(value) else []
    if kind.__module__.startswith("cqueue"):
        names = getattr(value, "__slots__", None) or vars(value)
        return [found for name in names for found in _leftovers(getattr(value, name), f"{path}.{name}")]
    return [path] if value else []
