"""The state of the simulator's naive model of the queue, and job transitions; other modules choose the transition."""

from __future__ import annotations

from collections.abc import Callable
from math import ceil
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.lifecycle.eviction import MARGIN, NEW_WORK, Share
from cqueue.server.core.memory.accounts import CHANGE_BYTES
from cqueue.server.core.memory.job_memory import ORDER_KEY_BYTES, TIME_BYTES, UNIQUE_KEY_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_3, V0_4, V0_5, V0_6, V0_7, V0_8, V1_1, V1_3, V1_4, V1_5, V3_0
from cqueue.server.core.types.settings import QueueSettings
from tools.simulation.model import children, cleanups, jobs, output, own_values, steps
from tools.simulation.model.jobs import (
    FINISHED,
    REDRIVABLE,
    UNFINISHED,
    WAITING,
    Record,
    cleanup_of,
    extra_changes,
    fairness_key,
    has_steps,
    is_error,
    is_within,
    needs_place,
    parents_of,
)
from tools.simulation.model.records import Records, default_settings

SETTINGS: Final = QueueSettings.__struct_fields__
DELETED_FIRST: Final = ("CONCLUDED", "CANCELLED EXPIRED", "DEAD")
"""The statuses of finished jobs, in groups, in the order in which retention deletes the jobs."""
ROUND: Final = 720_720
"""The virtual time between two turns of a fairness key with weight 1; divisible by all small weights."""
TICKS_PER_MS: Final = 252
"""The virtual time for a millisecond of a run, where fairness keys share time."""


class State(Records):
    """The records of the model, with their retention, their memory and the transitions of jobs."""

    # -- jobs ----------------------------------------------------------------------------------

    def deletable(self, queue: str) -> list[Record]:
        """The finished jobs of a queue that retention may delete, in order: all their dependent jobs succeeded."""
        spared = self.spared_ids()
        finished = [job for job in self.unneeded(queue) if job["id"] not in spared]
        return sorted(finished, key=self.importance)

    def unneeded(self, queue: str | None) -> list[Record]:
        """Finished jobs that no unfinished dependent job or parent needs, in the order of becoming deletable."""
        needed = self.kept_ids()
        finished = [job for job in self.jobs_of(queue, *FINISHED) if job["finish_number"] and job["id"] not in needed]
        return sorted(finished, key=lambda job: job["finish_number"])

    def lists_for_room(self) -> dict[tuple[int, str], list[Record]]:
        """Group the finished jobs that may be deleted to free memory by (deletion rank, queue); low ranks go first.

        A concluded job on which a redrivable job depends ranks after the other concluded jobs.
        """
        spared = self.spared_ids()
        lists: dict[tuple[int, str], list[Record]] = {}
        for job in self.unneeded(None):
            if job["id"] not in spared or job["status"] == "CONCLUDED":
                rank = 1 if job["id"] in spared else 2 * self.importance(job)
                lists.setdefault((rank, job["queue"]), []).append(job)
        return lists

    def importance(self, job: Record) -> int:
        """The deletion rank of a finished job: 0 (deleted first) if concluded, 1 if cancelled or expired, 2 if dead."""
        if self.rules >= V0_7 and job["status"] == "CONCLUDED" and children.has_passed_failures(job):
            return 2  # behind its failed children
        return [job["status"] in kind for kind in DELETED_FIRST].index(True) if self.rules >= V0_5 else 0

    def first_of_each_kind(self, finished: list[Record]) -> list[Record]:
        """From a list in deletion order, the first job of each group: concluded, cancelled or expired, and dead."""
        return list({self.importance(job): job for job in reversed(finished)}.values())[::-1]

    def needed_ids(self) -> set[int]:
        """The ids of all jobs on which unfinished jobs depend."""
        return {parent_id for job in self.jobs_of(None, *UNFINISHED) for parent_id in parents_of(job)}

    def kept_ids(self) -> set[int]:
        """The ids that retention must keep: dependencies of unfinished jobs, and children that a parent may read."""
        retiring = {job_id for action, job_id in self.planned if action == "retire"}
        return (
            self.needed_ids() | retiring | {job["id"] for job in self.jobs if job["origin"] and job["origin"].is_kept}
        )

    def spared_ids(self) -> set[int]:
        """The ids of jobs that retention spares because a dead, cancelled or expired job depends on them."""
        children = self.jobs_of(None, *REDRIVABLE) if self.rules >= V0_6 else []
        return {parent_id for job in children for parent_id in parents_of(job)}

    @property
    def rollout_max(self) -> int:
        """How many jobs or keys a change of settings reaches in one entry."""
        return self.due_max if self.rules >= V0_8 else constants.SWEEP_JOBS_MAX

    @property
    def due_max(self) -> int:
        """The most timed changes of one kind, such as expired leases, that one log entry processes."""
        return min(constants.SWEEP_JOBS_MAX, constants.DUE_JOBS_MAX) if self.rules >= V0_4 else constants.SWEEP_JOBS_MAX

    def taken_bytes(self, *, is_complete: bool = False) -> int:
        """The memory that all jobs use; unless `is_complete`, only the parts that the feature level counts."""
        if self.rules < V0_3 and not is_complete:
            return sum(constants.JOB_BYTES + jobs.content_bytes(job) for job in self.jobs)
        shared_bytes = jobs.shared_bytes(self.jobs_of(None, "QUEUED"), self.jobs_of(None, "IN_PROGRESS"))
        order_keys = {(job["queue"], job["order"]) for job in self.ordered_jobs()}
        shared_bytes += len(order_keys.union(self.ended_orders)) * ORDER_KEY_BYTES
        if self.rules >= V0_4 or is_complete:
            shared_bytes += sum(jobs.label_bytes(queue["labels"]) for queue in self.queues)
            shared_bytes += sum(jobs.wide_bytes(line.text) for job in self.jobs for line in jobs.log_lines(job))
        if self.rules >= V0_5 or is_complete:
            shared_bytes += CHANGE_BYTES * len([job for job in self.jobs if job["kept"]])
        if self.rules >= V0_5:
            waiting = [job for job in self.jobs_of(None, "QUEUED") if self.expiry_applies_to(job)]
            shared_bytes += TIME_BYTES * len([job for job in waiting if self.settings(job["queue"])["expires_in_ms"]])
        return sum(map(jobs.job_bytes, self.jobs)) + len(self.unique_keys) * UNIQUE_KEY_BYTES + shared_bytes

    def part(self, is_wanted: Callable[[str], bool]) -> State:
        """A view of the state with only some queues, to add up their memory."""
        part = State()
        part.rules = self.rules
        part.jobs = [job for job in self.jobs if is_wanted(job["queue"])]
        part.queues = [queue for queue in self.queues if is_wanted(queue["name"])]
        part.unique_keys = [key for key in self.unique_keys if is_wanted(key["queue"])]
        part.ended_orders = [order for order in self.ended_orders if is_wanted(order[0])]
        return part

    def quota_bytes(self, pattern: str) -> int:
        """The memory of the queues that match a pattern, of their schedules, and what is reserved for their jobs."""
        news = [each["settings"].job for each in self.schedules if is_within(each["settings"].job.queue, (pattern,))]
        part = self.part(lambda name: is_within(name, (pattern,)))
        return part.taken_bytes() + sum(map(jobs.reserved_bytes, part.jobs)) + sum(map(jobs.needed_bytes, news))

    def deletable_bytes(self, pattern: str = "*", *, only_concluded: bool = False) -> int:
        """The memory that deleting finished jobs can free in the queues that match a pattern."""
        lists = [(rank, each) for (rank, name), each in self.lists_for_room().items() if is_within(name, (pattern,))]
        return sum(jobs.own_bytes(job) for rank, each in lists for job in each if not rank or not only_concluded)

    def quotas_of(self, queue: str) -> list[str]:
        """The patterns of the quotas that cover a queue."""
        return [pattern for pattern in sorted(self.quotas) if is_within(queue, (pattern,))]

    def full_quota(
        self, needs: list[tuple[str, int]], share: Share = NEW_WORK, source: str | None = None
    ) -> str | None:
        """Names the first quota that lacks room for `needs`, (queue, bytes), unless it covers the queue `source`."""
        for pattern in [pattern for queue, _ in needs for pattern in self.quotas_of(queue)]:
            kept_bytes = self.quota_bytes(pattern) - self.deletable_bytes(pattern, only_concluded=share != NEW_WORK)
            added_bytes = sum(size for queue, size in needs if is_within(queue, (pattern,)))
            is_counted = source is not None and is_within(source, (pattern,))
            if not is_counted and kept_bytes + added_bytes > self.quotas[pattern] * share.percent // 100:
                return f"the quota {pattern!r} of {self.quotas[pattern]} bytes is used up"
        return None

    # -- transitions of a job ------------------------------------------------------------------

    def change_status(
        self, job: Record, event: str, status: str, error: str | None = None, since_ms: int | None = None
    ) -> None:
        """Change the status of a job, and record it in the job's history and the queue's events.

        since_ms: the time from which a job that becomes QUEUED counts as ready. None means the current time.
        """
        if job.get("status") not in WAITING and status in WAITING and since_ms is None:
            job.update(throttles=0, lost_leases=job["lost_leases"] if event == "lose_lease" else 0)
        if status in FINISHED or (job.get("status") == "IN_PROGRESS" and status in WAITING):
            job["parking"] = None
        if status in FINISHED:
            self.roots.pop(job["id"], None)
            job.update(returns=0, rejoined=None)
            self.repay(job, status)
        if status not in {"QUEUED", "IN_PROGRESS", job.get("status")}:
            job["waiter"] = None
        is_return = event == "lose_lease" or (event == "become_due" and was_put_off(job))
        if self.rules >= V1_3 and is_return and not self.needs_margin(job):
            self.count_return(job)
        job["status"] = status
        self.remember(job, event, error)
        if event not in {"answer", "request_cancel", "update"}:
            self.queue(job["queue"])["events"].append((self.now_ms, event))
            if status == "QUEUED":
                self.end_waits(job)
                job["ready_ms"] = self.now_ms if since_ms is None else since_ms
                self.set_late(job)
            self.update_turns(job["queue"])

    def count_return(self, job: Record) -> None:
        """Send a job to the end of the line, unless this is its first return or one of its first sleeps."""
        job["returns"] += 1
        if job["returns"] == 1:
            job["rejoined"] = None
        elif self.rules < V1_4 or not steps.is_in_early_sleep(job):
            job["rejoined"] = (self.last_job_id, self.now_ms)

    def repay(self, job: Record, status: str) -> None:
        """End the loan of a job that ends with this status. The bytes of a failed job's children still count."""
        if job["loan"] and status != "CONCLUDED":
            has_children = any(each["origin"] and each["origin"].parent_id == job["id"] for each in self.jobs)
            job["failed_bytes"] += job["loan"]["size"].bytes if has_children else 0
        job["loan"] = None

    def root_of(self, job: Record) -> Record:
        """The oldest ancestor that has not ended, or else the job itself."""
        root, each = job, self.find(job["id"])
        while each:
            root = each if each["status"] in UNFINISHED and not each["dead_letter_source"] else root
            each = each["origin"] and self.find(each["origin"].parent_id)
        return root

    def borrower_of(self, job: Record) -> int:
        """The id of the family for which a job borrows from the cluster's margin."""
        loan = job["loan"] or self.root_of(job)["loan"]
        return int(loan["family_id"] if loan else self.root_of(job)["id"])

    def needs_margin(self, job: Record) -> bool:
        """Whether a job waits for room, or its family has a loan."""
        return bool(job["waiter"]) or self.borrower_of(job) in [
            it["loan"]["family_id"] for it in self.jobs if it["loan"]
        ]

    def delivers(self, name: str) -> bool:
        """Whether an existing queue is neither paused, nor sorting its limit keys for a new ageing period."""
        return not self.is_paused(name) and "age_order" not in self.queue(name)["unreached"]

    def is_paused(self, name: str) -> bool:
        """Whether a queue is paused, by itself or by a restore."""
        return bool(self.paused_ms or self.settings(name)["paused"])

    def end_waits(self, job: Record) -> None:
        """Wake a job. Its overdue waits time out, except during the pause after a restore."""
        if self.paused_ms:
            job["waits_for"] = ""
        else:
            children.plan_timeouts(self, job)
            steps.time_out(job, self.now_ms, self.rules)

    def remember(self, job: Record, event: str, error: str | None = None) -> None:
        """Add a change to a job's history; if too many changes are kept, drop the least important change.

        The oldest change that is not an error is dropped or, if most changes are errors, the second oldest error.
        """
        change = {name: job[name] for name in ("status", "attempt", "lease_token", "consumer")}
        job["history"].append({**change, "event": event, "at_ms": self.now_ms, "index": self.index, "error": error})
        for new in extra_changes(job)[len(job["kept"]) + job["forgotten"] :]:
            job["kept"] = kept = [*job["kept"], new]
            is_at_quota = not self.exceeded.isdisjoint(self.quotas_of(job["queue"]))
            while len(kept) > (constants.QUOTA_CHANGES_KEPT_MAX if is_at_quota else constants.CHANGES_KEPT_MAX):
                errors = [each for each in kept if is_error(each)]
                others = [each for each in kept if not is_error(each)]
                least = errors[1] if len(errors) > len(others) else others[0]
                least = least if self.rules >= V0_5 else kept[0]
                kept = [each for each in kept if each is not least]
                job.update(kept=kept, forgotten=job["forgotten"] + 1)

    def reach(self, queue: Record, switch: str, ids: range) -> None:
        """Apply a queue's toggled "ageing" or "expiry" setting to the next batch of ready jobs in `ids`, by id."""
        ready = [job for job in self.jobs_of(queue["name"], "QUEUED") if job["id"] in ids]
        count = self.rollout_max if self.rules >= V0_6 else len(ready)
        if switch == "age_order":
            count = constants.SORTED_JOBS_MAX
        queue["unreached"] = {other: left for other, left in queue["unreached"].items() if other != switch}
        if ready[count:]:
            queue["unreached"][switch] = range(ready[count]["id"], ids.stop)
        for job in ready[:count] if switch == "ageing" else ():
            self.set_late(job)

    def wait_again(
        self,
        job: Record,
        event: str,
        status: str,
        error: str | None = None,
        *,
        wait_ms: int = 0,
        since_ms: int | None = None,
    ) -> None:
        """Return a job to a waiting status. The job takes its unique key again, if the key is free.

        If a newer job took the key during the lease, the job is cancelled instead, unless it has steps or dependents.
        """
        was_leased, unique = job["status"] == "IN_PROGRESS", job["unique"]
        job["due_ms"] = 0
        self.change_status(job, event, status, error, since_ms)
        job["due_ms"] = self.now_ms + wait_ms if wait_ms else 0
        if unique and unique.scope != "window" and self.key_holder(job["queue"], unique.key) is None:
            self.take_key(job)
        if was_leased and self.rules >= V0_5:
            self.supersede(job, job["newer_id"])

    def supersede(self, job: Record, newer_id: int) -> None:
        """Cancel a waiting job for a newer one with its unique key. An edit ignores failed steps, and the clean-up."""
        if self.status(newer_id) in {None, "CANCELLED", "EXPIRED"} or job["id"] in self.needed_ids():
            return
        newer = self.find(newer_id)
        if self.rules >= V3_0 and newer and newer["type"] != job["type"] and not newer["is_debounced"]:
            return
        is_edited = job["unique"].scope == "unfinished"
        steps = [(name, step) for name, step in job["steps"] if not (is_edited and step.is_error)]
        if has_steps({**job, "steps": steps}):
            return
        if is_edited and cleanup_of(job).is_reserved:
            job["cleanup"] = None
        self.finish(job, "cancel", "CANCELLED", f"job {newer_id}, which is newer, has taken its unique key")

    def run_out(self, job: Record) -> None:
        """End a lease whose time is up, or prolong it if an outage was over less than its own length ago.

        The job's `grace_ms` begins as the length of the lease, and is used up while the cluster serves.
        """
        allowed_ms = min(job["grace_ms"], constants.GRACE_MS_MAX)
        if job["prolonged_ms"]:
            allowed_ms -= max(min(self.down_ms, job["due_ms"]) - job["prolonged_ms"], constants.GRACE_USED_MS_MIN)
        ends_ms = max(
            [ended_ms + min(length_ms, constants.GRACE_MS_MAX) for ended_ms, length_ms in self.outages] or [0]
        )
        ends_ms = min(ends_ms, self.outages[-1][0] + allowed_ms) if self.outages else 0
        if ends_ms > self.now_ms:
            job.update(due_ms=ends_ms, grace_ms=allowed_ms, prolonged_ms=self.now_ms)
        else:
            self.end_lease(job)

    def end_lease(self, job: Record) -> None:
        """End the lease of a job: retry it, or finish it if it was cancelled or has no attempts left.

        A lease of n ms has ended exactly n ms after its start, not one millisecond later.
        """
        if job["lost_leases"] or self.rules < V1_5:
            self.charge_run(job, None)
        if job["cancel_requested_ms"]:
            self.finish(job, "cancel", "CANCELLED")
        elif jobs.counted_attempts(job) >= own_values.value(self, job, "max_attempts"):
            self.end_attempts(job, "lose_last_lease")
        else:
            if self.rules >= V1_1:
                job.update(lost_leases=min(job["lost_leases"] + 1, jobs.counted_attempts(job)), retry_ms=0)
            self.wait_again(job, "lose_lease", "QUEUED")

    def end_attempts(self, job: Record, event: str, error: str | None = None) -> None:
        """Make a job DEAD, or move it to the dead-letter queue of its queue, unless there are too many queues."""
        source = job["queue"]
        target = self.settings(source)["dead_letter_queue"]
        has_room = self.has_queue(target) or len(self.queues) < constants.QUEUES_MAX
        has_room = has_room and not jobs.cleanup_of(job).failed_id
        has_room = has_room and not (jobs.cleanup_of(job).job_id and self.rules >= V0_8)
        has_room = has_room and not self.full_quota(
            [(target, jobs.own_bytes(job) + jobs.reserved_bytes(job))], MARGIN, source
        )
        if target in {"", source} or not has_room or (self.rules >= V0_5 and source in self.way_of_dead(target)):
            self.finish(job, event, "DEAD", error)
            return
        self.change_status(job, event, "DEAD", error)
        job["due_ms"] = 0
        output.plan_deletion(job, self.now_ms + self.settings(source)["output_retention_ms"])
        self.change_queue(job, target, source)
        if self.rules < V0_4:
            expires_in_ms = self.settings(target)["expires_in_ms"]
            job.update(dead_letter_source=source, expires_in_ms=expires_in_ms)
            job["expires_ms"] = self.now_ms + expires_in_ms if expires_in_ms else 0
        self.wait_again(job, "dead_letter", "QUEUED")
        self.join_order(job)
        if self.rules >= V0_4:
            self.notify_later(job, "DEAD")
        self.add_cleanup(job, source)

    def add_cleanup(self, job: Record, queue: str) -> None:
        """Add the clean-up of a job that has failed in `queue`, if it asks for one. `Model` knows how to add jobs."""
        raise NotImplementedError

    def charge_run(self, job: Record, reported_ms: int | None) -> None:
        """Charge a run that ends to the job's fairness key. `Model` knows the limits, on which that depends."""
        raise NotImplementedError

    def steps_bytes(self, job: Record) -> int:
        """How many bytes the steps of a job may store."""
        most = self.settings(job["queue"])["max_steps_bytes"] if self.rules >= V0_8 else constants.STEPS_BYTES_MAX
        return int(most - jobs.owners_bytes(job))

    def way_of_dead(self, name: str) -> list[str]:
        """The chain of queues that a job passes if it keeps failing: `name`, its dead-letter queue, and so on."""
        names = [name]
        while (following := self.settings(names[-1])["dead_letter_queue"]) not in {"", *names}:
            names.append(following)
        return names

    def finish(self, job: Record, event: str, status: str, error: str | None = None) -> None:
        """Finish a job, or conclude a DEAD one late. Only the newest finished jobs are kept."""
        was_unfinished = job["status"] in UNFINISHED
        job["failed_bytes"] *= was_unfinished
        job.update(due_ms=0, finished_ms=self.now_ms, finished_index=self.index, finish_number=None)
        self.change_status(job, event, status, error)
        job["usual_attempts"] = job["usual_attempts"] or self.settings(job["queue"])["max_attempts"]
        if event == "expire" and self.rules >= V0_6:
            self.queue(job["queue"])["expired_ms"] = self.now_ms
        self.release_key(job)
        output.plan_deletion(job, self.now_ms + self.settings(job["queue"])["output_retention_ms"])
        if status != "DEAD":
            children.plan(self, "let_go" if status == "CONCLUDED" else "cancel", children.ids_of(job))
        if status == "CONCLUDED" and children.ids_of(job) and self.rules >= V0_7:
            children.plan(self, "retire", [job["id"]])
        if was_unfinished:
            self.leave_order(job)
        if was_unfinished or self.rules >= V0_4:  # a late conclusion replaces the earlier end
            self.release_parents(job)
        # A dead letter has failed, also for dependents that an older feature level let wait for its conclusion.
        has_failed = bool(job["dead_letter_source"]) and self.rules >= V0_4
        self.notify_later(job, "DEAD" if has_failed and status == "CONCLUDED" else status)
        if status != "CONCLUDED":
            self.add_cleanup(job, job["queue"])
        self.make_deletable(job)

    def revive(self, job: Record, status: str) -> None:
        """Reset a finished job, and schedule notifications to the jobs that were cancelled because of it."""
        job.update(finished_ms=0, finished_index=0, cancel_requested_ms=0, result=None, waits_for="", failed_bytes=0)
        self.forget_attempts(job)
        if self.rules >= V0_5:
            own_values.set_expiry(self, job, job["expires_in_ms"])
        elif self.rules >= V0_3:
            own_values.start_copied_expiry(self, job)
        if self.rules >= V0_3:
            job["cancelled_by_parent"] = False
            if job["unique"]:
                self.take_key(job)
            if not job["dead_letter_source"] or self.rules < V0_4:
                self.restore_children(job)
        self.wait_again(job, "redrive", status)
        self.join_order(job)
        self.wait_for_place(job)
        if not job["dead_letter_source"]:
            self.withdraw_cleanup(job, "redriven")

    def withdraw_cleanup(self, job: Record, fate: str) -> None:
        """Cancel the clean-up of a job that has not failed after all, or was purged."""
        cleanup = self.find(cleanup_of(job).job_id)
        if cleanup_of(job).job_id:
            job["cleanup"] = replace(job["cleanup"], job_id=0)
        if cleanup is not None and cleanup["status"] in WAITING:
            self.finish(cleanup, "cancel", "CANCELLED", f"job {job['id']} was {fate}")

    def restore_children(self, job: Record) -> None:
        """Schedule notifications that revive the dependent jobs which were cancelled because `job` had failed."""
        children = self.children_of(job)
        if children:
            self.notifications.append({"id": job["id"], "status": "redriven", "children": children})

    def forget_attempts(self, job: Record) -> None:
        """Reset a job's attempts to 0, but keep the total number of times that the job was handed out."""
        if self.rules >= V0_4:
            job["receives_before"] += job["attempt"]
        job.update(attempt=0, uncounted_attempts=0, is_taken=False)

    def change_queue(self, job: Record, name: str, dead_letter_source: str = "") -> None:
        """Move a job to another queue, as a dead letter if it has a source."""
        self.leave_order(job)
        before, queue = job["queue"], self.queue(name)
        held = [key for key in self.unique_keys if (key["job_id"], key["queue"]) == (job["id"], before)]
        window_ms = max((key["until_ms"] or 0 for key in held), default=0) if self.rules >= V0_4 else 0
        self.unique_keys = [key for key in self.unique_keys if key not in held or (key["until_ms"] and window_ms)]
        self.forget_attempts(job)
        if self.rules == V0_4:
            own_values.copy_settings(self, job, name, dead_letter_source)
        if self.rules >= V0_4:
            job["was_dead_letter"], job["dead_letter_source"] = bool(job["dead_letter_source"]), dead_letter_source
            if job["was_dead_letter"] and not dead_letter_source:
                self.restore_children(job)
        else:
            job.update(max_attempts=queue["max_attempts"], lease_ms=queue["lease_ms"], dead_letter_source="")
        if self.rules >= V0_5:
            job.update(ready_ms=self.now_ms, own=job["own"] or {})
            queue["events"].append((self.now_ms, "enqueue"))
            if job["was_dead_letter"] or job["dead_letter_source"]:
                own_values.set_expiry(self, job, job["expires_in_ms"])
        job.update(queue=name, returns=0, rejoined=None, waiter=None)
        if job["status"] == "QUEUED":
            self.set_late(job)
        has_window = bool(job["unique"]) and job["unique"].scope == "window" and self.rules >= V0_4
        has_left = bool(job["unique"]) and self.key_holder(name, job["unique"].key) == job["id"] and self.rules == V0_4
        if job["unique"] and self.may_take_key(job) and not has_left and (not has_window or window_ms > self.now_ms):
            self.take_key(job)
            self.unique_keys[-1]["until_ms"] = window_ms or self.unique_keys[-1]["until_ms"]
        for each in (before, name):
            self.update_turns(each)
        self.delete_unused_queues()

    def forget_steps(self, job: Record, first: str, *, drop_answers: bool) -> None:
        """Make a job restart at the step `first`, and plan to drop the child jobs of the forgotten steps."""
        before = children.ids_of(job)
        steps.forget_steps(job, first, self.rules, drop_answers=drop_answers)
        if self.rules >= V3_0:
            job["rewound_ms"] = max(self.now_ms, job["rewound_ms"] + 1)
        children.plan(
            self,
            cleanups.drop_action(self, job),
            [child_id for child_id in before if child_id not in children.ids_of(job)],
        )

    def join_order(self, job: Record) -> None:
        """Keep one job active per order key when `job` was redriven or moved, by blocking `job` or its rival.

        The active job with the same key is blocked only if it is newer than `job` and has not begun.
        """
        if job["order"] and self.is_order_taken(job["queue"], job["order"], job["id"]):
            alike = [other for other in self.ordered_jobs() if other["queue"] == job["queue"] and other is not job]
            first = [other for other in alike if other["order"] == job["order"] and not other["is_held_back"]]
            later = self.ordered_jobs()[self.ordered_jobs().index(job) :]
            yields = [other for other in first if other in later and not self.has_begun(other)]
            for other in yields or [job]:
                other["is_held_back"] = True
                self.hold_back(other)

    def wait_for_place(self, job: Record) -> None:
        """Block a job that returns after a failure, if it is a child of a step with `at_once`."""
        if needs_place(job):
            self.hold_back(job)

    def hold_back(self, job: Record) -> None:
        """Block a waiting job, which keeps its delay."""
        if job["status"] != "BLOCKED":
            if job["due_ms"]:
                job.update(run_at_ms=job["due_ms"], due_ms=0)
            self.change_status(job, "hold_back", "BLOCKED")

    def has_begun(self, job: Record) -> bool:
        """Whether a job has started, so that it stays first for its order key even if an older job returns."""
        return job["status"] != "BLOCKED" and (bool(job["attempt"]) or has_steps(job) or self.rules < V0_4)

    def delete(self, job: Record) -> None:
        """Delete a job. Only its used id and the time window of its unique key remain."""
        self.jobs.remove(job)
        self.roots.pop(job["id"], None)
        if 0 < self.index == job["finished_index"]:
            self.deleted = [*self.deleted, job]
        self.update_turns(job["queue"])
        self.unique_keys = [key for key in self.unique_keys if key["until_ms"] or key["job_id"] != job["id"]]
        if job["status"] not in FINISHED:
            self.leave_order(job)
            self.release_parents(job)
            self.notify_later(job, None)
        elif job["status"] in REDRIVABLE and self.rules >= V0_6:
            self.stop_sparing(job)
        if job["status"] != "CONCLUDED":
            children.plan(self, cleanups.drop_action(self, job), children.ids_of(job))
        self.delete_unused_queues()

    # -- retention -----------------------------------------------------------------------------

    def make_deletable(self, job: Record) -> None:
        """Make a finished job deletable unless another job needs it, and delete one job if the queue keeps too many."""
        queue = self.queue(job["queue"])
        if job["id"] not in self.kept_ids():
            self.last_finish_number += 1
            job["finish_number"] = self.last_finish_number
            finished = self.deletable(queue["name"])
            if len(finished) > queue["retention_jobs"] and self.rules >= V1_4:
                self.surplus = [*self.surplus, queue["name"]]
            elif len(finished) > queue["retention_jobs"]:
                self.delete(finished[0])
            if queue["cleanup_ms"] is None:
                self.plan_cleanup(queue)

    def too_many(self, queue: Record) -> list[Record]:
        """The finished jobs beyond `retention_jobs`. From level 13 on, never the newest successes."""
        most, finished = queue["retention_jobs"], self.deletable(queue["name"])
        successes, stopped, dead = ([job for job in finished if self.importance(job) == rank] for rank in range(3))
        newest = successes[::-1][: ceil(most / constants.SUCCESSES_SHARE)] if self.rules >= V1_4 else []
        in_order = successes[: len(successes) - len(newest)] + stopped + newest + dead
        return [job for job in in_order[: max(len(finished) - most, 0)] if job not in newest]

    def delete_surplus(self) -> None:
        """At the end of an entry, delete at most one job for each job that has finished beyond `retention_jobs`."""
        for name in filter(self.has_queue, sorted(set(self.surplus))):
            for job in self.too_many(self.queue(name))[: self.surplus.count(name)]:
                self.delete(job)
        self.surplus = []

    def plan_cleanup(self, queue: Record) -> None:
        """Set when the queue's finished jobs are checked next; later changes do not move this time."""
        finished = self.deletable(queue["name"])
        queue["cleanup_ms"] = None
        if self.too_many(queue):
            queue["cleanup_ms"] = self.now_ms
        elif finished:
            oldest_ms = min(job["finished_ms"] for job in self.first_of_each_kind(finished))
            queue["cleanup_ms"] = oldest_ms + queue["retention_ms"]

    def release_parents(self, job: Record) -> None:
        """Make the finished parents of a finished job deletable, if no other job needs them."""
        parents = [parent for parent_id in parents_of(job) if (parent := self.find(parent_id))]
        needed = self.kept_ids()
        free = [parent for parent in parents if parent["status"] in FINISHED and parent["id"] not in needed]
        for parent in free:
            parent["finish_number"] = None
        for parent in free:
            self.make_deletable(parent)

    def stop_sparing(self, job: Record) -> None:
        """Let retention delete the dependencies that were kept only in case the now deleted `job` was redriven."""
        for parent_id in parents_of(job):
            parent = self.find(parent_id)
            if parent is not None and parent_id not in self.spared_ids() and parent in self.unneeded(parent["queue"]):
                self.last_finish_number += 1
                parent["finish_number"] = self.last_finish_number
                self.plan_cleanup(self.queue(parent["queue"]))

    def notify_later(self, job: Record, status: str | None) -> None:
        """Schedule notifications to the jobs that depend on a finished job. A `status` of None means it was purged."""
        if job["id"] in self.needed_ids():
            self.notifications.append({"id": job["id"], "status": status, "children": self.children_of(job)})

    def children_of(self, job: Record) -> list[int]:
        """The ids of the jobs that depend on this one."""
        return [other["id"] for other in self.jobs if job["id"] in parents_of(other)]

    # -- order keys ----------------------------------------------------------------------------

    def ordered_jobs(self) -> list[Record]:
        """The unfinished jobs with an order key, in the order in which they run."""
        ordered = [job for job in self.jobs if job["order"] and job["status"] in UNFINISHED]
        return sorted(ordered, key=lambda job: jobs.cleanup_of(job).failed_id or job["id"])

    def is_order_taken(self, queue: str, key: str, job_id: int) -> bool:
        """Whether a job other than `job_id` occupies this order key in the queue, so that job `job_id` has to wait."""
        others = [(job["queue"], job["order"]) for job in self.ordered_jobs() if job["id"] != job_id]
        return (queue, key) in others + self.ended_orders

    def leave_order(self, job: Record) -> None:
        """Record that a job has ended, so that the next job with its order key may start if this job was first."""
        if job["order"] and not job["is_held_back"]:
            self.ended_orders = [*self.ended_orders, (job["queue"], job["order"])]
        job["is_held_back"] = False

    # -- unique keys ---------------------------------------------------------------------------

    def key_holder(self, queue: str, key: str) -> int | None:
        """The id of the job that holds the key."""
        for taken in self.unique_keys:
            is_over = taken["until_ms"] is not None and taken["until_ms"] <= self.now_ms
            if (taken["queue"], taken["key"]) == (queue, key) and not is_over:
                return int(taken["job_id"])
        return None

    def may_take_key(self, job: Record) -> bool:
        """Whether the job has no unique key, or one that no other job holds."""
        return not job["unique"] or self.key_holder(job["queue"], job["unique"].key) in {None, job["id"]}

    def take_key(self, job: Record) -> None:
        """Give a free unique key to the job, replacing the remains of an expired window."""
        unique = job["unique"]
        self.unique_keys = [key for key in self.unique_keys if (key["queue"], key["key"]) != (job["queue"], unique.key)]
        until_ms = self.now_ms + unique.window_ms if unique.scope == "window" else None
        self.unique_keys.append({"queue": job["queue"], "key": unique.key, "job_id": job["id"], "until_ms": until_ms})

    def release_key(self, job: Record) -> None:
        """Free the job's unique key, unless its scope includes the job's status."""
        held_in = {"queued": WAITING, "unfinished": UNFINISHED}
        if job["unique"] and job["status"] not in held_in.get(job["unique"].scope, ()):
            self.unique_keys = [key for key in self.unique_keys if key["until_ms"] or key["job_id"] != job["id"]]

    # -- queues --------------------------------------------------------------------------------

    def delete_unused_queues(self) -> None:
        """Delete queues without jobs and without changed settings."""
        used = {job["queue"] for job in self.jobs}
        defaults = default_settings()
        self.queues = [
            queue
            for queue in self.queues
            if queue["name"] in used or any(queue[name] != defaults[name] for name in SETTINGS)
        ]

    def update_turns(self, name: str) -> None:
        """Update the queue's round-robin order, so that it has exactly the fairness keys with ready jobs."""
        set_keys(self.queue(name), {fairness_key(job) for job in self.jobs_of(name, "QUEUED")})

    def is_full(self, queue: Record) -> bool:
        """Whether the queue has reached its limit of leased jobs, `max_in_progress`."""
        return bool(0 < queue["max_in_progress"] <= len(self.jobs_of(queue["name"], "IN_PROGRESS")))


# -- turns of fairness keys ------------------------------------------------------------------------
# In what order the ready jobs of a queue are handed out.


def rank(queue: Record, job: Record) -> tuple[int, ...]:
    """The sort key for handing out ready jobs: the round-robin position of the fairness key, priority, then place.

    With ageing, waiting for `ageing_ms` is worth one step of priority.
    """
    turn = queue["turns"][fairness_key(job)]
    if queue["ageing_ms"]:
        since_ms = job["rejoined"][1] if job["rejoined"] else job["created_ms"] + job["late_ms"]
        return *turn, job["priority"] * queue["ageing_ms"] + since_ms, *place(job)
    return *turn, job["priority"], *place(job)


def place(job: Record) -> tuple[int, ...]:
    """Sorts the jobs of one priority by id. After its second return, a job follows the newest job of that time."""
    return (*job["rejoined"], job["id"]) if job["rejoined"] else (job["id"],)


def was_put_off(job: Record) -> bool:
    """Whether a SCHEDULED job has waited since a lease that ended with a delay, and was not throttled or answered."""
    events = [change["event"] for change in job["kept"] if change["event"] != "update"]
    return events[-1:] in (["retry"], ["release_later"]) and not job["throttles"]


def set_keys(queue: Record, keys: set[str]) -> None:
    """Keep only these fairness keys in the queue's round-robin order. New keys go behind the waiting keys."""
    queue["turns"] = {key: turn for key, turn in queue["turns"].items() if key in keys}
    queue["paces"] = {key: pace for key, pace in queue["paces"].items() if key in keys}
    for key in keys - queue["turns"].keys():
        add_turn(queue, key)


def add_turn(queue: Record, key: str) -> None:
    """Schedule when a fairness key is served next: sooner with a higher weight, and in order of joining on a tie."""
    queue["joined"] += 1
    weight = queue["fairness_weights"].get(key, 1)
    turn = queue["served"] + ROUND // weight
    if queue["fairness_by"] == "time":
        usual_ms, paid_ms = queue["paces"].get(key, (0, 0))
        cost_ms = max(usual_ms, constants.CHARGED_RUN_MS_MIN)
        queue["paces"] = {**queue["paces"], key: (usual_ms, min(paid_ms + cost_ms, constants.TIME_DEBT_MS_MAX))}
        turn = queue["served"] + cost_ms * TICKS_PER_MS // weight
        if usual_ms > constants.CHARGED_RUN_MS_MIN:
            queue["debts_end"] = max(queue["debts_end"], turn)
    queue["turns"] = {**queue["turns"], key: (turn, queue["joined"])}


def serve(queue: Record, key: str, *, has_more: bool) -> None:
    """Record that a job with this fairness key was handed out, and schedule when the key is served next."""
    queue["served"] = max(queue["served"], queue["turns"][key][0])
    if has_more:
        add_turn(queue, key)
