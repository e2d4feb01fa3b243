"""Enqueues the new jobs that a consumer sends with a report on its leased job. `handlers.settle` applies the report."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import islice

import msgspec
from msgspec.structs import replace

from cqueue.server.core.handlers.edits import is_edit_behind
from cqueue.server.core.handlers.enqueue import enqueue
from cqueue.server.core.handlers.steps import check_step_limits, hand_over, step_exists, wanted_waits
from cqueue.server.core.lifecycle import eviction, families, mailbox, margin
from cqueue.server.core.lifecycle.steps import NULL, replace_steps, steps_of
from cqueue.server.core.state.children import Ranges, count_in, ids_in, ranges_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import GroupKeys, Job, Options, Origin, Step
from cqueue.server.core.types.operations import Enqueue, NewJob, Reach, Spawning
from cqueue.server.core.types.results import Enqueued, Refusal

REFUSED_SPAWNS_MAX = 1_000
"""For how many jobs `State.refused_spawns` has the reason. Beyond this number, the oldest reason is forgotten."""


def with_fairness_key(new: NewJob, key: str) -> NewJob:
    """The new job with this fairness key, unless it names one."""
    options = new.options or Options()
    keys = options.group_keys or GroupKeys()
    return new if keys.fairness else replace(new, options=replace(options, group_keys=replace(keys, fairness=key)))


def jobs_to_add(state: State, job: Job, item: Spawning) -> list[NewJob]:
    """The new jobs of a report whose condition holds, with what they inherit from the leased job."""
    news = item.jobs
    if item.if_unread and not mailbox.has_unread(steps_of(job), item.if_unread):
        news = news[: item.if_unread_from]
    if job.fairness_key and state.rules.new_jobs_inherit_fairness_key:
        return [with_fairness_key(new, job.fairness_key) for new in news]
    return news


def bring(state: State, job: Job, item: Spawning, reach: Reach | None) -> list[int] | Refusal:
    """Enqueue the new jobs of a report, and return their ids. Unless this refuses, the rest of the report succeeds.

    The stored job may be a copy of `job` afterwards.
    """
    state.drop_waiter(job)
    if not item.jobs:  # their condition does not hold
        return []
    ids = (_add_children if item.step else _add_next_jobs)(state, job, item, reach)
    state.refused_spawns.pop(job.id, None)
    if isinstance(ids, Refusal) and _lets_job_wait(state, ids):
        note_refused(state, job, ids)
    return ids


def _lets_job_wait(state: State, refusal: Refusal) -> bool:
    """Whether a consumer sends its report again after this refusal, so that the status has to explain the wait."""
    if refusal.code == "unique_key_taken":
        return state.rules.keys_belong_to_types
    return refusal.code == "queue_full" and state.rules.oldest_family_finishes


def note_refused(state: State, job: Job, refusal: Refusal) -> None:
    """Remember for the status that the new jobs of a job were refused for lack of capacity, or for a taken key."""
    refused = state.refused_spawns
    refused[job.id] = job.lease_token, refusal.detail
    if len(refused) > REFUSED_SPAWNS_MAX:
        del refused[next(iter(refused))]


def _add_next_jobs(state: State, job: Job, item: Spawning, reach: Reach | None) -> list[int] | Refusal:
    unique = job.details and job.details.unique
    passes_key_on = item.conclusion is not None and not (unique and unique.scope == "window")
    replaced, is_child = job if passes_key_on else None, job.origin is not None
    refusal = (None if is_child else _check_depth(state, item.jobs)) or _check_steps(state, job, item, [])
    creator_id = job.id if state.rules.next_jobs_store_creator else 0
    add = partial(enqueue, state, Enqueue(item.jobs), reach, replaced, creator_id=creator_id, ignores_depth=is_child)
    first_id = state.next_id
    enqueued = refusal or _add_with_margin(state, job, item, add, eviction.MARGIN)
    if isinstance(enqueued, Refusal):
        return enqueued
    if unique and item.conclusion is not None:
        _pass_key_on(state, job, unique.key, first_id, enqueued.ids)
    return enqueued.ids


def _pass_key_on(state: State, job: Job, key: str, first_id: int, next_ids: list[int]) -> None:
    """Hand a concluding job over to the next job that holds its unique key now. first_id: of the jobs that are new."""
    holder_id = state.uniques.holder(job.queue, key, state.now_ms) or 0
    if holder_id >= first_id or (holder_id in next_ids and is_edit_behind(state, job, holder_id)):
        hand_over(state, state.jobs[job.id], state.writable(state.jobs[holder_id]))


def _add_children(state: State, job: Job, item: Spawning, reach: Reach | None) -> list[int] | Refusal:
    """Enqueue children under a step and return their ids. A repeated report gets the ids of the existing children."""
    step = steps_of(job).get(item.step)
    ranges = ranges_of(step)
    count, end = count_in(ranges), item.offset + len(item.jobs)
    if end <= count:
        return list(islice(ids_in(ranges), item.offset, end))
    if step is not None and not ranges:
        return step_exists(job, item.step)
    if item.offset != count:
        return Refusal(
            "step_exists", f"job {job.id} has {count} children under the step {item.step}, not {item.offset}"
        )
    ranges = _extended(ranges, state.next_id, state.next_id + len(item.jobs) - 1)
    value = msgspec.json.encode(ranges)
    group = ranges[0][0]
    origin = Origin(job.id, group, at_once=state.children.at_once(group, item.at_once))
    refusal = _check_children(item.jobs, end, origin.at_once) or _check_steps(state, job, item, [value])
    has_families = state.rules.oldest_family_finishes and state.accounts.quotas
    share_of = families.share_of_children if has_families else eviction.share_of_children
    share = refusal or share_of(state, job, item.jobs)
    if isinstance(share, Refusal):
        return share
    # A lone child may take the margin of a full cluster. Otherwise a backlog of chains could never shrink.
    is_lone = end == 1 and state.rules.full_cluster_takes_results
    allowed = share._replace(cluster_percent=eviction.MARGIN.percent) if is_lone else share
    add = partial(enqueue, state, Enqueue(item.jobs), reach, origin=origin, ignores_depth=True)
    enqueued = _add_with_margin(state, job, item, add, allowed)
    if isinstance(enqueued, Refusal):
        return enqueued
    if has_families:
        families.record_children(state, job, item.jobs)
    elif share == eviction.MARGIN:
        eviction.lend_margin(state, job, item.jobs)
    steps = {**steps_of(job), item.step: Step(value, state.now_ms, job.attempt, "children")}
    replace_steps(state, job, steps, job.with_details().waits)
    job.with_details().uncounted_attempts = job.attempt - 1
    return enqueued.ids


def _add_with_margin(
    state: State, job: Job, item: Spawning, add: Callable[..., Enqueued | Refusal], share: eviction.Share
) -> Enqueued | Refusal:
    """Enqueue the new jobs with `add`. Those that the cluster's margin does not take get only what `share` allows."""
    if not state.rules.begun_work_has_margin:
        return add(share=share)
    plan, first_id = margin.plan(state, job, item), state.next_id
    enqueued = add(share=share._replace(cluster_percent=margin.ADMITTED_PERCENT) if plan.is_admitted else share)
    if isinstance(enqueued, Enqueued):
        margin.record(state, job, item, plan.loan, sorted({each for each in enqueued.ids if each >= first_id}))
    elif enqueued.code == "queue_full" and not plan.is_admitted:
        return margin.refuse(state, job, item, plan.growth) or enqueued
    return enqueued


def _extended(ranges: Ranges, first: int, last: int) -> Ranges:
    follows = bool(ranges) and ranges[-1][1] + 1 == first
    return [*ranges[:-1], (ranges[-1][0], last)] if follows else [*ranges, (first, last)]


def _check_children(news: list[NewJob], count: int, at_once: int) -> Refusal | None:
    """Refuse too many children, and those that could wait for another job than a sibling.

    That job might in turn wait for the parent, so that none of them would ever run.
    """
    if count > constants.CHILDREN_MAX:
        return Refusal("steps_full", f"a step may have {constants.CHILDREN_MAX} children")
    for options in [new.options for new in news if new.options is not None]:
        if options.unique is not None:
            detail = "a child cannot have a unique_key, because the job that holds the key would not be a child"
            return Refusal("invalid_field", detail)
        if options.order_key:
            detail = "a child cannot have an order_key, because an earlier job with the key may wait for its parent"
            return Refusal("invalid_field", f"{detail}: use a limit_key, or depends_on among the children")
        if options.depends_on is not None and at_once:
            return Refusal("invalid_field", "at_once cannot be combined with depends_on: use one gather for each stage")
        if options.depends_on is not None and max(options.depends_on.parents) > 0:
            return Refusal("invalid_field", "a child can depend only on other children of the same request")
    return None


def _check_depth(state: State, news: list[NewJob]) -> Refusal | None:
    """Refuse for good more jobs than even an empty queue holds, as a worker would retry `queue_full` for ever."""
    for name, count in Counter([new.queue for new in news]).items():
        if name in state.queues and 0 < (most := state.queues[name].settings.max_depth) < count:
            return Refusal(
                "invalid_field", f"the queue {name} holds at most {most} jobs, but the report brings {count}"
            )
    return None


def _check_steps(state: State, job: Job, item: Spawning, values: list[bytes]) -> Refusal | None:
    """Return a refusal if `values` and a timeout for each wait would exceed the job's step limits; else None."""
    wanted = () if item.held is None else wanted_waits(item.held)
    names = [wait.names for wait in wanted]
    begun = job.with_details().waits
    if wanted:
        names += [wait.names for wait in begun]
    timeouts = [NULL] * sum(map(len, names))
    return check_step_limits(
        state, job, {name: step for name, step in steps_of(job).items() if name != item.step}, values + timeouts
    )
