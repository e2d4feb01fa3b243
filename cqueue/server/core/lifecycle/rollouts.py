"""Applies a switch, which turns the ageing or the expiry of a queue on or off, to every ready job of the queue.

One log entry must not take long, however many jobs wait. So a switch is applied to the ready jobs in the order of their
ids, `State.due_max` jobs in each entry. Up to feature level 5, it is applied to all jobs at once.

A change of the limits for each key reaches the keys in the same way, by their names, from feature level 7 on.

A new ageing period changes the order of all limit keys that share a fairness key. The next dequeue sorts a few such
keys at once. Many keys are sorted in steps by the switch "age_order", and their queue delivers no job meanwhile.
"""

from itertools import islice, takewhile

from cqueue.server.core.lifecycle import expiry
from cqueue.server.core.lifecycle.queue_limits import refresh_key
from cqueue.server.core.lifecycle.transitions import unindexed
from cqueue.server.core.state.queues import Queue, Switch
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types import constants
from cqueue.server.core.types.settings import QueueSettings, key_limits_of


def begin(state: State, queue: Queue, before: QueueSettings) -> None:
    """Start to update the ready jobs if ageing or expiry was turned on or off since the settings `before`."""
    if bool(queue.settings.expires_in_ms) != bool(before.expires_in_ms):
        expiry.start_over(queue)
        queue.unreached.pop("expiry", None)
        if queue.settings.expires_in_ms:
            _reach(state, queue, "expiry", range(state.next_id))
    if bool(queue.settings.ageing_ms) != bool(before.ageing_ms):
        _reach(state, queue, "ageing", range(state.next_id))
    if queue.settings.ageing_ms != before.ageing_ms and _sorts_in_steps(state, queue):
        _reach(state, queue, "age_order", range(state.next_id))
    _remember(state, queue)


def _sorts_in_steps(state: State, queue: Queue) -> bool:
    keys = queue.ready.keys if isinstance(queue.ready, FairQueue) else None
    are_many = keys is not None and keys.waiting_keys - len(keys.flows) > constants.SWEEP_JOBS_MAX
    return are_many and state.rules.fan_outs_are_bounded


def change_key_limits(state: State, queue: Queue, before: QueueSettings) -> None:
    """Start to apply the queue's limits for each key to its keys, if they have changed since the settings `before`."""
    if key_limits_of(before) != key_limits_of(queue.settings) or not state.rules.unchanged_key_limits_stay:
        queue.unreached_keys = queue.ready.keys.change_limits()[::-1] if isinstance(queue.ready, FairQueue) else []
        _reach_keys(state, queue)
        _remember(state, queue)


def _reach_keys(state: State, queue: Queue) -> None:
    keys = queue.unreached_keys
    for _ in range(min(len(keys), _step_size(state)) if state.rules.key_rollouts_are_gradual else len(keys)):
        key = keys.pop()
        if isinstance(queue.ready, FairQueue):
            refresh_key(state, queue, key)


def go_on(state: State) -> None:
    """Apply one unfinished switch to its next batch of jobs, in the queue whose name sorts first."""
    queue = state.queues[min(state.switching)]
    if queue.unreached_keys:
        _reach_keys(state, queue)
    else:
        switch = min(queue.unreached)
        _reach(state, queue, switch, queue.unreached[switch])
    _remember(state, queue)


def _reach(state: State, queue: Queue, switch: Switch, ids: range) -> None:
    """Apply a switch to the first ready jobs with these ids, and leave the others for later entries."""
    count = _step_size(state) if state.rules.job_rollouts_are_gradual else len(queue.ready)
    if switch == "age_order":
        count = constants.SORTED_JOBS_MAX
    found = list(islice(takewhile(ids.__contains__, queue.ready.ids(ids.start)), count + 1))
    queue.unreached.pop(switch, None)
    if len(found) > count:
        queue.unreached[switch] = range(found.pop(), ids.stop)
    jobs = state.jobs.some(found)
    if switch == "expiry":
        expiry.enter_all(state, queue, jobs)
        return
    if switch == "age_order":
        for job in [job for job in jobs if job.group_keys is not None]:
            queue.as_fair().rank_again(job)
        state.mark_open(queue)
        return
    for job in jobs:
        if job.ready_ms != job.created_ms:
            with unindexed(state, job, is_ready=True):
                """Putting the job back among the ready jobs makes its age count from when it became ready."""


def _step_size(state: State) -> int:
    return state.due_max if state.rules.rollout_steps_are_smaller else constants.SWEEP_JOBS_MAX


def _remember(state: State, queue: Queue) -> None:
    if queue.unreached or queue.unreached_keys:
        state.switching.add(queue.name)
    else:
        state.switching.discard(queue.name)
