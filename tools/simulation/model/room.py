"""The model's limits on memory: that of the cluster, and quotas. Every size is added up anew."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable
from functools import partial

from cqueue.server.core.lifecycle.eviction import FULL, MARGIN, NEW_WORK, PARENTS, Share
from cqueue.server.core.lifecycle.finished_lists import STOPPED
from cqueue.server.core.memory.accounts import RETENTION_LISTS
from cqueue.server.core.memory.job_memory import CHILD_BYTES, RESERVED_FOR_NEW_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_3, V0_7, V0_8, V1_4, V1_5
from cqueue.server.core.types.operations import DropQuota, NewJob, Reach, SetQuota
from tools.simulation.model.jobs import UNFINISHED, Record, is_within, needed_bytes, own_bytes, reserved_for_new
from tools.simulation.model.state import State


def make_room(state: State, added_bytes: int, *, only_concluded: bool = False) -> bool:
    """Delete finished jobs until `added_bytes` fit into the cluster; from level 7 on, only if that can succeed."""
    if state.bytes_max >= constants.BYTES_MAX_DEFAULT:
        return True  # No run comes near that limit, and adding up the memory of all jobs takes long.
    if state.rules >= V0_7 and not can_fit(state, added_bytes, only_concluded=only_concluded):
        return False
    delete(state, "*", lambda: state.taken_bytes() + added_bytes > state.bytes_max, only_concluded=only_concluded)
    return state.rules >= V0_7 or state.taken_bytes() + added_bytes <= state.bytes_max


def can_fit(state: State, added_bytes: int, *, only_concluded: bool = False) -> bool:
    """Whether `added_bytes` would fit into the cluster without the finished jobs that can be deleted."""
    over = state.taken_bytes() + added_bytes - state.bytes_max
    return over <= 0 or over <= state.deletable_bytes(only_concluded=only_concluded)


def admits(state: State, news: list[NewJob], extra_bytes: int = 0, share: Share = NEW_WORK) -> bool:
    """Whether new jobs fit into their quotas and the cluster. Below level 7, this deletes finished jobs for them."""
    sizes = [constants.JOB_BYTES + len(new.payload) if state.rules < V0_3 else needed_bytes(new) for new in news]
    needs = [(new.queue, size + extra_bytes) for new, size in zip(news, sizes, strict=True)]
    added_bytes = sum(size for _, size in needs)
    if state.rules < V0_7:
        return make_room(state, added_bytes)
    needs = [(queue, size + reserved_for_new(new)) for (queue, size), new in zip(needs, news, strict=True)]
    margin_bytes = state.bytes_max * share.cluster_percent // 100 - state.bytes_max
    fits = can_fit(state, added_bytes - margin_bytes, only_concluded=share.has_cluster_margin)
    return not state.full_quota(needs, share) and fits


def root_of(state: State, job: Record) -> Record:
    """The oldest stored ancestor of a job, or the job itself."""
    parent = job["origin"] and state.find(job["origin"].parent_id)
    return root_of(state, parent) if parent else job


def is_awake(state: State, job_id: int) -> bool:
    """Whether a job has a descendant that has not ended, and neither sleeps nor waits for a place."""
    own = [job for job in state.jobs if job["origin"] and job["origin"].parent_id == job_id]
    active = [job for job in own if job["status"] in UNFINISHED and not (job["dead_letter_source"] or job["waits_for"])]
    active = [job for job in active if not (job["status"] == "BLOCKED" and job["origin"].at_once)]
    return bool(active) or any(is_awake(state, job["id"]) for job in own)


def share_of_children(state: State, parent: Record, news: list[NewJob]) -> Share:
    """How much of their quotas children may fill: more in an old family, and the margin if no other family uses it."""
    root = root_of(state, parent)
    if state.now_ms - root["created_ms"] < constants.PARENT_WAIT_MS:
        return FULL
    needs = [(new.queue, needed_bytes(new) + CHILD_BYTES + reserved_for_new(new)) for new in news]
    others = {state.families.get(pattern, 0) for new in news for pattern in state.quotas_of(new.queue)} - {root["id"]}
    return MARGIN if state.full_quota(needs, PARENTS) and not any(is_awake(state, each) for each in others) else PARENTS


def children_bytes(state: State, news: list[NewJob]) -> Counter[str]:
    """What children need in each quota."""
    needs: Counter[str] = Counter()
    for new in news:
        needs.update(dict.fromkeys(state.quotas_of(new.queue), needed_bytes(new) + CHILD_BYTES + reserved_for_new(new)))
    return needs


def share_of_family(state: State, parent: Record, news: list[NewJob]) -> Share | str | None:
    """From level 8 on: how much of their quotas children may fill, or why their parent dies. None: it has to wait."""
    root_id, share = state.root_of(parent)["id"], FULL
    for pattern, size in children_bytes(state, news).items():
        family = state.roots.setdefault(root_id, {"bytes": Counter(), "lacks": []})
        family["bytes"][pattern] += 0
        most, name = state.quotas[pattern], f"the quota {pattern!r} of {state.quotas[pattern]} bytes"
        margin = most * MARGIN.percent // 100
        kept = state.quota_bytes(pattern) - state.deletable_bytes(pattern, only_concluded=True)
        of_children = min(sum(each["bytes"][pattern] for each in state.roots.values()), kept)
        ids = [each for each in state.roots if pattern in state.roots[each]["bytes"]]
        older = [job for job in state.jobs if job["id"] in ids[: ids.index(root_id)][: constants.OLDER_FAMILIES_MAX]]
        if size > margin:
            return f"the job's children need {size} bytes, which exceeds {name} plus its margin; raise the quota"
        if kept + size > margin:
            family["lacks"] += [] if older else [(kept + size - margin, state.now_ms)]
            is_stuck = not older and state.now_ms - min(family["lacks"])[1] >= constants.FAMILY_STUCK_MS
            why = f"the job's children do not fit: {name} is used up, and its usage is not dropping; raise the quota"
            return why if is_stuck else None
        is_oldest = all(job["waits_for"] and not is_awake(state, job["id"]) for job in older)
        if not is_oldest and 2 * (of_children + size) > margin - (kept - of_children):
            return None
        share = MARGIN if kept + size > most else share
    return share


def admits_redrive(state: State, job: Record) -> bool:
    """Whether a job fits into its quotas again; from level 8 on, with all dependents that are about to return."""
    own = [job] * (job["status"] not in UNFINISHED)
    if state.rules >= V0_8:
        own += cancelled_by(state, {job["id"]}, [job])
        earlier = {each["id"] for each in state.notifications if each["status"] == "redriven"}
        patterns = {pattern for each in own for pattern in state.quotas_of(each["queue"])}
        own += [each for each in cancelled_by(state, earlier, own) if patterns & {*state.quotas_of(each["queue"])}]
    return not state.full_quota([(each["queue"], RESERVED_FOR_NEW_BYTES) for each in own], PARENTS)


def cancelled_by(state: State, ids: set[int], known: list[Record]) -> list[Record]:
    """The direct and indirect dependents of these jobs that a failure has cancelled, without the `known` jobs."""
    found = []
    for job in state.jobs_of(None, "CANCELLED"):
        if job["cancelled_by_parent"] and ids & {*job["parents"].ids} and job not in known:
            found.append(job)
            ids = ids | {job["id"]}
    return found


def trim(state: State, queues: list[str], share: Share = NEW_WORK) -> None:
    """From level 7 on, make room after queues have grown: first in their quotas, then in the cluster."""
    if queues and state.rules >= V0_7:
        trim_quotas(state, queues, share)
        make_room(state, 0, only_concluded=share.has_cluster_margin)


def trim_quotas(state: State, queues: Iterable[str], share: Share = NEW_WORK) -> None:
    """Delete finished jobs until the quotas of these queues are within `share`, if that can be reached."""
    for pattern in [pattern for queue in sorted(set(queues)) for pattern in state.quotas_of(queue)]:
        most = state.quotas[pattern] * share.percent // 100
        if state.quota_bytes(pattern) - state.deletable_bytes(pattern, only_concluded=share != NEW_WORK) <= most:
            trim_quota(state, pattern, most, only_concluded=share != NEW_WORK)


def trim_quota(state: State, pattern: str, most_bytes: int, *, only_concluded: bool) -> None:
    """Delete finished jobs of one quota until it takes at most `most_bytes`."""
    delete(state, pattern, lambda: state.quota_bytes(pattern) > most_bytes, only_concluded=only_concluded)


def trim_results(state: State) -> None:
    """Delete concluded jobs while a quota is beyond its margin, or the cluster beyond its limit."""
    for pattern, most in sorted(state.quotas.items()):
        trim_quota(state, pattern, most * constants.QUOTA_MARGIN_PERCENT // 100, only_concluded=True)
        state.exceeded = state.exceeded | {pattern} if state.quota_bytes(pattern) > most else state.exceeded - {pattern}
    if state.bytes_max < constants.BYTES_MAX_DEFAULT:
        free_share_of_successes(state)
        delete(state, "*", lambda: state.taken_bytes() > state.bytes_max, only_concluded=True)


def free_share_of_successes(state: State) -> None:
    """From level 13 on, in a cluster that is 99 % full and has results, stopped jobs leave a tenth to these results."""
    results = partial(state.deletable_bytes, only_concluded=True)
    most = state.bytes_max - state.bytes_max // constants.SUCCESSES_SHARE

    def is_over() -> bool:
        stopped = [job for (rank, _), jobs in state.lists_for_room().items() if rank == STOPPED for job in jobs]
        are_spared = state.rules >= V1_5 and sum(map(own_bytes, stopped)) <= state.bytes_max - most
        return not are_spared and state.taken_bytes() - results() > most

    if state.rules >= V1_4 and 100 * state.taken_bytes() > 99 * state.bytes_max and results():
        delete_ranks(state, "*", is_over, [STOPPED])


def delete(state: State, pattern: str, is_over: Callable[[], bool], *, only_concluded: bool) -> None:
    """Delete concluded jobs, or any finished jobs."""
    delete_ranks(state, pattern, is_over, range(1 if only_concluded else RETENTION_LISTS))


def delete_ranks(state: State, pattern: str, is_over: Callable[[], bool], ranks: Container[int]) -> None:
    """Delete finished jobs in batches: the least important status first, from the queue where they take the most."""
    batch: list[Record] = []
    deleted = 0
    while is_over():
        if not batch:
            lists = {name: each for name, each in state.lists_for_room().items() if is_within(name[1], (pattern,))}
            sizes = {
                name: sum(map(own_bytes, each)) if state.rules >= V0_7 else len(each) for name, each in lists.items()
            }
            allowed = [(-rank, size, name) for (rank, name), size in sizes.items() if rank in ranks]
            if not allowed or deleted >= constants.ROOM_JOBS_MAX:
                return
            rank, _, name = max(allowed)
            batch = lists[-rank, name][: constants.SWEEP_JOBS_MAX]
        state.delete(batch.pop(0))
        deleted += 1


def set_quota(state: State, operation: SetQuota, _reach: Reach | None) -> Record:
    """Define a quota, or change its size."""
    if operation.pattern not in state.quotas and len(state.quotas) >= constants.QUOTAS_MAX:
        return {"code": "too_many_limits"}
    state.quotas = {**state.quotas, operation.pattern: operation.max_bytes}
    state.exceeded = state.exceeded - {operation.pattern}
    state.families = {**state.families, operation.pattern: 0}
    return {}


def drop_quota(state: State, operation: DropQuota, _reach: Reach | None) -> Record:
    """Delete a quota."""
    if operation.pattern not in state.quotas:
        return {"code": "not_found"}
    state.quotas = {pattern: most for pattern, most in state.quotas.items() if pattern != operation.pattern}
    return {}
