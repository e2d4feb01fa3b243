"""Handles `Enqueue`: checks capacity, unique keys and dependencies, then adds all jobs of a request or none."""

from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.handlers import at_once
from cqueue.server.core.handlers.blocking import find_parents, hold_back_new, register_parents
from cqueue.server.core.handlers.edits import Edits, cancel_failed, has_same_key, plan_edits, take_over
from cqueue.server.core.handlers.update import debounce
from cqueue.server.core.lifecycle import eviction, retries
from cqueue.server.core.lifecycle.job_changes import expiry_of
from cqueue.server.core.lifecycle.retention import check_capacity
from cqueue.server.core.lifecycle.transitions import add_jobs
from cqueue.server.core.memory.job_memory import RESERVED_FOR_NEW_BYTES, TIME_BYTES
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    FINISHED,
    QUEUED,
    SCHEDULED,
    TRANSIENT,
    WAITING,
    Cleanup,
    Details,
    Job,
    Options,
    OrderKey,
    Origin,
)
from cqueue.server.core.types.operations import Enqueue, NewJob, Reach
from cqueue.server.core.types.results import Enqueued, Refusal

_NO_OPTIONS: Final = Options()


class _Plan(Struct, gc=False):
    """What an enqueue does unless it is refused.

    requested, ids: all jobs of the request, with the default times of their queues, and their ids for the response.
    options: the options of the requested jobs that have any.
    known, debounced: the duplicates by position; see `_find_duplicates` and `_debounced`.
    news, new_ids, new_keys: the jobs that are no duplicates, their ids, and how many of them have a unique key.
    stored: the jobs that need memory, which are the new and the debounced ones.
    edits: None unless a job has a unique key, and may follow a begun job.
    """

    requested: list[NewJob]
    ids: list[int]
    options: list[Options]
    has_dependencies: bool
    known: dict[int, int]
    debounced: dict[int, Options]
    news: list[NewJob]
    new_ids: list[int]
    new_keys: int
    stored: list[NewJob]
    edits: Edits | None


def enqueue(
    state: State,
    operation: Enqueue,
    reach: Reach | None = None,
    replaced: Job | None = None,
    *,
    origin: Origin | None = None,
    creator_id: int = 0,
    ignores_depth: bool = False,
    share: eviction.Share = eviction.NEW_WORK,
) -> Enqueued | Refusal:
    """Add the jobs, except those whose unique key is taken: the answer has the id of the job that holds the key.

    With `debounce_ms`, the job that holds the key gets the options of the new job. So does a job without steps that is
    parked for its payload. If the job does other work, the request is refused, unless the key is shared on purpose.

    reach: the queues in which the new jobs may have parents; None allows all.
    replaced: an unfinished job that the caller cancels or concludes afterwards. Its unique key, and its share of the
    queue's depth if it waits, are available to the new jobs.
    origin: makes the new jobs children of this parent.
    creator_id: unless 0, makes the new jobs next jobs of this job.
    ignores_depth: the queue's `max_depth` does not apply; see `check_capacity`.
    share: how much of their quotas the jobs may fill.
    """
    plan = _plan(state, operation.jobs, replaced, creator_id)
    share = _share_of(state, plan.stored, share)
    are_linked = origin is not None or creator_id > 0
    refusal = _refusal_of(state, plan, reach, replaced, share, ignores_depth=ignores_depth, are_linked=are_linked)
    if refusal is not None:
        return refusal
    parents = find_parents(state, plan.requested, plan.ids, plan.known, reach) if plan.has_dependencies else {}
    if isinstance(parents, Refusal):
        return parents

    added = _new_jobs(state, plan.new_ids, plan.news, origin, creator_id)
    if creator_id in state.erasure_notes.shared_tags:
        _pass_on_shared_tags(state, state.jobs[creator_id], added)
    if plan.options:
        take_over(state, plan.edits, plan.ids)
        _spread(state, added)
        hold_back_new(state, added, parents)
    if origin is not None:
        at_once.hold_back_new(origin, added)
    if added:
        add_jobs(state, plan.new_ids, added)
    if parents:
        register_parents(state, parents)
    debounced: list[int] = []
    other_types: dict[int, str] = {}
    if plan.known:
        _share_jobs(state, plan.known, creator_id)
        _note_shared_tags(state, plan)
        other_types = _other_types(state, plan)
        debounced = _debounce(state, plan.requested, plan.ids, plan.debounced)
    cancel_failed(state, plan.edits, plan.ids)
    if plan.known or (plan.options and _is_any_blocked(added)):
        _bring_forward(state, plan)
    is_overfull = state.accounts.overfull or state.taken_bytes > state.max_bytes
    if plan.stored and is_overfull:
        eviction.trim(state, {new.queue for new in plan.stored}, share)
    return Enqueued(plan.ids, list(plan.known), debounced, other_types)


def _is_any_blocked(jobs: list[Job]) -> bool:
    return any(job.status == BLOCKED for job in jobs)


def _bring_forward(state: State, plan: _Plan) -> None:
    """Retry the failed jobs that hold up calls with a unique key. A duplicate within a time window is no new work."""
    for holder in map(state.jobs.get, plan.ids):
        unique = holder and holder.details and holder.details.unique
        if holder and unique and unique.scope != "window":
            retries.bring_forward(state, holder)


def _plan(state: State, requested: list[NewJob], replaced: Job | None, creator_id: int) -> _Plan:
    """Decide which of the requested jobs are new, which are duplicates, and which ids they get."""
    if state.default_times:
        requested = _with_default_times(state, requested)
    options: list[Options] = []
    keys = 0
    has_dependencies = has_edits = False
    for new in requested:
        if (each := new.options) is None:
            continue
        options.append(each)
        if each.unique is not None:
            keys += 1
            has_edits |= each.follows_run
        if each.depends_on is not None:
            has_dependencies = True
    edits = None
    if has_edits and state.rules.edits_follow_runs:
        edits = plan_edits(state, requested, creator_id)
        requested = edits.requested
    known = _find_duplicates(state, requested, replaced, edits) if keys else {}
    new_ids = state.id_stock.ids_from(state.next_id, len(requested) - len(known), state.live)
    if known:
        news = [new for position, new in enumerate(requested) if position not in known]
        ids = _ids(len(requested), known, new_ids)
        debounced = _debounced(state, requested, known)
        stored = news + [requested[position] for position in debounced]
    else:
        news = stored = requested
        ids = new_ids
        debounced = {}
    new_keys = keys - len(known)
    return _Plan(
        requested=requested,
        ids=ids,
        options=options,
        has_dependencies=has_dependencies,
        known=known,
        debounced=debounced,
        news=news,
        new_ids=new_ids,
        new_keys=new_keys,
        stored=stored,
        edits=edits,
    )


def _refusal_of(
    state: State,
    plan: _Plan,
    reach: Reach | None,
    replaced: Job | None,
    share: eviction.Share,
    *,
    ignores_depth: bool,
    are_linked: bool,
) -> Refusal | None:
    """The first reason to refuse the request, if any. Results are replicated, so the order of the checks is fixed."""
    if plan.debounced and state.rules.debounce_replaces_options:
        refusal = _check_debounce(state, plan.requested, plan.known, plan.debounced)
        if refusal is not None:
            return refusal
    if plan.known and state.rules.keys_belong_to_types:
        refusal = _check_types(state, plan, replaced)
        if refusal is not None:
            return refusal
    if plan.news:
        refusal = check_capacity(
            state, plan.news, plan.new_keys, replaced, reach, ignores_depth=ignores_depth, percent=share.cluster_percent
        )
        if refusal is not None:
            return refusal
    if not state.rules.jobs_have_cleanups and any(each.on_failure for each in plan.options):
        return Refusal("not_upgraded", "the cluster is about to change to feature level 7: try again")
    if not plan.stored:
        return None
    return eviction.check_memory(state, plan.stored, has_options=bool(plan.options), are_linked=are_linked, share=share)


def _share_of(state: State, stored: list[NewJob], share: eviction.Share) -> eviction.Share:
    """Transient jobs get a margin. Otherwise a backlog of Celery that fills a limit could store no result, and stay."""
    if not stored or not state.rules.transient_jobs_are_no_work:
        return share
    for new in stored:
        if not new.queue.endswith(TRANSIENT):
            return share
    return eviction.OF_TRANSIENT if state.rules.full_cluster_takes_results else eviction.MARGIN


def enqueue_each(state: State, operations: list[Enqueue]) -> list[Enqueued] | None:
    """Apply several enqueues as one batch. Returns None, without a change, if they must be applied one by one."""
    news = [new for operation in operations for new in operation.jobs]
    # Each also takes memory while it waits for its first consumer, if its queue has an expiry.
    added_bytes = eviction.needed(state, news) + len(news) * TIME_BYTES
    with_options = [new for new in news if new.options is not None]
    if with_options or state.taken_bytes + added_bytes > state.max_bytes:
        return None
    added_bytes += len(news) * RESERVED_FOR_NEW_BYTES
    if state.accounts.quotas and not eviction.has_space(state, {new.queue for new in news}, added_bytes):
        return None
    if state.default_times and any(new.queue in state.default_times for new in news):
        return None
    enqueued = enqueue(state, Enqueue(news))
    if isinstance(enqueued, Refusal):
        return None
    if len(news) == len(operations):
        return [Enqueued([job_id]) for job_id in enqueued.ids]
    ids = iter(enqueued.ids)
    return [Enqueued(list(islice(ids, len(operation.jobs)))) for operation in operations]


def _with_default_times(state: State, news: list[NewJob]) -> list[NewJob]:
    """The new jobs, with the delay and expiry of their queue where they have none of their own."""
    filled: list[NewJob] = []
    for new in news:
        delay_ms, expires_in_ms = state.default_times.get(new.queue, (0, 0))
        own = new.options or _NO_OPTIONS
        delay_ms = own.delay_ms or (0 if own.run_at_ms else delay_ms)
        options = replace(own, delay_ms=delay_ms, expires_in_ms=own.expires_in_ms or expires_in_ms)
        filled.append(new if options == own else replace(new, options=options))
    return filled


def _debounced(state: State, news: list[NewJob], known: dict[int, int]) -> dict[int, Options]:
    """The options of the duplicates that replace the job which holds their unique key, by position."""
    debounced = {}
    for position, holder in known.items():
        given = news[position].options or _NO_OPTIONS
        if given.debounce_ms is not None or _repairs_parked(state, holder, news[position]):
            debounced[position] = given
    return debounced


def _repairs_parked(state: State, holder: int, new: NewJob) -> bool:
    """Whether a duplicate has other arguments for a job that is parked for its own, and has no steps."""
    job = _waiting(state, holder, new) if holder > 0 and state.rules.parked_jobs_take_new_calls else None
    if job is None or job.parking is None or not job.parking.has_unfit_payload:
        return False
    return job.type == new.type and job.payload != new.payload


def _check_types(state: State, plan: _Plan, replaced: Job | None) -> Refusal | None:
    """Refuse to drop a new job for a job of another type, which does other work."""
    for position, holder in plan.known.items():
        new = plan.requested[position]
        other = state.jobs.get(holder) if holder > 0 else plan.requested[-holder]
        options = new.options or _NO_OPTIONS
        if options.may_meet_other_type or _is_edit_of(other, replaced):
            continue
        if other is not None and _does_other_work(other, new):
            which = f"job {holder}" if holder > 0 else "an earlier job of this request"
            detail = (
                f"a job of another type holds the unique key: {which} is of the type {other.type}, not {new.type}."
                ' Put the type into the key, or set unique_scope to "unfinished" if the key serves as a lock'
            )
            return Refusal("unique_key_taken", detail)
    return None


def _is_edit_of(holder: Job | NewJob | None, ending: Job | None) -> bool:
    """Whether the holder of a key waits for the job that passes this key on, and will then do its work again."""
    if not isinstance(holder, Job) or ending is None:
        return False
    is_behind = holder.status == BLOCKED and holder.order_key and holder.order_key == ending.order_key
    return bool(is_behind) and has_same_key(ending, holder)


def _does_other_work(holder: Job | NewJob, new: NewJob) -> bool:
    """Whether a job neither has the type of `new`, nor continues a workflow that has passed a job of that type."""
    details = holder.details if isinstance(holder, Job) else None
    return holder.type != new.type and (details is None or new.type not in details.earlier_types)


def _check_debounce(
    state: State, news: list[NewJob], known: dict[int, int], debounced: dict[int, Options]
) -> Refusal | None:
    """Refuse to change the dependencies or the order key of a waiting job: it might then wait for itself."""
    for position, options in debounced.items():
        holder = known[position]
        # The holder can be an earlier job of the request.
        job = (news[-holder].options or _NO_OPTIONS) if holder <= 0 else _waiting(state, holder, news[position])
        if job is not None and (options.depends_on is not None or options.order_key not in {"", job.order_key}):
            detail = "a waiting job holds the unique key, and its dependencies and order key cannot change"
            return Refusal("unique_key_taken", detail)
    return None


def _other_types(state: State, plan: _Plan) -> dict[int, str]:
    """By position, the types of the jobs that hold the unique keys of duplicates of another type."""
    types = {}
    for position in plan.known:
        holder = state.jobs.get(plan.ids[position])
        if holder is not None and _does_other_work(holder, plan.requested[position]):
            types[position] = holder.type
    return types


def _debounce(state: State, news: list[NewJob], ids: list[int], debounced: dict[int, Options]) -> list[int]:
    """Give each waiting job the options of the new job with its unique key. Returns the positions of those new jobs."""
    replaced: list[int] = []
    for position, options in debounced.items():
        new, job = news[position], _waiting(state, ids[position], news[position])
        if job is not None:
            [replacing] = _new_jobs(state, [job.id], [new])
            debounce(state, state.writable(job), replacing, options.debounce_ms or 0)
            replaced.append(position)
    return replaced


def _share_jobs(state: State, known: dict[int, int], asker_id: int) -> None:
    """Unlink an unfinished next job from its creator if another producer asks for it: an erasure must keep it."""
    for holder in known.values():
        found = state.jobs.get(holder) if holder > 0 else None
        if found is None or found.details is None:
            continue
        if found.details.creator_id not in {0, asker_id} and found.status not in FINISHED:
            job = state.writable(found)
            details = job.with_details()
            state.book(job, -1)
            state.unlink_creator(holder, details.creator_id)
            details.creator_id = 0
            state.book(job)


def _note_shared_tags(state: State, plan: _Plan) -> None:
    """Note the tags in which a duplicate differs from the unfinished job that does its work, for an erasure."""
    if not state.rules.erasures_have_notes:
        return
    shared = state.erasure_notes.shared_tags
    for position in plan.known:
        options = plan.requested[position].options
        if options is None or not options.tags:
            continue
        job = state.jobs.get(plan.ids[position])
        if job is None or job.status in FINISHED:
            continue
        differing = {name for name, value in job.tags.items() if options.tags.get(name, value) != value}
        differing.update(shared.get(job.id, ()))
        names = [name for name in job.tags if name in differing]
        if names:
            shared[job.id] = tuple(names)


def _pass_on_shared_tags(state: State, creator: Job, added: list[Job]) -> None:
    """Note that next jobs continue the shared work of their creator, if they have its value of a shared tag."""
    shared = state.erasure_notes.shared_tags
    for job in added:
        inherited = {name for name, value in job.tags.items() if value == creator.tags.get(name)}
        names = [name for name in shared[creator.id] if name in inherited]
        if names:
            shared[job.id] = tuple(names)


def _waiting(state: State, holder: int, new: NewJob) -> Job | None:
    """The job `holder` if `new` may debounce it: it waits in the same queue and has no steps. Otherwise None."""
    job = state.jobs.get(holder)
    if job is None or job.queue != new.queue:
        return None
    return job if job.status in WAITING and not job.has_steps else None


def _ids(count: int, known: dict[int, int], new_ids: list[int]) -> list[int]:
    """The ids for the answer: `new_ids` for new jobs, existing ids for those in `known`."""
    ids: list[int] = []
    unused = iter(new_ids)
    for position in range(count):
        other = known.get(position)
        ids.append(next(unused) if other is None else other if other > 0 else ids[-other])
    return ids


def _new_jobs(
    state: State, ids: list[int], news: list[NewJob], origin: Origin | None = None, creator_id: int = 0
) -> list[Job]:
    added: list[Job] = []
    now_ms, index = state.now_ms, state.index
    queue = kind = ""
    priority = max_attempts = lease_ms = 0
    options: Options | None = None
    for job_id, new in zip(ids, news):  # noqa: B905 - `strict` takes as long as creating a job
        if new.type != kind or new.queue != queue:
            of, options = state.queue_of(new.queue), None
            queue, kind = of.name, state.type_names.get(new.type) or state.type_name(new.type)
            priority = of.settings.priorities.get(kind, constants.PRIORITY_DEFAULT)
            if not state.rules.jobs_follow_queue_settings:
                max_attempts, lease_ms = of.settings.max_attempts, of.settings.lease_ms
        if new.options is None:
            # Hot path: with keywords, creating a job takes 1.3 times as long.
            job = Job(job_id, kind, QUEUED, queue, priority, new.payload, now_ms, index, max_attempts, lease_ms)
        elif new.options != options:
            # Hot path: as above.
            job = like = Job(job_id, kind, QUEUED, queue, priority, new.payload, now_ms, index, max_attempts, lease_ms)
            _apply_options(state, job, new.options)
            # Equal dictionaries may differ in their order, which a job keeps.
            options = None if new.options.tags or new.options.attributes else new.options
        else:
            # The calls of one task have the same options. A copy takes a quarter of the time, and shares their parts.
            job = replace(like)
            job.id, job.payload, job.details = job_id, new.payload, like.details and replace(like.details)
        added.append(job)
    if origin is not None or creator_id:
        for job in added:
            details = job.with_details()
            details.origin, details.creator_id = origin, creator_id
    return added


def _spread(state: State, jobs: list[Job]) -> None:
    """Defer the jobs of a large enqueue beyond `constants.INDEX_JOBS_MAX` to later log entries: indexing keys is slow.

    Jobs with the same tags as the one before are indexed together.
    """
    if len(jobs) <= constants.INDEX_JOBS_MAX or not state.rules.large_enqueue_is_spread:
        return
    indexed = 0
    tags: dict[str, str] = {}
    for job in jobs:
        indexed += job.group_keys is not None or job.tags != tags
        tags = job.tags
        if indexed > constants.INDEX_JOBS_MAX and job.status == QUEUED:
            job.status = SCHEDULED
            job.due_ms = job.with_details().run_at_ms = state.now_ms


def _apply_options(state: State, job: Job, options: Options) -> None:
    if options.priority is not None:
        job.priority = options.priority
    job.max_attempts = options.max_attempts or job.max_attempts
    job.lease_ms, job.cost = options.lease_ms or job.lease_ms, options.cost
    run_at_ms = max(state.now_ms + options.delay_ms, options.run_at_ms)
    if run_at_ms > state.now_ms:
        job.status, job.due_ms = SCHEDULED, run_at_ms
    else:
        run_at_ms = 0
    unique, wait_max_ms = options.unique, options.expires_in_ms
    expires_ms = expiry_of(state, job.queue, wait_max_ms, run_at_ms) if wait_max_ms else 0
    if options.group_keys is not None:
        job.group_keys = options.group_keys
    # Hot path: with named conditions, each job takes 12 to 19 more bytecodes.
    if run_at_ms or expires_ms or unique is not None or options.tags or options.backoff is not None:
        job.details = Details(options.tags or None, options.backoff, unique, run_at_ms, expires_ms)
        if state.rules.jobs_store_expiry_duration:
            job.details.expires_in_ms = wait_max_ms
        job.details.is_debounced = options.debounce_ms is not None and state.rules.only_newest_debounced_returns
    _copy_plain_options(state, job, options)


def _copy_plain_options(state: State, job: Job, options: Options) -> None:
    """Copy the options that depend on no other option. Call this after the job has got its other details."""
    if options.order_key:
        job.with_details().order = OrderKey(options.order_key)
    if options.attributes:
        job.with_details().attributes = options.attributes
    if options.on_failure:
        job.with_details().cleanup = Cleanup(
            state.type_name(options.on_failure),
            max_attempts=options.cleanup_max_attempts,
            backoff=options.cleanup_backoff,
        )


def _find_duplicates(state: State, news: list[NewJob], replaced: Job | None, edits: Edits | None) -> dict[int, int]:
    """Find jobs whose unique key is taken.

    Returns {position: id of the job that holds the key}, or minus the position of an earlier job in
    this request with the same key.
    """
    known: dict[int, int] = {}
    first: dict[tuple[str, str], int] = {}
    for position, new in enumerate(news):
        if new.options is None or new.options.unique is None:
            continue
        unique = new.options.unique
        holder = state.uniques.holder(new.queue, unique.key, state.now_ms)
        if edits is not None and position in edits.positions:
            holder = None
        if replaced is not None and holder == replaced.id:
            holder = None
        if holder is not None and not _has_begun(state, holder):
            known[position] = holder
        elif (earlier := first.setdefault((new.queue, unique.key), position)) != position:
            known[position] = -earlier
    return known


def _has_begun(state: State, holder: int) -> bool:
    """Whether the job that holds a unique key of scope `queued` has steps, so that a new job is no duplicate of it.

    The holder may already have read the data whose change caused the new job.
    """
    job = state.jobs.get(holder)
    if job is None or job.details is None or not job.has_steps:
        return False
    unique = job.details.unique
    return unique is not None and unique.scope == "queued"
