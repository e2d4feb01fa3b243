"""The replicated state: all jobs, queues and schedules, with the indexes that find them.

`transitions` changes the status of jobs, `retention` deletes jobs and queues, and `queue_limits`
applies the limits of queues.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.memory.accounts import CHANGE_BYTES, Account, Accounts, Usage
from cqueue.server.core.memory.arenas import IdStock, PurgedJobs
from cqueue.server.core.memory.job_memory import add_changes, book, is_error, unrecorded_lease
from cqueue.server.core.state.change_feed import Feed, FeedEvent
from cqueue.server.core.state.children import Children, Family
from cqueue.server.core.state.deduplication import Deliveries
from cqueue.server.core.state.early_deletions import Cause, EarlyDeletion, note
from cqueue.server.core.state.erasure_notes import ErasureNotes
from cqueue.server.core.state.margin import Margin, Waiter
from cqueue.server.core.state.outages import Grace
from cqueue.server.core.state.output import Output
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.relations import DeadDebounced, Dependencies, OrderKeys, UniqueKeys
from cqueue.server.core.state.schedules import Schedules
from cqueue.server.core.state.statistics import Statistics
from cqueue.server.core.state.unread_answers import UnreadAnswers
from cqueue.server.core.structures import gates
from cqueue.server.core.structures.id_sets import Ids, with_id, without_id
from cqueue.server.core.structures.job_table import ById, Jobs
from cqueue.server.core.structures.limiters import SharedLimits
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.structures.waiting_lines import Waitlists
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL_FIRST
from cqueue.server.core.types.histograms import MINUTE_MS
from cqueue.server.core.types.id_ranges import token_at
from cqueue.server.core.types.jobs import DEAD, FAILURES, SCHEDULED, TRANSIENT, WAITING, Change, ChangeEvent, Job
from cqueue.server.core.types.results import Refusal
from cqueue.server.core.types.rules import Rules, rules_at
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.core.types.tag_hashes import TagHashes

Ready = tuple[str, str | tuple[str | None, tuple[str, str]] | None]
"""What became ready in a queue, so that waiting consumers can be woken.

It is (queue, job type), (queue, (job type, tag)) for each tag of the job, or (queue, None) for any job. With a tag, the
type None stands for any type.
"""

_TYPE_NAMES_MAX: Final = 10_000
_READY_MAX: Final = 1_000


@dataclass(slots=True, eq=False, repr=False)  # CPython 3.11 is slower with 30 attributes or more in a dictionary
class State:
    """The whole replicated state of jobs, queues and schedules, and the bookkeeping of the log entry being applied.

    Attributes:
        index, now_ms: index and log time of the entry being applied, in ms since the Unix epoch.
        rules: the rules by which the entry is applied.
        defaults_index: the index from which entries have the rule `jobs_take_defaults`; 0 until then.
        next_id, next_token: the next job id and lease token.
        live: number of unfinished jobs.
        usage, accounts: the memory of the cluster, and that of each queue and quota.
        max_jobs, max_bytes: limits of the cluster. memory_bytes: see `operations.SetBounds`.
        due: when leases end and SCHEDULED jobs become ready.
        grace: the time that holders get to renew their leases after an outage.
        paused_ms: the moment of the restore that has paused everything, or 0; see `handlers.recovery`.
        has_archiver, archiver_ms: whether the cluster expects an archiver, and when that was last decided.
        expiries: deadlines of waiting jobs. queue_expiries: when a job has waited too long for its first consumer, by
            queue.
        retention: when to check the finished jobs of a queue.
        early_deletions: the DEAD jobs that were deleted because of a limit, by queue.
        refills: when the rate limit of a queue allows the next job.
        key_refills: when to check the rate limit of a limit key, as (queue, key).
        waitlists: the consumers that wait for a permit at a limit.
        families: the unfinished families with children under a quota, by the id of their root, oldest first.
        family_bytes: {pattern of a quota: the bytes that the children of these families have got}.
        margin: the jobs that use the capacity beyond the cluster's limits, or wait for it.
        outputs: the output of the jobs that have any, by id. output_ends: when to delete it.
        switching: names of the queues in which a change of the settings has not reached all jobs or keys yet.
        pushed: settings of the queues with a push target, by name; replaced on every change.
        default_times: {queue: default delay and, up to feature level 4, expiry of its jobs in ms}, if it has any.
        statistics: what happened lately; None until the first entry of feature level 3.
        feed: records changes if enabled; not part of a snapshot.
        unread_answers: for the status; not part of a snapshot.
        id_stock, purged: see `core.memory.arenas`. Purged jobs are freed in the next minute at the latest.
        refused_spawns: {job id: (lease token, reason)} of the last jobs whose new jobs did not fit.
        next_jobs: {id of a creator, which may be deleted: the ids of its stored next jobs}.
        erasing: the ids of the jobs that an erasure has yet to delete, in order.
        erasing_tags: for each item of `erasing`, the tags by which its erasure has selected jobs.
        erased_ids: the ids of the last jobs that were erased, oldest first.
        erased_index, erased_ms: the index and the time of the last entry that worked on an erasure; 0: there was none.

    These attributes describe only the entry being applied:
        entry_token: the first lease token that it can give.
        shown: ids of jobs contained in one of its results, besides those that it handed out.
        ready_now: what it made ready.
        finished_now: ids of jobs that finished, were purged unfinished, or became dead letters.
        written_now: ids of jobs whose output has changed.
        surplus_now: {queue: how many jobs it has finished beyond `retention_jobs`}.
        gone_now: jobs that it finished and deleted, so that waiting clients still see their result.
        ran_now: {job id: how long its handler ran in ms}, for the jobs that it concluded with such a time.
        looked_now, notified_now: number of dependents that it examined, and that it notified of the end of a parent.
        set_aside_now: number of jobs that its dequeues have expired or put off, and of waitlists they have joined.
        called_now: number of waiters that it has called at their limits.
    """

    index: int = 0
    now_ms: int = 0
    rules: Rules = field(default=rules_at(LEVEL_FIRST))
    defaults_index: int = 0
    next_id: int = 1
    next_token: int = 1
    live: int = 0
    usage: Usage = field(default_factory=Usage)
    accounts: Accounts = field(init=False)
    max_jobs: int = constants.JOBS_MAX_DEFAULT
    max_bytes: int = constants.BYTES_MAX_DEFAULT
    memory_bytes: int = 0
    jobs: Jobs = field(default_factory=Jobs)
    queues: dict[str, Queue] = field(default_factory=dict)
    schedules: Schedules = field(default_factory=Schedules)
    uniques: UniqueKeys = field(init=False)
    dependencies: Dependencies = field(default_factory=Dependencies)
    children: Children = field(default_factory=Children)
    dead_debounced: DeadDebounced = field(default_factory=DeadDebounced)
    order_keys: OrderKeys = field(init=False)
    shared_limits: SharedLimits = field(default_factory=SharedLimits)
    waitlists: Waitlists = field(default_factory=Waitlists)
    families: dict[int, Family] = field(default_factory=dict)
    family_bytes: Counter[str] = field(default_factory=Counter)
    margin: Margin = field(default_factory=Margin)
    deliveries: Deliveries = field(default_factory=Deliveries)
    type_names: dict[str, str] = field(default_factory=dict)
    due: TimerWheel[int] = field(default_factory=TimerWheel)
    grace: Grace = field(default_factory=Grace)
    paused_ms: int = 0
    has_archiver: bool = False
    archiver_ms: int = 0
    expiries: TimerWheel[int] = field(default_factory=TimerWheel)
    queue_expiries: TimerWheel[str] = field(default_factory=TimerWheel)
    retention: TimerWheel[str] = field(default_factory=TimerWheel)
    early_deletions: dict[str, EarlyDeletion] = field(default_factory=dict)
    refills: TimerWheel[str] = field(default_factory=TimerWheel)
    key_refills: TimerWheel[tuple[str, str]] = field(default_factory=TimerWheel)
    outputs: dict[int, Output] = field(default_factory=dict)
    output_ends: TimerWheel[int] = field(default_factory=TimerWheel)
    switching: set[str] = field(default_factory=set)
    pushed: dict[str, QueueSettings] = field(default_factory=dict)
    default_times: dict[str, tuple[int, int]] = field(default_factory=dict)
    statistics: Statistics | None = None
    feed: Feed | None = None
    unread_answers: UnreadAnswers = field(default_factory=UnreadAnswers)
    id_stock: IdStock = field(default_factory=IdStock)
    purged: PurgedJobs = field(default_factory=PurgedJobs)
    refused_spawns: dict[int, tuple[int, str]] = field(default_factory=dict)
    next_jobs: ById[Ids] = field(default_factory=ById)
    erasing: deque[int] = field(default_factory=deque)
    erasing_tags: deque[TagHashes] = field(default_factory=deque)
    erasure_notes: ErasureNotes = field(default_factory=ErasureNotes)
    erased_ids: dict[int, None] = field(default_factory=dict)
    erased_index: int = 0
    erased_ms: int = 0
    entry_token: int = 1
    shown: set[int] = field(default_factory=set)
    ready_now: set[Ready] = field(default_factory=set)
    finished_now: list[int] = field(default_factory=list)
    written_now: list[int] = field(default_factory=list)
    surplus_now: dict[str, int] = field(default_factory=dict)
    gone_now: dict[int, Job] = field(default_factory=dict)
    ran_now: dict[int, int] = field(default_factory=dict)
    looked_now: int = 0
    notified_now: int = 0
    set_aside_now: int = 0
    called_now: int = 0

    def __post_init__(self) -> None:
        self.accounts = Accounts(self.usage, self.queues)
        self.uniques, self.order_keys = UniqueKeys(self.accounts), OrderKeys(self.accounts)

    def begin(self, index: int, stamp_ms: int) -> None:
        """Begin a new entry, stamped with the leader's time."""
        self.index = index
        # A new leader's clock may be behind the old one's, but log time never goes backwards.
        if stamp_ms > self.now_ms:
            minutes = stamp_ms // MINUTE_MS - self.now_ms // MINUTE_MS
            self.now_ms = stamp_ms
            if minutes:
                self._advance_minutes(minutes)
        self.entry_token = self.next_token = token_at(self.next_token, self.now_ms)
        self.looked_now = self.notified_now = self.set_aside_now = self.called_now = 0
        if self.shown:
            self.shown = set()
        if self.ready_now:
            self.ready_now = set()
        if self.finished_now:
            self.finished_now = []
        if self.written_now:
            self.written_now = []
        if self.gone_now:
            self.gone_now = {}
        if self.ran_now:
            self.ran_now = {}

    def _advance_minutes(self, minutes: int) -> None:
        minute = self.now_ms // MINUTE_MS
        self.purged.free()
        self.unread_answers.forget_old(self.now_ms)
        if self.statistics is not None:
            self.statistics.begin_minute(minute, self.work_queues(), self.now_ms)
        elif self.rules.keeps_statistics:
            self.statistics = Statistics(minute)
        for queue in self.queues.values():
            queue.advance_minutes(minutes)

    def missing(self, job_id: int) -> Refusal:
        """The refusal for a job id that is not stored: deleted (`gone`) or never given (`not_found`)."""
        if 0 < job_id < self.next_id:
            return Refusal("gone", f"job {job_id} is no longer kept")
        return Refusal("not_found", f"there is no job {job_id}")

    def writable(self, job: Job) -> Job:
        """Return the job to modify: a stored copy if an earlier result of this log entry refers to the original."""
        if job.lease_token < self.entry_token and job.id not in self.shown:
            return job
        job = replace(job, details=job.details and replace(job.details))
        self.jobs.put(job)
        return job

    def lineage(self, job: Job) -> list[Job]:
        """A job, its parent if the job is a child, the parent of that parent, and so on, as far as they are stored."""
        lineage = [job]
        while lineage[-1].origin is not None and (parent := self.jobs.get(lineage[-1].origin.parent_id)) is not None:
            lineage.append(parent)
        return lineage

    def link_creator(self, job_id: int, creator_id: int) -> None:
        """Add a job to `next_jobs`, if it has a creator."""
        if creator_id:
            self.next_jobs.put(creator_id, with_id(self.next_jobs.get(creator_id), job_id))

    def unlink_creator(self, job_id: int, creator_id: int) -> None:
        """Remove a job that has a creator from `next_jobs`."""
        if (left := without_id(self.next_jobs[creator_id], job_id)) is not None:
            self.next_jobs.put(creator_id, left)
        else:
            self.next_jobs.remove(creator_id)

    def forget_errors(self, job_ids: set[int] | None) -> None:
        """Remove the errors of these jobs from the feed and the groups of failures; with None, of all deleted jobs."""
        is_meant = (lambda job_id: self.jobs.get(job_id) is None) if job_ids is None else job_ids.__contains__
        if self.statistics is not None:
            self.statistics.failures.forget_errors(is_meant)
        if self.feed is not None:
            self.feed.forget_errors(list(filter(is_meant, self.feed.errors)) if job_ids is None else job_ids)

    def note_early_deletion(self, jobs: list[Job], cause: Cause) -> None:
        """Record for the status that a limit deletes these jobs, as far as they are DEAD."""
        for job in jobs:
            if job.status == DEAD and self.rules.successes_keep_share:
                note(self.early_deletions, job.queue, cause, self.now_ms)

    def work_queues(self) -> dict[str, Queue]:
        """The queues whose waiting jobs are a backlog: all but the transient queues."""
        if not self.rules.transient_jobs_are_no_work:
            return dict(self.queues)
        return {name: queue for name, queue in self.queues.items() if not name.endswith(TRANSIENT)}

    def is_paused(self, queue: Queue) -> bool:
        """Whether a queue delivers nothing, because of its own pause or the pause after a restore."""
        return queue.settings.paused or self.paused_ms > 0

    def queue_of(self, name: str) -> Queue:
        """The queue `name`, created if necessary."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = Queue(name, self.jobs, self.accounts.of(name))
        return queue

    def new_queue(self, name: str) -> Queue:
        """Create a queue without storing it."""
        return Queue(name, self.jobs, Account())

    def type_name(self, kind: str) -> str:
        """Intern a job type, so that all jobs of a type normally share one string."""
        if len(self.type_names) == _TYPE_NAMES_MAX:
            self.type_names = {}
        return self.type_names.setdefault(kind, kind)

    def account_of(self, job: Job) -> Account:
        """The account to which the memory of a stored job is booked."""
        return self.queues[job.queue].account

    def book(self, job: Job, sign: int = 1, size: int = 0) -> None:
        """Book a job's options, keys and history, and `size` bytes of its size, to its queue; with -1, remove them."""
        book(self.queues[job.queue].account, (job,), sign, size)

    @property
    def bytes(self) -> int:
        """The sum of `size` over all jobs."""
        return self.usage.size

    @property
    def deletable_bytes(self) -> int:
        """The memory of the jobs in the retention lists."""
        return sum(self.usage.finished_bytes)

    @property
    def taken_bytes(self) -> int:
        """Memory taken by the jobs, as compared with `max_bytes`."""
        rules, usage = self.rules, self.usage
        if rules.memory_counts_histories:
            return usage.size + usage.bytes + usage.later_bytes + usage.histories * CHANGE_BYTES
        later_bytes = rules.memory_counts_labels_and_logs * usage.later_bytes
        return usage.size + rules.memory_counts_options * usage.bytes + later_bytes

    @property
    def due_max(self) -> int:
        """The most due items of each kind, and the most dependents of ended jobs, that one log entry processes."""
        most = constants.SWEEP_JOBS_MAX
        return min(constants.DUE_JOBS_MAX, most) if self.rules.due_work_is_smaller else most

    @property
    def interrupts_dequeues(self) -> bool:
        """Whether this log entry has set aside so many jobs that a dequeue leaves a queue after one more such job."""
        return self.set_aside_now >= self.due_max and self.rules.dequeues_set_aside_few

    @property
    def is_behind(self) -> bool:
        """Whether earlier log entries left work for the next entry: dependents, children or ready jobs to update.

        An entry that worked on an erasure always needs a next one: a log keeps its newest entry, which may have data.
        """
        if 0 < self.erased_index == self.index:
            return True
        return bool(self.dependencies.ended or self.switching or self.children.sweeps)

    @property
    def timers(self) -> tuple[TimerWheel[Any], ...]:
        """All timer wheels."""
        others = (
            self.uniques.windows,
            self.schedules.due,
            self.shared_limits.refills,
            self.output_ends,
            self.waitlists.due,
        )
        return self.due, self.expiries, self.queue_expiries, self.retention, self.refills, self.key_refills, *others

    def emit(self, event: FeedEvent, jobs: list[Job]) -> None:
        """Add a change of these jobs to the change feed."""
        if self.feed is not None:
            self.feed.record(self.index, self.now_ms, event, jobs)

    def record(self, job: Job, event: ChangeEvent, error: str | None = None, *, was_leased: bool = False) -> None:
        """Add a change to the history of the job, and to the change feed. was_leased: add the lease before it, too."""
        # Hot path: with keywords, creating a change takes 1.3 times as long.
        change = Change(event, job.status, self.now_ms, self.index, job.attempt, job.lease_token, job.consumer, error)
        changes = (*unrecorded_lease(job), change) if was_leased else (change,)
        add_changes(job, changes, self.queues[job.queue].account, self.rules)
        if self.feed is not None:
            self.feed.record(self.index, self.now_ms, event, [job], error)
        if event in FAILURES:
            self.jobs.mark(job.id, self.index)
        else:
            self.mark_if_failed(job)

    def mark_if_failed(self, job: Job) -> None:
        """Let the status read a changed job again, if the job has failed, or a failed dependency may block it."""
        if (details := job.details) is not None:
            may_block = details.parents is not None and details.parents.on_failure == "block"
            has_errors = details.changes and any(map(is_error, reversed(details.changes)))
            if may_block or has_errors or details.has_step_errors:
                self.jobs.mark(job.id, self.index)

    def why_spawn_waits(self, job: Job) -> str:
        """Why the new jobs of a waiting job were refused during its last lease; "" if they were not."""
        lease_token, reason = self.refused_spawns.get(job.id, (0, ""))
        return reason if job.status in WAITING and job.lease_token == lease_token else ""

    def add_waiter(self, job: Job, waiter: Waiter) -> None:
        """Record that a job waits for capacity in the cluster."""
        self.margin.waiters[job.id] = waiter
        self.queues[job.queue].gates.count_waiter(waiter.type, waiter.weight, waiter.steps_ppm)
        if job.status == SCHEDULED:
            self.margin.asleep.add((waiter.rank, job.id))

    def drop_waiter(self, job: Job) -> None:
        """Record that a job no longer waits for capacity, if it did."""
        if job.id in self.margin.waiters:
            self.margin.note_awake(job.id)
            waiter, queue = self.margin.waiters.pop(job.id), self.queues[job.queue]
            queue.gates.count_waiter(waiter.type, -waiter.weight, -waiter.steps_ppm)
            self.ready_now.add((queue.name, None))

    def count_begun(self, queue: Queue, job: Job, sign: int) -> None:
        """Count a job that becomes ready (`sign` 1) or leaves (-1), if the job opens the gate of its type.

        A job at the back of the queue does not: the whole backlog would pass the gate before it.
        """
        is_behind = not job.lease_token or self.jobs.place_of(job) > job.id
        if not is_behind or job.origin is not None or job.id in self.margin.loans:
            gates.count(queue.gates.begun, job.type, sign)

    def mark_ready(self, job: Job) -> None:
        """Record in `ready_now` that a job became ready. Beyond 1,000 records, record only the job's queue."""
        if len(self.ready_now) > _READY_MAX:
            self.ready_now.add((job.queue, None))
            return
        self.ready_now.add((job.queue, job.type))
        for tag in job.tags.items():
            self.ready_now.add((job.queue, (job.type, tag)))

    def mark_open(self, queue: Queue) -> None:
        """Record in `ready_now` that a limit or pause of `queue` may have lifted, to wake waiting consumers."""
        self.waitlists.touch((queue.name, ""))
        if len(queue.ready):
            self.ready_now.add((queue.name, None))

    def settings_changed(self, queue: Queue) -> None:
        """Update `waitlists`, `pushed` and `default_times` after `queue` has changed or was deleted."""
        self.waitlists.changed.update([limit for limit in self.waitlists.by_limit if limit[0] == queue.name])
        times = (queue.settings.delay_ms, 0 if self.rules.jobs_follow_queue_settings else queue.settings.expires_in_ms)
        self.default_times.pop(queue.name, None)
        if any(times) and queue.name in self.queues:
            self.default_times[queue.name] = times
        has_target = queue.name in self.queues and bool(queue.settings.push_url)
        if has_target or queue.name in self.pushed:
            others = {name: settings for name, settings in self.pushed.items() if name != queue.name}
            self.pushed = {**others, queue.name: queue.settings} if has_target else others
