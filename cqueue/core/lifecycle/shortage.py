"""Holds back the jobs that would take more memory while the members are short of it, so that started jobs can finish.

Steps make a job grow after it was accepted, so no limit on new jobs protects the memory from a backlog of workflows.
The leader logs when memory is short and the jobs exceed their limit (`SetBounds.is_memory_short`). During such a
shortage, a queue *holds* each type whose unfinished jobs have steps. Of that type, it delivers only the jobs that are
under way (`Job.is_under_way`), whatever the priorities, places and fairness keys of the other jobs are.

Dequeues also deliver fewer bytes at a time, because the jobs that are under way are large.

A type is not held if as many of its jobs wait for the margin as have steps. Such jobs may need the room that only the
backlog can free, so `lifecycle.margin` decides for them.

The ready jobs that are under way are *marked*, which indexes them under a `Job.ready_type` of their own. That costs
time, so only a shortage marks jobs. The jobs that were ready before the shortage are marked in steps by the switch
"shortage" (`lifecycle.rollouts`), and their queue delivers no job of a held type meanwhile.
"""

from __future__ import annotations

from cqueue.core.state.state import State
from cqueue.core.structures.fair_queue import FairQueue
from cqueue.core.types.jobs import QUEUED, Job


def set_shortage(state: State, *, is_short: bool) -> None:
    """Begin or end a shortage."""
    if is_short == state.is_memory_short:
        return
    state.is_memory_short = is_short
    for queue in state.queues.values():
        for kind in queue.gates.with_steps:
            state.update_gate(queue, kind)
        if is_short and len(queue.ready):
            queue.unreached["shortage"] = range(state.next_id)
            state.switching.add(queue.name)


def update_mark(state: State, job: Job) -> None:
    """Index a ready job anew if its mark is outdated. The job keeps its place, and its fairness key keeps its turn."""
    details = job.details
    if details is None or job.status != QUEUED or details.is_marked == state.needs_mark(job):
        return
    queue = state.queues[job.queue]
    ready = queue.ready
    flow = ready.keys.flows[job.fairness_key] if isinstance(ready, FairQueue) else None
    ready.discard(job)
    if isinstance(ready, FairQueue) and flow is not None:
        ready.keys.keep(flow)
    details.is_marked = not details.is_marked
    queue.gates.marked += 1 if details.is_marked else -1
    ready.put_back(job)
    state.mark_ready(job)
