"""The engine of a worker process: leases jobs, has their handlers run, enforces limits, and reports the outcomes.

Each worker process has these parts. A worker with several processes has a parent, too: see `process_pool`.

    engine          an event loop in a thread of its own. It runs no handler, so a blocking handler cannot stall it
    reporters       tasks of the engine's loop, one for each cluster. They send progress, steps and outcomes in batches
    executors       a pool of threads for `def` handlers, and a thread with a second event loop for `async def` handlers
    lease keeper    a child process that extends the leases, even while a handler holds the GIL. It reads the held jobs
                    from shared memory, and reports them if the worker dies. Without it, the engine extends the leases

One job goes this way:

1. `_take` leases as many jobs as there is *room* for: `concurrency` jobs to run, and `prefetch` more to wait.
2. `_put` makes an `Attempt` of the job, writes it to a *slot* of the shared memory, and passes it to an executor.
3. The executor calls `begin`, runs the handler, and passes the outcome to `ended`, which frees the job's room.
4. Meanwhile `_watch` asks the handler to stop if its time limit has passed, its job was cancelled, or its lease is
   lost. After a lost lease no outcome is reported. Only the queue knows whether a lease is valid; the local clock only
   tells when the lease must have expired. `_watch` also releases prefetched jobs that wait too long.
5. A reporter sends the outcome. A request that concludes jobs also leases the next jobs, if there is room.
6. `settled` gets the queue's response, and frees the slot. From step 2 until now, the job was *held*.

The engine goes through these states, in this order. It can go to stopping from any of them.

    starting    waits until the program's lifespan is open, and with short leases until the lease keeper is ready
    running     takes jobs, and runs them
    retiring    after `max_jobs`, `max_memory_mib` or a hanging handler: takes no jobs, and waits until none is held.
                A new process replaces this one: at once if a handler hangs, and otherwise afterwards
    stopping    after `stop`, a fatal error, retiring, or empty queues with `until_empty`: releases the jobs that have
                not started, waits `grace_s`, asks the handlers to stop, waits `cleanup_s`, and releases all other jobs
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import asdict

from cqueue import logs
from cqueue.client.async_client import pages
from cqueue.client.models import Change, Job, Left, Outcome
from cqueue.client.options import DequeueOptions
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable
from cqueue.system.processes import resident_bytes
from cqueue.worker.children import Child, Gatherer, Gathering
from cqueue.worker.context import Attempt, Attempts, Plan, Reason
from cqueue.worker.executors import LoopExecutor, ThreadExecutor
from cqueue.worker.keeper_process import KeeperProcess
from cqueue.worker.lease_keeper import JOBS_MAX, STOPPING, KeeperNotice, by_cluster
from cqueue.worker.lifespans import HeldLifespan
from cqueue.worker.outcomes import (
    CONCLUDED,
    RELEASED,
    UNBEGUN,
    AttemptOutcome,
    Cancelled,
    ParentsGone,
    code_of,
    is_decided,
)
from cqueue.worker.reporter import PAUSE_S, Reporters
from cqueue.worker.steps import NewStep
from cqueue.worker.time_limits import TimeLimits
from cqueue.worker.watched_client import WatchedClient

log = logs.of(__name__)

WAIT_S: Final = 20.0
"""How long a node may hold a dequeue that finds no job."""
HELD_BACK_S: Final = 1.0
"""With `until_empty`: how long a dequeue waits while a limit holds back jobs, before the jobs are counted again."""
LAST_ANSWER_S: Final = 0.3
"""When stopping: how long to wait for a pending dequeue. Jobs that arrive later wait for their lease to expire."""
LAST_WORD_S: Final = 1.5
"""When stopping: how long to wait for the release of jobs whose handlers did not end. Also limits reading a history."""
WATCH_S: Final = 0.1
"""The pause between two checks of the time limits and of the lease keeper's messages."""
STRANDED_S: Final = 1.0
"""A prefetched job that waits this long returns to the queue, unless `prefetch` was set explicitly."""
STALLED_S: Final = 5.0
"""After prefetched jobs were released for waiting too long, no jobs are taken for this long, unless a handler ends."""

WINDOW_S: Final = 0.05
"""The shortest period over which the rate of finished jobs is measured, to decide how many jobs to prefetch."""
AHEAD_S: Final = 0.25
"""Prefetch as many jobs as finish in this time."""
AHEAD_JOBS_MAX: Final = 1_000
_REPORTED: Final = frozenset(("conclude", "retry", "retry_now", "give_up", "release", "release_later"))
"""The events in a job's history that show that the consumer has ended its lease itself, by reporting an outcome."""


class Engine:
    """Leases jobs and runs their handlers in one worker process, with the settings in `plan`. It can run only once."""

    def __init__(self, plan: Plan, client: WatchedClient, keeper: KeeperProcess) -> None:
        self._plan, self._client, self._keeper = plan, client, keeper
        self._memory = keeper.held
        self._held = Attempts(keeper.held, self)
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._reporters = Reporters(client, plan.options, self)
        self._coroutines = LoopExecutor(plan, self)
        self._functions = ThreadExecutor(plan, self, self._coroutines.wait_for)
        self._rooms: dict[Attempt, None] = {}
        """The attempts that count against `concurrency` plus `prefetch`, until their handlers end or are given up."""
        self._limits = TimeLimits(self, plan.cleanup_s)
        self._prefetch = Prefetch(self._loop.time())
        self.blocking: Attempt | None = None
        """The attempt whose handler blocks the event loop of the `async def` handlers; None if no handler does."""
        self._stalled_until_s = 0.0
        self._reported: deque[tuple[Attempt, AttemptOutcome]] = deque()
        self._is_scheduled = self._is_taking = False
        self._unreported_max = JOBS_MAX + plan.batched_jobs_max
        """The engine takes no jobs while more than this many held jobs wait for their report or their batch."""
        self._jobs_allowed = math.inf if plan.max_jobs is None else plan.max_jobs
        """How many more jobs this process may take."""
        self._retiring = asyncio.Event()
        self._is_replaced = False
        self.is_worn_out = False
        """Whether `run` has returned because of `max_jobs` or `max_memory_mib`, so that a new process has to follow."""
        self._warnings: set[asyncio.Task[None]] = set()
        self._has_jobs = asyncio.Event()
        self._stop_asked = asyncio.Event()
        self._left: dict[str, int] = {}
        """With `until_empty`: the numbers of the unfinished jobs that the worker has left in its queues."""

    @property
    def has_left_handlers(self) -> bool:
        """Whether handlers are still running after `run` has returned."""
        return len(self._rooms) > 0 or len(self._limits) > 0

    def stop(self) -> None:
        """Stop gracefully."""
        self._memory.flags[0] = STOPPING
        self._stop_asked.set()
        self._changed.set()

    async def run(self) -> None:
        """Process jobs until `stop` is called.

        Raises:
            Refused: a node permanently refuses to give jobs to this worker.
            RuntimeError: too many handlers hang.
        """
        plan = self._plan
        lifespan = HeldLifespan(plan.lifespan, self._coroutines)
        steps = (self._take(lifespan), self._reporters.run(), self._watch(), self._retire(), self._stop_asked.wait())
        tasks: list[asyncio.Task[Any]] = [asyncio.create_task(step) for step in steps]
        others = []
        if not plan.until_empty:
            others.append(asyncio.create_task(self._client.warn_of_mistyped(plan.options["queues"])))
        try:
            await asyncio.wait([*tasks, lifespan.ended], return_when=asyncio.FIRST_COMPLETED)
            await self._stop(tasks[0])
            await lifespan.close(plan.cleanup_s)
        finally:
            self._functions.close()
            self._coroutines.close()
            for task in tasks + others:
                task.cancel()
            await asyncio.wait([*tasks, *self._warnings])
        ended = asyncio.wrap_future(self._coroutines.ended)
        await asyncio.wait([ended], timeout=0 if self.has_left_handlers else plan.cleanup_s)
        (log.announce if self._left else log.info)("worker_stopped", jobs_left=len(self._held), **self._left)
        for future in (*tasks, lifespan.ended):
            if future.done() and not future.cancelled():
                future.result()

    # -- taking jobs -------------------------------------------------------------------------------

    async def _take(self, lifespan: HeldLifespan) -> None:
        plan = self._plan
        await lifespan.opened.wait()
        await self._keeper.ready()
        # Do not wait for jobs in the first request, so that it quickly shows whether a node responds.
        wait_s = 0.0
        while not self._stop_asked.is_set():
            self._changed.clear()
            room = self.begin_taking()
            if not room:
                await self._changed.wait()
                continue
            options: DequeueOptions = {**plan.options, "wait": wait_s}
            try:
                jobs = await self._client.dequeue_many(room, **options)
            except (Refused, Unavailable, OutcomeUnknown, msgspec.MsgspecError) as error:
                if is_decided(error):
                    raise
                log.warning("taking_failed", code=code_of(error))
                await asyncio.sleep(PAUSE_S)
                continue
            finally:
                self._is_taking = False
            wait_s = 0.0 if plan.until_empty else WAIT_S
            if jobs:
                self._put(jobs)
            elif plan.until_empty:
                self._coroutines.hurry_batches()
                left = await self._count_left()
                if left is None or left.ready:
                    wait_s = HELD_BACK_S
                elif self._held or self._changed.is_set():  # A job that was settled meanwhile may be ready again.
                    await self._changed.wait()
                else:
                    self._left = {name: jobs for name, jobs in asdict(left).items() if jobs}
                    return

    async def _count_left(self) -> Left | None:
        """Count the unfinished jobs in the queues of this worker. Returns None if the request fails for now."""
        try:
            return await self._client.count_left(**self._plan.options)
        except Refused:  # Nodes before version 0.6 lack the route, and a proxy may not pass it on.
            return Left(0, 0, 0, 0, 0)
        except (CqueueError, msgspec.MsgspecError) as error:
            log.warning("taking_failed", code=code_of(error))
            return None

    def begin_taking(self) -> int:
        """Reserve the only dequeue in flight, and return how many jobs it may ask for; 0 means not to dequeue."""
        count = 0 if self._is_taking else self._room()
        self._is_taking = self._is_taking or count > 0
        return count

    def end_taking(self, jobs: Sequence[Job]) -> None:
        """Accept the jobs that a dequeue has returned, and allow the next dequeue."""
        self._is_taking = False
        if jobs:
            self._put(jobs)
        self._changed.set()

    def _room(self) -> int:
        plan, now_s = self._plan, self._loop.time()
        # Handlers that have just ended still count, so that their report takes the next jobs.
        running = len(self._rooms) + len(self._reported)
        unreported = len(self._held) - running
        if self._is_ending or unreported > self._unreported_max or now_s < self._stalled_until_s:
            return 0
        ahead = self._prefetch.ahead(now_s) if plan.prefetch is None else plan.prefetch
        free_slots = self._memory.slots - len(self._held)
        return max(0, int(min(plan.concurrency + ahead - running, JOBS_MAX, free_slots, self._jobs_allowed)))

    @property
    def _is_ending(self) -> bool:
        return self._stop_asked.is_set() or self._retiring.is_set()

    def _put(self, jobs: Sequence[Job]) -> None:
        now_s, entries, add = self._loop.time(), self._plan.entries, self._held.add
        self._memory.clock[0] = now_s
        self._has_jobs.set()
        functions: list[Attempt] = []
        coroutines: list[Attempt] = []
        for job in jobs:
            entry = entries.get(job.type) or entries[None]
            attempt = add(job, entry, now_s)
            (coroutines if entry.is_async else functions).append(attempt)
            self._rooms[attempt] = None
        # Before handlers run: one that holds the GIL could prevent the lease keeper from starting.
        self._keeper.ensure()
        if self._is_ending:
            self._release([*functions, *coroutines])
            return
        if self._plan.until_empty:
            self._coroutines.hurry_batches(is_hurried=False)
        if functions:
            self._functions.put(functions)
        if coroutines:
            self._coroutines.put(coroutines)
        self._jobs_allowed -= len(jobs)
        if self._jobs_allowed <= 0:
            log.info("worker_process_retires", why="max_jobs")
            self._retiring.set()

    # -- callbacks of the executors, in their threads ------------------------------------------------

    def begin(self, attempt: Attempt) -> bool:
        """Record that a handler is about to start, and start its time limit. Returns False if it must not run."""
        if attempt.context.reason is not None or self.has_expired(attempt):
            return False
        limit_s, now_s = attempt.entry.timeout_s, 0.0
        if limit_s is not None:
            now_s = self._loop.time()
            self._limits.begin(attempt, now_s + limit_s)
            now_s += self._plan.cleanup_s if attempt.job.order_key else 0.0  # for the lease keeper
        return self._held.begin(attempt, now_s)

    def has_expired(self, attempt: Attempt) -> bool:
        """Whether a job has passed its `expires_at` while it waited in this worker.

        Only durations are compared, because the clock of this machine may differ from that of the queue.
        """
        expires_at, lease_expires_at = attempt.job.expires_at, attempt.job.lease_expires_at
        if expires_at is None or lease_expires_at is None:
            return False
        left_s = (expires_at - lease_expires_at).total_seconds() + self._plan.lease_seconds
        return self._loop.time() >= attempt.taken_s + left_s

    def ended(self, attempt: Attempt, ending: AttemptOutcome) -> bool:
        """Pass a handler's outcome to the engine's thread. Returns whether the executor may start another job."""
        has_room = self._free_room(attempt)
        if ending is CONCLUDED:
            # Do not change the state: if the lease was lost, the slot may belong to another job by now.
            self._memory.done[attempt.slot] = attempt.job.lease_token or 0
        self._reported.append((attempt, ending))
        # Schedule one call for all attempts that end before the loop runs it. `_take_reports` clears the flag first.
        if not self._is_scheduled:
            self._is_scheduled = True
            self._call(self._take_reports)
        return has_room

    def mark_collected(self, attempt: Attempt, *, is_collected: bool) -> None:
        """Record for the lease keeper that a job waits for its batch to begin, or with False, that it runs."""
        self._held.mark_collected(attempt, is_collected=is_collected)

    def give_up_room(self, attempt: Attempt) -> bool:
        """Stop counting a job that waits for its batch against `concurrency`. Returns whether it still counted."""
        has_room = self._free_room(attempt)
        self._call(self._note_free_room)
        return has_room

    def _note_free_room(self) -> None:
        self._prefetch.ended(1)
        self._changed.set()

    def _free_room(self, attempt: Attempt) -> bool:
        return self._rooms.pop(attempt, self) is None  # atomic, so that only one caller succeeds

    def send_within(self, seconds: float, slot: int, job: Job | None) -> None:
        """Have the progress and log lines of a job sent after `seconds`, if this worker still holds the job."""
        attempt = self._held.find(slot, job)
        if attempt is not None:
            self._call(self._loop.call_later, seconds, lambda: self._reporters.of(attempt).progressed(attempt))

    def store_step(self, slot: int, job: Job | None, step: NewStep) -> Future[bool]:
        """Send the result or error of a step to the queue, from any thread. The future is done once it is stored."""
        if self._loop.is_closed():
            left: Future[bool] = Future()
            left.cancel()
            return left
        return asyncio.run_coroutine_threadsafe(self._store(self._held.find(slot, job), step), self._loop)

    async def _store(self, attempt: Attempt | None, step: NewStep) -> bool:
        if attempt is None:
            raise Cancelled("lease_lost")
        return await self._reporters.of(attempt).store(attempt, step)

    def gather_children(self, slot: int, job: Job | None, wanted: Gathering) -> Future[list[Child] | None]:
        """Add a job's missing child jobs, from any thread. The future has all children, or None until they end."""
        attempt = self._held.find(slot, job)
        if attempt is None or self._loop.is_closed():
            raise Cancelled("lease_lost")
        gatherer = Gatherer(self._client, attempt, lambda: attempt in self._held and not attempt.is_reported)
        return asyncio.run_coroutine_threadsafe(gatherer.gather(wanted), self._loop)

    def read_parents(self, job: Job | None) -> Future[list[Job]]:
        """Start reading the jobs that this job depends on, with their results. May be called from any thread."""
        return asyncio.run_coroutine_threadsafe(self._parents_of(job), self._loop)

    async def _parents_of(self, job: Job | None) -> list[Job]:
        if job is None or not job.depends_on:
            return []
        read = pages(lambda cursor: self._client.parents(job, cursor=cursor))
        parents = [parent async for page in read for parent in page.jobs]
        if len(parents) < len(job.depends_on):
            raise ParentsGone(sorted({*job.depends_on} - {parent.id for parent in parents}), parents)
        return parents

    def _call(self, what: Callable[..., Any], *arguments: Any) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(what, *arguments)

    # -- ending attempts ---------------------------------------------------------------------------

    def _take_reports(self) -> None:
        self._is_scheduled = False
        count = 0
        while self._reported:
            attempt, ending = self._reported.popleft()
            count += attempt.entry.batching is None  # the job of a batch has counted when it gave up its room
            if attempt.entry.timeout_s is not None:
                self._limits.end(attempt)
            self.end(attempt, ending)
        self._prefetch.ended(count)
        self._stalled_until_s = 0.0
        self._changed.set()
        limit_mib = self._plan.max_memory_mib
        if limit_mib is not None and not self._is_ending and (used_mib := resident_bytes() >> 20) >= limit_mib:
            log.info("worker_process_retires", why="max_memory_mib", memory_mib=used_mib)
            self._retiring.set()
            self._release_waiting()

    def end(self, attempt: Attempt, ending: AttemptOutcome) -> None:
        """Set an attempt's outcome and have it reported, unless the attempt has an outcome or has lost its lease."""
        if attempt.ending is None and attempt in self._held:
            attempt.ending = ending
            self._reporters.of(attempt).ended(attempt)

    def interrupt(self, attempt: Attempt, reason: Reason) -> None:
        """Ask a handler to stop. Only the first call cancels an `async def` handler, so that it can clean up."""
        if attempt.context.stop(reason):
            self._coroutines.interrupt(attempt)  # a function has to check its context

    def write_off(self, attempt: Attempt) -> None:
        """Stop counting a handler that does not end against `concurrency`, if another job can run beside it."""
        is_async = attempt.entry.is_async
        can_run = attempt is not self.blocking if is_async else self._plan.in_main_thread is None
        if can_run and self._free_room(attempt):
            (self._coroutines if is_async else self._functions).add_room()
            self._changed.set()

    def coroutines(self) -> list[Attempt]:
        """The running attempts whose handlers are tasks in the shared event loop of the `async def` handlers."""
        return self._coroutines.running()

    def settled(self, attempt: Attempt, outcome: Outcome) -> None:
        """Stop holding a job, because the queue has responded to the report of its outcome, and log the response."""
        self._forget(attempt)
        job, ending = attempt.job, attempt.ending
        is_refused = outcome.code is not None and (ending is None or ending.verb != "release")

        def write() -> None:
            log.log(
                logging.WARNING if is_refused else logging.DEBUG,
                "job_settled",
                id=job.id,
                type=job.type,
                attempt=job.attempt,
                lease_token=job.lease_token,
                verb=ending and ending.verb,
                outcome=outcome.status or outcome.code,
            )

        if is_refused:
            self._warn_unless_reported(attempt, write)
        else:
            write()

    def _warn_unless_reported(self, attempt: Attempt, warn: Callable[[], None]) -> None:
        """Call `warn` about a lease that is over, unless the job's history shows that the handler ended the lease.

        Only a handler with the attribute `may_report`, such as a command, can report an outcome itself.
        """

        async def check(job: Job) -> None:
            changes: Sequence[Change] = ()
            with suppress(CqueueError, msgspec.MsgspecError, TimeoutError):
                async with asyncio.timeout(LAST_WORD_S):
                    changes = (await self._client.history(job)).changes
            if not any(change.lease_token == job.lease_token and change.event in _REPORTED for change in changes):
                warn()

        if getattr(attempt.entry.handler, "may_report", False):
            task = self._loop.create_task(check(attempt.job))
            self._warnings.add(task)
            task.add_done_callback(self._warnings.discard)
        else:
            warn()

    def _forget(self, attempt: Attempt) -> None:
        self._held.forget(attempt)
        self._changed.set()

    # -- watching limits and leases ----------------------------------------------------------------

    async def _watch(self) -> None:
        lease_s = float(self._plan.lease_seconds)
        next_s = 0.0
        extending: asyncio.Future[Any] = asyncio.gather()
        while True:
            if not self._held and not self._limits:
                self._has_jobs.clear()
                await self._has_jobs.wait()
            await asyncio.sleep(WATCH_S)
            now_s = self._loop.time()
            self._memory.clock[0] = now_s
            for attempt, answer in self._held.answers():
                self._on_keeper_message(attempt, answer)
            if self._reported:  # an exception that a program raises in a handler's thread can interrupt `ended`
                self._take_reports()
            self.blocking = self._coroutines.blocking()
            self._limits.enforce(now_s, self.blocking)
            self._return_stranded(now_s)
            if now_s >= next_s:
                next_s = now_s + lease_s / 6
                for attempt in self._held.not_extended_since(now_s - lease_s):
                    if attempt.ending is None:
                        self._lose(attempt, "ran_out_here")
                # The engine extends only leases that the keeper has missed, as when it was just started.
                late = self._held.not_extended_since(now_s - lease_s / 3)
                if extending.done():
                    groups = by_cluster(late, lambda attempt: attempt.job.id)
                    extending = asyncio.gather(*map(self._extend, groups.values()))
                if self._held:
                    self._keeper.ensure()

    async def _extend(self, attempts: Sequence[Attempt]) -> None:
        sent_s = self._loop.time()
        lines = [attempt.line({}) for attempt in attempts]
        try:
            outcomes = await self._client.extend_many(lines, lease_seconds=self._plan.lease_seconds)
        except (CqueueError, msgspec.MsgspecError) as error:
            log.warning("extending_failed", jobs=len(attempts), code=code_of(error))
            return
        for attempt, outcome in zip(attempts, outcomes, strict=True):
            if attempt in self._held:  # a lost job stays held while its outcome is being sent
                self._memory.taken_s[attempt.slot] = sent_s
            self.answered(attempt, outcome)

    def extended_s(self, attempt: Attempt) -> float:
        """When a node has last answered an extension of the job's lease."""
        return self._memory.taken_s[attempt.slot]

    def _on_keeper_message(self, attempt: Attempt, answer: KeeperNotice) -> None:
        if answer is KeeperNotice.CLAIMED:
            if self._held.is_waiting(attempt):
                self._release_waiting()
            return
        is_cancel = answer is KeeperNotice.CANCEL_REQUESTED
        code = None if is_cancel else answer.name.lower()
        self.answered(attempt, Outcome(attempt.job.id, code=code, cancel_requested=is_cancel))

    def answered(self, attempt: Attempt, outcome: Outcome) -> None:
        """Stop a handler if the queue's response says that its job has lost the lease or is to be cancelled."""
        if attempt not in self._held or attempt.is_reported:
            return  # the job is gone, or its outcome is being sent and gets a response of its own
        if outcome.code is not None:
            self._lose(attempt, outcome.code)
        elif outcome.cancel_requested:
            self.interrupt(attempt, "cancelled")

    def _lose(self, attempt: Attempt, why: str) -> None:
        job = attempt.job
        self._warn_unless_reported(
            attempt, lambda: log.warning("lease_lost", id=job.id, type=job.type, lease_token=job.lease_token, why=why)
        )
        self._forget(attempt)
        self.interrupt(attempt, "lease_lost")

    def _return_stranded(self, now_s: float) -> None:
        """Return prefetched jobs to the queue when the running ones take longer than expected."""
        if self._plan.prefetch is not None:
            return
        for attempt in self._held:  # oldest first
            if now_s - attempt.taken_s < STRANDED_S:
                return
            if self._held.is_waiting(attempt):
                self._release_waiting()
                self._stalled_until_s = now_s + STALLED_S
                self._loop.call_later(STALLED_S, self._changed.set)
                return

    # -- stopping ----------------------------------------------------------------------------------

    async def _retire(self) -> None:
        """Wait until this process takes no more jobs because it is to be replaced, and all its jobs have ended.

        A process that has reached a limit is replaced only then, so that the worker never runs more jobs, or needs more
        memory, than its settings say.
        """
        await self._retiring.wait()
        self._coroutines.hurry_batches()
        while self._held:
            self._changed.clear()
            await self._changed.wait()
        self.is_worn_out = not self._is_replaced

    def replace(self, hanging: Attempt) -> bool:
        """Have a new process replace this one now, because a handler hangs. Returns False if that is impossible."""
        if self._plan.replace is None:
            return False
        if not self._is_replaced:
            self._is_replaced = True
            self._plan.replace()
            self._retiring.set()
            self._release_waiting()
        if hanging is self.blocking:  # the other coroutines cannot continue here
            for attempt in self.coroutines():
                self.interrupt(attempt, "stopping")
                self.end(attempt, RELEASED)
        return True

    async def _stop(self, taking: asyncio.Task[Any]) -> None:
        self.stop()
        log.info("worker_stopping", jobs=len(self._held))
        self._coroutines.hurry_batches()
        await asyncio.wait([taking], timeout=LAST_ANSWER_S)
        taking.cancel()
        self._release_waiting()
        await self._until_none_is_held(self._plan.grace_s)
        for attempt in list(self._held):
            if attempt.ending is None:
                self.interrupt(attempt, "stopping")
        await self._until_none_is_held(self._plan.cleanup_s)
        for attempt in list(self._held):
            self.end(attempt, RELEASED)
        await self._until_none_is_held(LAST_WORD_S)

    def _release_waiting(self) -> None:
        self._release([*self._functions.take_back(), *self._coroutines.take_back()])

    def _release(self, attempts: Sequence[Attempt]) -> None:
        for attempt in attempts:
            self._free_room(attempt)
            self.end(attempt, UNBEGUN)

    async def _until_none_is_held(self, within_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self._held:
                    self._changed.clear()
                    await self._changed.wait()


class Prefetch:
    """Measures the rate at which jobs finish. All times are monotonic seconds."""

    def __init__(self, now_s: float) -> None:
        self._since_s, self._ended, self._per_s = now_s, 0, 0.0

    def ended(self, jobs: int) -> None:
        """Count finished jobs."""
        self._ended += jobs

    def ahead(self, now_s: float) -> int:
        """How many jobs to prefetch, from the rate in the last window."""
        elapsed_s = now_s - self._since_s
        if elapsed_s >= WINDOW_S:
            self._per_s = self._ended / elapsed_s
            self._since_s, self._ended = now_s, 0
        return min(int(self._per_s * AHEAD_S), AHEAD_JOBS_MAX)


def slots_of(plan: Plan) -> int:
    """The maximum number of held jobs: running, waiting, being received, being reported, and in batches."""
    return plan.concurrency + max(plan.prefetch or 0, AHEAD_JOBS_MAX) + 2 * JOBS_MAX + plan.batched_jobs_max
