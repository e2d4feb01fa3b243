"""The checklist of a restore: replays what its source knows from after the moment, and says what is to be repeated."""

import json
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from cqueue.server.archive.folder import Folder, time_after
from cqueue.server.archive.losses import (
    IDS_IN_COMMAND_MAX,
    Identity,
    about,
    amount,
    as_arguments,
    counted,
    erasures_in,
    first_snapshot,
    identity,
    is_relay_marker,
    is_work,
    needing_parent,
    steps_run_by,
)
from cqueue.server.archive.messages import LaterMessages
from cqueue.server.archive.moments import Moment, Until, first_state, stored_state
from cqueue.server.core.handlers.erasure import derived_ids
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.snapshots import UnreadableSnapshot
from cqueue.server.core.state.change_feed import Feed, FeedEvent
from cqueue.server.core.state.queues import DEFAULTS
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import CANCELLED, CONCLUDED, DEAD, FINISHED, IN_PROGRESS, TRANSIENT, Job
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.core.types.operations import AnswerStep
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.raft.raft_log import Entry
from cqueue.server.raft.stored_log import StoredLog
from cqueue.server.replica.bugs import EntryFailed, apply_all, describe_left_out, operations_in
from cqueue.server.web.schemas.fields import time_text

_PAUSE_MS: Final = 3_600_000
"""How long an operator is expected to take until the resume."""


class Aftermath(Feed):
    """Takes the place of the change feed in a replay, and collects what has happened after the restored moment.

    next_id: the next job id at the moment, before the restore has raised it.
    last_ms: until when the source knows what has happened. blind_spots: what else it does not know, as sentences.
    erased, erased_ms: the ids that were erased, and the time of the last erasure, or 0.
    answers: {(id of a restored job, step name): the answer that it has got since}.
    cancelled, purged: the ids of the restored jobs to which that has happened.
    undone: {id of a restored job whose clean-up has begun: whether that clean-up has succeeded}.
    ran: {id of a restored job that has got a new lease, or whose restored lease has ended: its last status}.
    steps_done: {id of a restored job: the names of the steps that it has run since}.
    released: the jobs that gave their restored lease back without using the attempt, for example to wait.
    succeeded: the jobs that were concluded under the lease that they have in the restored state, by id.
    dropped: {a job that was added since: whether it has ended}. answered: the answers to these jobs, by step name.
    creators: {a dropped next job: the id of the job that has added it}. ran_schedules: those that have added jobs.
    parents: {id of a dropped child: the id of its parent}.
    of_empty: the same as `dropped`, for a cluster that had lost its data. Its ids mean other jobs after the restore.
    queues, schedules: the last known settings of each queue, and each schedule.
    outbox_rows: the rows that relays have moved since, by their markers.
    """

    def __init__(self, moment: Moment, next_id: int) -> None:
        super().__init__(1, 0)
        self.next_id = next_id
        self.moment, self.then = moment, moment.machine.state
        self.last_ms, self.erased_ms = moment.time_ms, 0
        self.blind_spots: list[str] = []
        self.erased: set[int] = set()
        self.answers: dict[tuple[int, str], bytes] = {}
        self.ran: dict[int, str] = {}
        self.steps_done: dict[int, dict[str, None]] = {}
        self.released: set[int] = set()
        self.undone: dict[int, bool] = {}
        self.cancelled: set[int] = set()
        self.purged: set[int] = set()
        self.succeeded: dict[int, Job] = {}
        self.dropped: dict[Identity, bool] = {}
        self.messages = LaterMessages(self.then)
        self.answered: dict[Identity, dict[str, bytes]] = {}
        self.outbox_rows: dict[Identity, list[int]] = {}
        self.creators: dict[Identity, int] = {}
        self.parents: dict[int, int] = {}
        self.ran_schedules: set[str] = set()
        self.of_empty: dict[Identity, bool] = {}
        self._note_settings(self.then)
        self._has_same_ids = True

    def read_folder(self, folder: Folder, until: Until) -> None:
        """Replay the rest of a backup folder."""
        for number, chain in enumerate(folder.chains(self.blind_spots, first_snapshot(folder, until))):
            try:
                machine = first_state(chain)
            except UnreadableSnapshot as error:
                self.blind_spots.append(f"{chain.snapshot.path}: {error}")
                return
            if number:
                gap = f"{time_text(self.last_ms)} to {time_text(chain.start.time_ms)}"
                self.blind_spots.append(f"the folder has a gap from {gap}")
                self._cross_gap(machine.state)
            self._replay(machine, chain.entries(), 0 if number else self.moment.index)
            self.last_ms = max(self.last_ms, chain.last_ms)

    def read_directory(self, log: StoredLog) -> None:
        """Replay the rest of a node's log."""
        self._replay(stored_state(log), log.entries, self.moment.index)

    def _note_settings(self, state: State) -> None:
        self.queues = {name: queue.settings for name, queue in state.queues.items()}
        self.schedules = {each.name: each for each in state.schedules}

    def _cross_gap(self, state: State) -> None:
        self._has_same_ids = state.next_id >= self.next_id  # a cluster that has lost its data gives them again
        if state.erased_ms > self.then.now_ms:
            self.erased_ms = max(self.erased_ms, state.erased_ms)
            self._note_erased(state.erased_ids)
        for job in state.jobs:
            self._note(job)
            self._note_answers(job)

    def _replay(self, machine: StateMachine, entries: Iterable[Entry], after_index: int) -> None:
        remaining = self._noting_times(entries, after_index)
        for entry in remaining:
            is_later = entry.index > after_index
            machine.state.feed = self if is_later else None
            try:
                apply_all(machine, [entry])
            except EntryFailed, UnreadableEntry:
                left_out = describe_left_out([entry, *remaining])
                self.blind_spots.append(f"Log entry {entry.index} cannot be applied. {left_out}")
                break
            if not is_later:
                continue
            if machine.state.erased_index == entry.index:
                self._note_erased(islice(reversed(machine.state.erased_ids), constants.ERASED_JOBS_MAX))
            for operation in operations_in(entry):
                if isinstance(operation, AnswerStep):
                    for job in filter(None, map(machine.state.jobs.get, operation.ids)):
                        self._note_answers(job)
        for job in machine.state.jobs:
            if job.status == IN_PROGRESS:  # The feed has no event for a parent that starts children and keeps running.
                self._note_steps(job)
        if self._has_same_ids:
            self._note_settings(machine.state)

    def _noting_times(self, entries: Iterable[Entry], after_index: int) -> Iterator[Entry]:
        for entry in entries:
            self.last_ms = time_after(entry, self.last_ms)
            if entry.index > after_index and erasures_in(entry):
                self.erased_ms = self.last_ms
            yield entry

    def _note_erased(self, ids: Iterable[int]) -> None:
        if self._has_same_ids:
            self.erased.update([job_id for job_id in ids if job_id not in self.then.erased_ids])

    def record(self, index: int, at_ms: int, event: FeedEvent, jobs: list[Job], error: str | None = None) -> None:  # noqa: ARG002 - required by the interface
        """Note a change of some jobs."""
        for job in jobs:
            self._note(job, is_purged=event == "purge")
            if event == "answer":  # A message by unique key does not name its job.
                self._note_answers(job)
            restored = self._restored(job) if event in {"release", "release_later"} else None
            if restored is not None and restored.lease_token == job.lease_token:
                self.released.add(job.id)

    def _restored(self, job: Job) -> Job | None:
        restored = self.then.jobs.get(job.id)
        return restored if restored is not None and identity(restored) == identity(job) else None

    def _note(self, job: Job, *, is_purged: bool = False) -> None:
        restored = self._restored(job)
        if job.queue.endswith(TRANSIENT) or (restored is None and job.created_ms < self.then.now_ms):
            return
        if is_relay_marker(job):
            if restored is None:
                with suppress(msgspec.DecodeError):  # the first marker of a relay has no rows
                    self.outbox_rows[identity(job)] = msgspec.json.decode(job.payload, type=list[int])
        elif restored is None and not self._has_same_ids:
            self.of_empty[identity(job)] = is_purged or job.status in FINISHED
        elif restored is None:
            self._note_dropped(job)
        elif restored.status not in FINISHED:
            self._note_restored(job, restored, is_purged=is_purged)

    def _note_dropped(self, job: Job) -> None:
        self.dropped[identity(job)] = job.status in FINISHED
        self.messages.note_dropped(job)
        if job.lease_token and job.cleanup.failed_id and self.then.jobs.get(job.cleanup.failed_id):
            self.undone[job.cleanup.failed_id] = job.status == CONCLUDED
        if job.origin:
            self.parents[job.id] = job.origin.parent_id
        if job.details is None:
            return
        if job.details.creator_id:
            self.creators[identity(job)] = job.details.creator_id
        if job.lease_token and job.details.slot_ms and "schedule" in job.tags:
            self.ran_schedules.add(job.tags["schedule"])

    def _note_steps(self, job: Job) -> None:
        restored = self._restored(job)
        if restored is None:
            return
        if names := [name for name in steps_run_by(job) if name not in steps_of(restored)]:
            self.steps_done.setdefault(job.id, {}).update(dict.fromkeys(names))

    def _note_restored(self, job: Job, restored: Job, *, is_purged: bool) -> None:
        self._note_steps(job)
        if is_purged and job.status not in FINISHED:
            self.purged.add(job.id)
        elif job.status == CANCELLED:
            self.cancelled.add(job.id)
        elif job.lease_token > restored.lease_token:
            self.ran[job.id] = DEAD if job.is_dead_letter else job.status
        elif restored.status == IN_PROGRESS and job.status != IN_PROGRESS:
            self.ran[job.id] = job.status
            if job.status == CONCLUDED:
                self.succeeded[job.id] = job

    def _note_answers(self, job: Job) -> None:
        restored = self._restored(job)
        answers = {name: step.value for name, step in steps_of(job).items() if step.is_answer}
        self.messages.note_ids(job)
        if restored is None:
            if self._has_same_ids:
                self._note_answers_of_dropped(job, answers)
            return
        known = {name: step.value for name, step in steps_of(restored).items()}
        self.answers |= {(job.id, name): value for name, value in answers.items() if known.get(name) != value}

    def _note_answers_of_dropped(self, job: Job, answers: dict[str, bytes]) -> None:
        self.answers |= self.messages.move_to_holder(job)
        if own := {name: value for name, value in answers.items() if not self.messages.is_of_holder(job, name)}:
            self.answered[identity(job)] = own


def lines(found: Aftermath, source: Folder | StoredLog | None, now_ms: int) -> Iterator[str]:
    """The checklist. Each command that can be run as it is has a line of its own."""
    yield f"Checklist for the time after {time_text(found.moment.time_ms)}:"
    yield from _erasures(found)
    yield from _answers(found)
    yield from _pauses(found)
    yield from _settings(found)
    yield from _schedules(found)
    yield from _expiring_jobs(found, now_ms)
    yield from _repeated_jobs(found)
    yield from _dropped_jobs(found, source)
    if rows := sorted({row for rows in found.outbox_rows.values() for row in rows}):
        yield f"- Outbox: relays have moved and deleted {counted(rows, 'row')}. Their jobs are among the dropped jobs."
    for text in found.blind_spots:
        yield f"- Unknown: {text}."
    yield (
        f"- Unknown: the source ends at {time_text(found.last_ms)}. Repeat any later erasures, answers and enqueues "
        "from your own records, including those of outbox rows."
    )
    if found.then.has_archiver:
        yield "- Archiver: keep it running, or start it with the nodes. Until it runs, `cqueue status` reports it."
    if found.then.paused_ms:
        yield "- Resume: no job is delivered until you run:"
        yield "    cqueue cluster resume"
    else:
        yield "- Workers are not held: they get jobs once the nodes start. To hold them, restore with --pause-all."


def _erasures(found: Aftermath) -> Iterator[str]:
    if not found.erased_ms:
        return
    back = {job_id for job_id in found.erased if job_id < found.next_id}
    shared = _with_surviving_descendants(found.then, back)
    ids = sorted(back - shared)
    yield (
        f"- Erasures: jobs were erased, last at {time_text(found.erased_ms)}. Repeat those erasures with their "
        f"filters, which also find jobs that had been deleted before{', and run:' if ids else '.'}"
    )
    for start in range(0, len(ids), IDS_IN_COMMAND_MAX):
        yield f"    cqueue erase --yes {' '.join(map(str, ids[start : start + IDS_IN_COMMAND_MAX]))}"
    if shared:
        yield about(sorted(shared), "- Erasures: erase {} only as you did then. Other jobs derive from [it|them].")


def _with_surviving_descendants(state: State, erased: set[int]) -> set[int]:
    """The erased jobs whose erasure by id would also delete a job that was not erased, such as another customer's."""
    found: set[int] = set()
    for job_id in sorted(erased, reverse=True):  # a job has a lower id than the jobs that derive from it
        if any(each in found or each not in erased for each in derived_ids(state, job_id)):
            found.add(job_id)
    return found


def _answers(found: Aftermath) -> Iterator[str]:
    commands, undecided = [], []
    for (job_id, name), value in found.answers.items():
        job = found.then.jobs[job_id]
        if {job_id, found.messages.receiver_of(job_id, name)} & found.erased:
            continue
        if done := _work_since(found, job_id):
            undecided.append(f"  job {job_id} {_got(found, job_id, name)}, and {done}")
        else:
            options = ["--replace"] if name in steps_of(job) and steps_of(job)[name].is_answer else []
            sent_as, options = (name, options) if options else found.messages.as_sent(job_id, name)
            commands.append(f"    {_answer_command(str(job_id), sent_as, value, options)}")
    children = {job: ancestor for job in found.answered if (ancestor := _restored_ancestor(found, job[0]))}
    for child, ancestor in sorted(children.items()):
        if child[0] in found.erased:
            continue
        for name, value in found.answered[child].items():
            undecided.append(f"  job {ancestor} starts a child anew that had got {_printable_json(value)} for {name!r}")
    if commands:
        yield "- Answers: repeat these answers, or their waits may time out:"
        yield from commands
    if undecided:
        yield "- Decide: an answer would repeat the work of these jobs, and without one their waits may time out:"
        yield from undecided
    yield from _answers_of_dropped(found, sorted(found.answered.keys() - children))


def _answers_of_dropped(found: Aftermath, jobs: list[Identity]) -> Iterator[str]:
    not_erased = [job for job in jobs if job[0] not in found.erased]
    unfinished = [job for job in not_erased if not found.dropped.get(job)]
    if unfinished:
        yield "- Answers: these dropped jobs had got answers. If you add a job again, answer it under its new id:"
    for job_id, created_ms in unfinished:
        for name, value in found.answered[job_id, created_ms].items():
            sent_as, options = found.messages.as_sent(job_id, name)
            yield f"  for job {job_id}: {_answer_command('NEW_ID', sent_as, value, options)}"


def _got(found: Aftermath, job_id: int, name: str) -> str:
    """Which answer a restored job has got since the moment, as a part of a sentence."""
    value = _printable_json(found.answers[job_id, name])
    receiver_id = found.messages.receiver_of(job_id, name)
    if receiver_id == job_id:
        return f"got {value} for {name!r}"
    return f"got {value} for {found.messages.as_sent(job_id, name)[0]!r} (in its successor, job {receiver_id})"


def _restored_ancestor(found: Aftermath, job_id: int) -> int:
    """The id of the restored job from which a dropped child descends, or 0."""
    while job_id in found.parents:
        job_id = found.parents[job_id]
    return job_id if found.then.jobs.get(job_id) else 0


def _work_since(found: Aftermath, job_id: int) -> str:
    """What a restored job has done after the moment, as the end of a sentence; empty if it has finished nothing."""
    names = ", ".join(map(repr, found.steps_done.get(job_id, ())))
    done = [f"has run the steps {names}"] if names else []
    if found.ran.get(job_id) == CONCLUDED:
        done.append("has succeeded")
    return ", and ".join(done)


def _answer_command(job_id: str, name: str, value: bytes, options: list[str]) -> str:
    arguments = [job_id, name, _printable_json(value)]
    separator = ["--"] if any(each.startswith("-") for each in arguments) else []
    return shlex.join(["cqueue", "answer", *options, *separator, *arguments])


def _printable_json(value: bytes) -> str:
    text = msgspec.json.format(value, indent=-1).decode()
    return "".join([each if each.isprintable() else json.dumps(each)[1:-1] for each in text])


def _paused_later(found: Aftermath) -> list[str]:
    return [name for name, settings in found.queues.items() if settings.paused]


def _pauses(found: Aftermath) -> Iterator[str]:
    then = found.then
    paused = {name for name, queue in then.queues.items() if queue.settings.paused}
    commands = [["pause", name] for name in _paused_later(found) if name not in paused]
    for name, later in found.queues.items():
        restored = then.queues[name].settings if name in then.queues else DEFAULTS
        commands += [
            ["pause", name, "--limit-key", key] for key in sorted(_paused_keys(later) - _paused_keys(restored))
        ]
    active = {each.name for each in then.schedules if not each.paused}
    commands += [
        ["schedule", "pause", name] for name, each in found.schedules.items() if each.paused and name in active
    ]
    if commands:
        yield "- Pauses: these pauses began later, and are undone. Repeat those that you still need:"
        yield from (f"    {shlex.join(['cqueue', *words])}" for words in commands)


def _paused_keys(settings: QueueSettings) -> set[str]:
    return {key for key, override in settings.key_overrides.items() if override.paused}


def _settings(found: Aftermath) -> Iterator[str]:
    then, changed = found.then, []
    for name, later in found.queues.items():
        restored = then.queues[name].settings if name in then.queues else DEFAULTS
        is_resumed = restored.paused and not later.paused
        if is_resumed or replace(later, paused=restored.paused, is_explicit=restored.is_explicit) != restored:
            changed.append(f"queue {name}")
    for name in sorted({*found.schedules, *(each.name for each in then.schedules)}):
        before, after = then.schedules.get(name), found.schedules.get(name)
        is_equal = before is not None and after is not None and before.settings == after.settings
        was_resumed = before is not None and after is not None and before.paused > after.paused
        if was_resumed or not is_equal:
            changed.append(f"schedule {name}")
    if changed:
        yield f"- Settings: later changes, resumes or deletions are undone for {', '.join(changed)}."


def _schedules(found: Aftermath) -> Iterator[str]:
    active = {each.name for each in found.then.schedules if not each.paused}
    still_active = {name for name, each in found.schedules.items() if not each.paused}
    names = sorted(found.ran_schedules & active & still_active)
    if names and found.then.paused_ms:
        yield "- Schedules: these have run since, and may repeat such runs. To skip all runs that are due by now, run:"
        yield from (f"    cqueue schedule pause {name} && cqueue schedule resume {name}" for name in names)
    elif names:
        yield f"- Schedules: {', '.join(names)} may repeat runs that were due since."


def _expiring_jobs(found: Aftermath, now_ms: int) -> Iterator[str]:
    ids = []
    for job in found.then.jobs:
        if not job.details or not job.details.has_expired(now_ms + _PAUSE_MS):
            continue
        if job.status not in FINISHED and is_work(job) and job.id not in found.erased:
            ids.append(job.id)
    if ids:
        yield (
            f"- May expire: the expiry of {counted(ids)} has passed, or is less than an hour away. To keep a job, "
            "run `cqueue update ID --expires-in-seconds N`."
        )


def _running_jobs(found: Aftermath) -> dict[int, Job]:
    leased = [job for job in found.then.jobs if job.status == IN_PROGRESS]
    return {job.id: job for job in leased if job.id not in found.erased}


def _repeated_jobs(found: Aftermath) -> Iterator[str]:
    state = found.then
    running = _running_jobs(found)
    last = {job.id for job in running.values() if job.counted_attempts >= state.queues[job.queue].attempts_max(job)}
    succeeded, released = last & found.succeeded.keys(), last & found.released
    yield from _conclusions([found.succeeded[job_id] for job_id in sorted(succeeded)])
    if released:
        yield "- Releases: these jobs gave their last attempt back, to wait or to be parked. Repeat that, or they fail:"
        yield from (f"    cqueue release {job_id}:{running[job_id].lease_token}" for job_id in sorted(released))
    doomed, listed = last - released, found.erased | succeeded
    concluded = {job_id for job_id, status in found.ran.items() if status == CONCLUDED}
    undone = {job_id for job_id, is_complete in found.undone.items() if is_complete}
    for ids, text in (
        (
            undone,
            (
                "Already undone: {} [has|have] failed since, and [its clean-up has|their clean-ups have] run. To keep "
                "both from running again, use `cqueue purge ID`[| in this order], for a job in progress after "
                "`cqueue release ID`"
            ),
        ),
        (
            set(found.undone),
            (
                "Decide: {} [has|have] failed since, and [its clean-up had|their clean-ups had] begun, but not "
                "succeeded. Such a job runs again, unless a cancel starts its clean-up anew"
            ),
        ),
        (
            doomed & found.ran.keys(),
            (
                "Will fail: {} [has|have] failed in [its|their] last attempt. To run [it|one] again instead, use "
                "`cqueue release ID`"
            ),
        ),
        (
            doomed,
            (
                "May fail: {} [was in its|were in their] last attempt, and [fails unless its worker still reports it"
                "|fail unless their workers still report them]"
            ),
        ),
        (found.cancelled, "Will run: {} [was|were] cancelled. If that was right, repeat it with `cqueue cancel ID`"),
        (found.purged, "Will run: {} [was|were] purged. If that was right, repeat it with `cqueue purge ID`"),
        (
            concluded & _needed_by_others(found),
            (
                "Will run again: {} [has|have] succeeded since. A purge would cancel [its|their] dependents, fail "
                "[its parent|their parents], or leave out [its|their] next jobs"
            ),
        ),
        (
            concluded,
            (
                "Will run again: {} [has|have] succeeded since. If [it|one] must not run twice, use `cqueue purge ID`, "
                "for a job in progress after `cqueue release ID`. A cancel would start the job's clean-up"
            ),
        ),
        (set(found.ran), "Will run again: {} [has|have] run since, but [has|have] not succeeded"),
        (
            set(running),
            (
                "May run again: {} [was|were] running, and [runs again unless its worker still concludes it"
                "|run again unless their workers still conclude them]"
            ),
        ),
    ):
        if ids - listed:
            # The purge of a parent would start the clean-ups of its children, which have higher ids.
            yield f"- {about(sorted(ids - listed, reverse=ids is undone), text, as_arguments)}."
        listed |= ids


def _needed_by_others(found: Aftermath) -> set[int]:
    """The restored jobs without which another job would fail, or would never run."""
    needed = {creator for job, creator in found.creators.items() if not found.dropped[job]}
    for job in found.then.jobs:
        if job.parents and job.status not in FINISHED:
            needed.update(job.parents.ids)
        if needing_parent(found.then, job):
            needed.add(job.id)
    return needed


def _conclusions(jobs: list[Job]) -> Iterator[str]:
    if jobs:
        yield "- Conclusions: these jobs have succeeded in their last attempt. Repeat that, or they will fail:"
    for job in jobs:
        result = [] if job.result is None else ["--result", _printable_json(job.result)]
        yield f"    {shlex.join(['cqueue', 'conclude', f'{job.id}:{job.lease_token}', *result])}"


def _dropped_jobs(found: Aftermath, source: Folder | StoredLog | None) -> Iterator[str]:
    dropped = {job: has_ended for job, has_ended in found.dropped.items() if job[0] not in found.erased}
    unfinished = sorted(job_id for (job_id, _), has_ended in dropped.items() if not has_ended)
    if dropped:
        yield f"- Dropped: the cluster took {amount(len(dropped))} later, of which {counted(unfinished)} had not ended."
    of_empty = list(found.of_empty.values()).count(False)
    if found.of_empty:
        yield (
            f"- Dropped: the cluster took {amount(len(found.of_empty))} while it ran without its data, of which "
            f"{of_empty:,} had not ended. Their ids may now mean other jobs."
        )
    if source is None or not (unfinished or of_empty):
        return
    if isinstance(source, Folder):
        when, at = "Once the archiver follows the restored cluster", time_text(found.moment.time_ms)
    else:
        when, at = "On this machine", str(found.moment.index)
    times = "--at", at, "--restored-after", time_text(found.last_ms)
    command = shlex.join(["cqueue", "inspect", str(source.path), *times])
    yield f"  {when}, `{command}` writes them for `cqueue enqueue --file`."
