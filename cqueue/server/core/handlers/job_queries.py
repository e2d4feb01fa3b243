"""Answers queries about one job: its history, dependencies, children and graph. The work of each is limited."""

from collections import deque
from itertools import chain, islice

from cqueue.server.core.handlers.explanations import listed_reason, tally_of
from cqueue.server.core.lifecycle.expiry import as_answer
from cqueue.server.core.memory.job_memory import carried, change_of
from cqueue.server.core.state.children import groups_of, ids_in
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CONCLUDED,
    IN_PROGRESS,
    QUEUED,
    SCHEDULED,
    Change,
    Job,
    Status,
)
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.queries import GetChildren
from cqueue.server.core.types.results import Graph, History, Node, Page, Refusal, first_page


def first_status_of(job: Job) -> Status:
    """The status in which a job was enqueued."""
    details = job.details
    if job.parents or (job.origin and job.origin.at_once):
        return BLOCKED
    if details and details.order:
        return details.order.first_status
    has_delay = details and details.run_at_ms and not details.is_postponed
    return SCHEDULED if has_delay else QUEUED


def history_of(job: Job) -> History:
    """The full history of a job: its stored changes, plus the enqueue, last lease and conclusion from its fields."""
    details = job.details
    changes = [Change("enqueue", first_status_of(job), job.created_ms, job.created_index)]
    if details is not None:
        changes += details.changes
    if job.status in (IN_PROGRESS, CONCLUDED):
        stored_leases = [change.lease_token for change in changes if change.event == "hand_out"]
        if job.lease_token not in stored_leases:
            changes.append(change_of(job, "hand_out", IN_PROGRESS, job.started_ms, job.started_index))
    if job.status == CONCLUDED:
        changes.append(change_of(job, "conclude", CONCLUDED, job.finished_ms, job.finished_index))
    return History(changes, details.changes_forgotten if details else 0)


def parents_of(state: State, job: Job, after: int) -> Page:
    """The parents of a job, from the one after the id `after`, as many as fit into one answer."""
    ids = _parent_ids(job)
    gone = [parent_id for parent_id in ids if state.jobs.get(parent_id) is None]
    if after in ids:
        ids = ids[ids.index(after) + 1 :]
    parents = (as_answer(state, parent) for parent_id in ids if (parent := state.jobs.get(parent_id)) is not None)
    page, has_more = first_page(parents, size=carried)
    return Page(page, page[-1].id if has_more else None, gone=gone)


def children_of(state: State, job: Job, query: GetChildren) -> Page | Refusal:
    """Answer `GetChildren`, with as many children as fit into one answer."""
    groups = [ranges for name, ranges in groups_of(job).items() if query.step in {"", name}]
    if query.step and not groups:
        return Refusal("step_not_found", f"job {job.id} has no children under the step {query.step}")
    later = sorted([(max(first, query.after + 1), last) for ranges in groups for first, last in ranges])
    ids, has_more = first_page(ids_in(later), query.count, lambda job_id: _carried_by(state.jobs.get(job_id)))
    found = state.jobs.find(ids)
    children = [as_answer(state, child) for child in found if child is not None]
    gone = [job_id for job_id, child in zip(ids, found, strict=True) if child is None]
    return Page(
        children,
        ids[-1] if has_more else None,
        gone=gone,
        unfinished=sum(map(state.children.unfinished, groups)),
        erased=sorted(set(ids).intersection(state.erasure_notes.erased_children.get(job.id, ()))),
    )


def _carried_by(job: Job | None) -> int:
    return 0 if job is None else carried(job)


def graph_of(state: State, job: Job, reach: Reach | None) -> Graph:
    """All jobs connected to this one as dependents or children, nearest first, up to `constants.GRAPH_IDS_MAX` ids.

    reach: include only jobs in these queues; None: all.
    """
    nodes: list[Node] = []
    seen = {job.id}
    pending = deque((job,))
    ids_left = visits = constants.GRAPH_IDS_MAX
    is_whole = True
    while pending:
        job = pending.popleft()
        depends_on, parent_id = _parent_ids(job), job.origin.parent_id if job.origin else 0
        tally = tally_of(state, groups_of(job).values()) if job.has_steps else None
        dependents, ranges = state.dependencies.children(job.id), [*chain(*groups_of(job).values())] if tally else []
        ids_left -= 1 + len(depends_on) + bool(parent_id)
        if ids_left < 0:
            is_whole = False
            break
        nodes.append(
            Node(
                id=job.id,
                type=job.type,
                status=job.status,
                queue=job.queue,
                depends_on=depends_on,
                parent_id=parent_id,
                children=tally,
                reason=listed_reason(job),
            )
        )
        # A graph within the limit has at most this many dependents and children left to visit.
        later = len(dependents) + (tally.total if tally else 0)
        is_whole = is_whole and later <= visits
        for other_id in (parent_id, *depends_on, *islice(chain(dependents, ids_in(ranges)), visits)):
            other = state.jobs.get(other_id)
            if other is not None and other_id not in seen and reaches(reach, other.queue):
                seen.add(other_id)
                pending.append(other)
        visits = max(visits - later, 0)
    return Graph(sorted(nodes, key=lambda node: node.id), is_whole)


def _parent_ids(job: Job) -> tuple[int, ...]:
    return job.parents.ids if job.parents else ()
