"""Stores the steps of a job: named checkpoints, such as results and answers, from which its next attempt resumes.

    result     stored by a consumer with its progress; the first value of a name stays
    error      of a step whose consumer went on without a result; it keeps the place of the step's first error
    answer     stored by another client; it ends the waits for its name
    message    an answer with an id, which queues behind the earlier ones; see `cqueue.server.core.lifecycle.mailbox`
    timeout    stored when the time of a wait is over; the name can be waited for again
    children   the ids of jobs that a consumer has brought; a wait for the name ends when all of these have ended

A job that is released with waits sleeps until the first of them ends. The others go on, each until the time that was
fixed when it began. `cqueue.server.core.lifecycle.steps` describes how the outcomes of one name are numbered.
"""

import json
from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from cqueue.server.core.lifecycle import eviction, mailbox, repairs, rewinds, tries
from cqueue.server.core.lifecycle.cleanups import drop_action
from cqueue.server.core.lifecycle.finished_lists import resized
from cqueue.server.core.lifecycle.steps import (
    NULL,
    StoredSteps,
    awaited_names,
    errors_name,
    next_outcome,
    numbered,
    outcomes_of,
    replace_steps,
    set_steps,
    steps_of,
    waits_of,
    with_step,
)
from cqueue.server.core.lifecycle.transitions import unindexed
from cqueue.server.core.memory.job_memory import STEP_BYTES, add_step, wait_chars
from cqueue.server.core.state.children import Ranges, gathered_name, groups_of, open_groups, ranges_of, timeout_name
from cqueue.server.core.state.failing import tries_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BLOCKED, CONCLUDED, FINISHED, IN_PROGRESS, Job, Step, Wait
from cqueue.server.core.types.operations import AnswerStep, Held, NewWait, Report
from cqueue.server.core.types.results import Refusal

# -- by the consumer -------------------------------------------------------------------------------


def store_report(state: State, job: Job, report: Report) -> Refusal | None:
    """Store the step results and step errors of a progress report, or refuse the report and store none of them.

    They are stored even if there is no memory left, as the results of jobs are: only jobs that end free memory.
    """
    stored, new = steps_of(job), _new_steps(state, job, report)
    if isinstance(new, Refusal):
        return new
    errors = report.step_errors or ()
    removed = {error.name for error in errors if error.value is None}
    has_errors = job.with_details().has_step_errors or bool(report.step_errors)
    kept = _kept_beside(stored, new, removed) if has_errors else stored
    others = {name: step for name, step in kept.items() if name not in new}
    if refusal := check_step_limits(state, job, others, [step.value for step in new.values()]):
        return refusal
    if new:
        added_bytes = sum([len(step.value) for step in new.values()])
        eviction.evict_to_fit(state, added_bytes, only_concluded=state.rules.full_cluster_takes_results)
    _store(state, job, kept if has_errors else None, new, tries_are_attempts=report.tries_are_attempts)
    return None


def _store(state: State, job: Job, kept: StoredSteps | None, new: StoredSteps, *, tries_are_attempts: bool) -> None:
    """Add new steps to a job. kept: the stored steps that remain, or None if no errors are involved."""
    details, before = job.with_details(), tries_of(job)
    failed = [name for name, step in new.items() if _is_new_try(job, name, step)]
    if kept is None:
        for name, step in new.items():
            add_step(job, name, step, state.account_of(job))
    else:
        counted = _with_retries(job, new, failed) if state.rules.jobs_record_tries else new
        replace_steps(state, job, {**kept, **counted}, details.waits)
    has_progress = not all(step.is_error for step in new.values())
    if tries_are_attempts:
        has_progress = any(step.kind != "retry" for step in new.values())
        failed = []  # The failure of the attempt is about to count.
    if state.rules.steps_renew_attempts and has_progress:
        details.uncounted_attempts, details.throttles = job.attempt - 1, 0
    tries.note_steps(state, job, before, has_progress=has_progress, failed=failed)


def _is_new_try(job: Job, name: str, step: Step) -> bool:
    """Whether a step is a failed try that will be retried, and no repeated report of the same lease."""
    stored = steps_of(job).get(name)
    is_repeat = stored is not None and stored.value == step.value and stored.at_ms >= job.started_ms
    return step.kind == "retry" and not is_repeat


def _with_retries(job: Job, new: StoredSteps, failed: list[str]) -> StoredSteps:
    """The new steps, each with the retries of the error that it replaces, and one more if it is among `failed`."""
    retries = Counter(failed)
    retries.update({name: steps_of(job)[name].retries for name in new if name in steps_of(job)})
    return {name: replace(step, retries=retries[name]) for name, step in new.items()}


def _kept_beside(stored: StoredSteps, new: StoredSteps, removed: set[str]) -> StoredSteps:
    """The stored steps that remain after a report adds the steps `new` and removes the errors named in `removed`.

    The error of a step that gets a result stays in its place, under another name. So a job that starts again from a
    later step does not repeat the calls that had failed before that step.
    """
    kept: dict[str, Step] = {}
    for name, step in stored.items():
        has_result = name in new and not new[name].is_error
        if has_result and step.kind == "error" and not outcomes_of(stored, errors_name(name)):
            kept[errors_name(name)] = step
        elif not step.is_error or not (has_result or name in removed):
            kept[name] = kept.get(name, step)
    return kept


def _new_steps(state: State, job: Job, report: Report) -> dict[str, Step] | Refusal:
    """The steps that a report adds to a job, or a refusal if one of them conflicts with a stored value."""
    stored = steps_of(job)
    new: dict[str, Step] = {}
    for error in report.step_errors or ():
        if error.value is not None:
            if outcomes_of(stored, error.name):
                return step_exists(job, error.name)
            new[error.name] = Step(error.value, state.now_ms, job.attempt, "retry" if error.will_retry else "error")
    for name, value in report.steps:
        first = stored[name] if outcomes_of(stored, name) else new.get(name)
        if first is None:
            new[name] = Step(value, state.now_ms, job.attempt, "" if report.step_errors is None else "result")
        elif not _is_same(state, first.value, value):
            return step_exists(job, name)
    if state.rules.steps_have_times:
        for name, run_ms in report.step_times:
            if name in new:
                new[name] = replace(new[name], run_ms=run_ms)
    return new


def store_answers_read(state: State, job: Job, report: Report | Held) -> None:
    """Give the early answers that a consumer has read their places among the steps."""
    if report.answers_read:
        steps = rewinds.with_answers_read(steps_of(job), report.answers_read)
        replace_steps(state, job, steps, job.with_details().waits)


def wanted_waits(held: Held) -> tuple[NewWait, ...]:
    """All waits that a release asks for: `held.waits`, and the wait that `held.wait_for` abbreviates."""
    return (NewWait((held.wait_for,), held.delay_ms), *held.waits) if held.wait_for else held.waits


def has_gathered(state: State, job: Job, names: tuple[str, ...]) -> bool:
    """Whether one of the named steps has child jobs, and all of those children have ended."""
    groups = [ranges_of(steps_of(job).get(name)) for name in names]
    return any(ranges and not state.children.unfinished(ranges) for ranges in groups)


def begin_waits(state: State, job: Job, wanted: Collection[NewWait]) -> int | Refusal:
    """Begin the waits of a leased job. Returns the ms until its first wait ends, or 0 if one is already answered."""
    steps, details = steps_of(job), job.with_details()
    waits = {wait.names: wait for wait in details.waits}
    is_answered = False
    for wait in wanted:
        if _count_answers(state, steps, wait) > wait.answers_seen or has_gathered(state, job, wait.names):
            is_answered = True
        elif with_answer := rewinds.with_kept_answer(steps, wait.names):
            is_answered, steps = True, with_answer
        elif wait.names not in waits or waits[wait.names].number < wait.number:
            waits[wait.names] = Wait(wait.names, state.now_ms + wait.delay_ms, job.is_dead_letter, wait.number)
    has_new_waits = tuple(waits.values()) != details.waits
    if has_new_waits:
        timeouts = [NULL] * sum(map(len, waits))
        if refusal := check_step_limits(state, job, steps, timeouts):
            return refusal
    if (has_new_waits and state.rules.waits_are_stored) or steps != steps_of(job):
        replace_steps(state, job, steps, tuple(waits.values()))
    if is_answered:
        return 0
    first = min(waits.values(), key=lambda wait: wait.ends_ms)
    details.waits_for = first.names[0]
    return max(first.ends_ms - state.now_ms, 0)


def _count_answers(state: State, steps: Mapping[str, Step], wait: NewWait) -> int:
    """How many of the stored outcomes count as answers to a wait."""
    names = list(wait.names)
    if state.rules.gathers_refuse_answers:
        names = [name for name in names if not ranges_of(steps.get(name))]
    outcomes = [steps[each] for name in names for each in outcomes_of(steps, name)]
    answers = [each for each in outcomes if each.kind != "children"]
    if state.rules.timeout_is_no_answer:
        answers = [each for each in answers if not each.is_timeout]
    return len(answers)


# -- by other clients ------------------------------------------------------------------------------


def _check_answerable(job: Job, name: str) -> Refusal | None:
    """Refuse an answer under one of the names that belong to a step with children: only the children end that wait."""
    for group in groups_of(job):
        if name in {group, numbered(group, 2), gathered_name(group), timeout_name(group)}:
            return Refusal("step_exists", f"the step {group} of job {job.id} has children, and takes no answer")
    return None


def is_repeated(state: State, job: Job, answer: AnswerStep) -> bool:
    """Whether the job has this answer already. A web hook that is delivered twice must not count twice."""
    steps = {} if answer.replace else steps_of(job)
    if answer.message_id:
        return answer.message_id in [step.message_id for step in steps.values()]
    if not state.rules.timeout_is_no_answer:
        return answer.name in steps and steps[answer.name].value == answer.value
    return any(_has_value(state, steps[name], answer.value) for name in outcomes_of(steps, answer.name))


def _has_value(state: State, outcome: Step, value: bytes) -> bool:
    """Whether the outcome of a wait is an answer with this value, or was one until an operator replaced it."""
    values = () if outcome.is_timeout else (outcome.value, outcome.former)
    return any(_is_same_answer(state, each, value) for each in values if each)


def _check_repetition(state: State, job: Job, name: str) -> Refusal | None:
    """Refuse a repeated answer if the job has asked again. Only the sender knows which question the answer is for."""
    steps = steps_of(job)
    if not state.rules.ambiguous_answers_are_refused or job.status == CONCLUDED:
        return None
    if name not in awaited_names(job) and not steps[outcomes_of(steps, name)[-1]].is_timeout:
        return None
    why = f"job {job.id} already got this answer in an earlier wait for {name}, so the request may be a duplicate"
    return Refusal("step_exists", f"{why}: to answer the next wait, use the name {next_outcome(steps, name)}")


def with_stored_name(state: State, job: Job, answer: AnswerStep) -> AnswerStep:
    """The answer `NAME#1` as the answer `NAME`, unless the job's program itself uses the name `NAME#1`."""
    if not (answer.first_wait and state.rules.numbers_address_one_wait):
        return answer
    if answer.name in steps_of(job) or answer.name in awaited_names(job):
        return answer
    return replace(answer, name=answer.first_wait)


def _check_first_wait(state: State, job: Job, answer: AnswerStep) -> Refusal | None:
    """Refuse an answer that is meant only for the first wait for its name, if that wait has ended in another way."""
    steps = steps_of(job)
    if outcomes_of(steps, answer.name):
        is_same = _has_value(state, steps[answer.name], answer.value)
        return None if is_same else _wait_has_ended(job, f"{answer.name}#1")
    if any(answer.name in step.wait and not step.wait_number for step in steps.values()):  # A wait for several names.
        return _wait_has_ended(job, f"{answer.name}#1")
    return _check_plain_answer(state, job, answer)


def _has_timed_out(job: Job, name: str) -> bool:
    """Whether `name`, such as `ok#2`, is the number of a later wait that has timed out."""
    later = outcomes_of(steps_of(job), name.rpartition("#")[0])[1:]
    return name in later and steps_of(job)[name].is_timeout


def _wait_has_ended(job: Job, name: str) -> Refusal:
    return Refusal("step_exists", f"the wait {name} of job {job.id} has ended, with another answer or a timeout")


def check_answer(state: State, job: Job, sent: AnswerStep) -> Refusal | None:
    """Refuse an outside client's answer, unless the job can store it or has it already."""
    answer = with_stored_name(state, job, sent)
    if state.rules.gathers_refuse_answers and (refusal := _check_answerable(job, answer.name)):
        return refusal
    if answer.message_id:
        return _check_message(state, job, answer)
    if state.rules.numbers_address_one_wait and not answer.replace:
        if answer.name != sent.name:
            return _check_first_wait(state, job, answer)
        if _has_timed_out(job, answer.name):
            return _wait_has_ended(job, answer.name)
    return _check_plain_answer(state, job, answer)


def _check_message(state: State, job: Job, message: AnswerStep) -> Refusal | None:
    if is_repeated(state, job, message):
        return None
    if job.status in FINISHED:
        return Refusal("already_finished", f"job {job.id} is {job.status}")
    if job.cancel_requested:  # The sender retries, and can start the workflow anew once the unique key is free.
        return Refusal("mailbox_full", f"job {job.id} is being cancelled, and takes no more messages")
    steps, (name, ended) = steps_of(job), _place_of(state, job, message)
    if name in steps or (message.name in steps and steps[message.name].attempt):
        return Refusal("step_exists", f"job {job.id} has a step {message.name}, so a message needs another name")
    return _check_capacity_for_message(state, job, message, is_awaited=bool(ended))


def _check_capacity_for_message(state: State, job: Job, message: AnswerStep, *, is_awaited: bool) -> Refusal | None:
    """An awaited message passes the limits on unread messages, because the job may read no others until it has this."""
    steps = steps_of(job)
    needs = {job.queue: STEP_BYTES + len(message.value)}
    over_limit = check_step_limits(state, job, steps, [message.value])
    if is_awaited:
        return over_limit or eviction.check_quotas(state, needs, eviction.MARGIN)
    if limit := mailbox.why_full(steps, message.name, message.value, state.queues[job.queue].settings.max_steps_bytes):
        return Refusal("mailbox_full", f"job {job.id} may have {limit}: send the message again later")
    if over_limit:  # The job may be about to hand its unique key to a next job.
        return Refusal("mailbox_full", over_limit.detail)
    return eviction.check_quotas(state, needs, eviction.FULL)


def _check_plain_answer(state: State, job: Job, answer: AnswerStep) -> Refusal | None:
    if is_repeated(state, job, answer):
        return _check_repetition(state, job, answer.name)
    if job.status == CONCLUDED or (job.status in FINISHED and not state.rules.failed_jobs_take_answers):
        return Refusal("already_finished", f"job {job.id} is {job.status}")
    steps, (name, ended) = steps_of(job), _place_of(state, job, answer)
    earlier = outcomes_of(steps, answer.name)
    is_closed = bool(earlier) and not ended
    if is_closed and state.rules.timeout_is_no_answer:
        is_closed = not steps[earlier[-1]].is_timeout
    if answer.replace:
        refusal = _check_replaceable(job, name)
    else:
        refusal = step_exists(job, answer.name) if is_closed or ranges_of(steps.get(answer.name)) else None
    others = {each: step for each, step in steps.items() if each != name}
    share = eviction.MARGIN if ended or answer.replace else eviction.FULL
    return (
        refusal
        or check_step_limits(state, job, others, [answer.value])
        or eviction.check_quotas(state, {job.queue: STEP_BYTES + len(answer.value)}, share)
    )


def _check_replaceable(job: Job, name: str) -> Refusal | None:
    if name not in steps_of(job) or not steps_of(job)[name].is_answer:
        return Refusal("step_not_found", f"job {job.id} has no answer {name} to replace")
    if job.status == IN_PROGRESS:
        return Refusal("in_progress", f"job {job.id} is held by a consumer, which may be using the answer {name}")
    return None


def _place_of(state: State, job: Job, answer: AnswerStep) -> tuple[str, list[Wait]]:
    """The name under which an answer is stored, and the waits that it ends."""
    if answer.replace:
        return answer.name, []
    steps = steps_of(job)
    name = next_outcome(steps, answer.name) if state.rules.timeout_is_no_answer else answer.name
    outcome_of = partial(next_outcome, steps)
    return name, [wait for wait in waits_of(job) if name in map(outcome_of, wait.names)]


def store_answer(state: State, job: Job, answer: AnswerStep) -> bool | Refusal:
    """Store a new answer that `check_answer` has accepted. Returns whether it ended a wait or replaced a step."""
    steps, (name, ended) = steps_of(job), _place_of(state, job, answer)
    # An answer that lets a job continue is stored even without free memory. Eviction must not delete this very job.
    has_capacity = eviction.evict_to_fit(state, len(answer.value), only_concluded=job.status in FINISHED)
    if not (has_capacity or ended or answer.replace):
        return eviction.cluster_full(state)
    waits = tuple([wait for wait in job.with_details().waits if wait not in ended])
    if answer.replace:
        step = replace(steps[name], value=answer.value, former=steps[name].former or steps[name].value)
        change_steps(state, job, {**steps, name: step}, waits)
        repairs.excuse_steps(state, job)
    else:
        names = ended[0].names if ended and state.rules.answers_stay_with_waits else ()
        step = Step(answer.value, state.now_ms, kind="answer" if state.rules.timeout_is_no_answer else "", wait=names)
        replaces_error = name in steps  # An operator has entered the result of a failed step by hand.
        is_new = state.rules.answers_follow_stored_steps and not replaces_error
        is_excused = any(wait.is_excused for wait in ended)
        step = replace(step, is_new=is_new, message_id=answer.message_id, is_excused=is_excused)
        change_steps(state, job, with_step(steps, name, step), waits)
        if replaces_error:
            repairs.excuse_steps(state, job)
    return bool(ended) or name in steps


def hand_over(state: State, job: Job, successor: Job) -> None:
    """Link a concluding job to the new job that has taken over its unique key, and move its unread messages there."""
    if state.rules.jobs_name_successors:
        job.with_details().successor_id = successor.id
    if state.rules.keys_belong_to_types:
        types = dict.fromkeys((*job.with_details().earlier_types, job.type))
        successor.with_details().earlier_types = tuple(types)[: constants.EARLIER_TYPES_MAX]
    if unread := mailbox.unread_messages(steps_of(job)):
        replace_steps(state, job, mailbox.without_unread(steps_of(job)), job.with_details().waits)
        change_steps(state, successor, mailbox.with_messages({}, unread), ())


def check_step(state: State, job: Job, name: str) -> Refusal | None:
    """Return a refusal if a job neither has the step `name` nor waits for it. An empty name is always accepted."""
    if not name or name in steps_of(job) or name in awaited_names(job):
        return None
    if state.rules.rewind_redrives_children and name in map(gathered_name, groups_of(job)):
        return None
    return Refusal("step_not_found", f"job {job.id} has no step {name}")


def forget_steps(state: State, job: Job, first: str, *, drop_answers: bool) -> None:
    """Rewind an unleased job: delete the step `first`, all later steps except outside answers, and all waits.

    Without `drop_answers`, the later answers stay, because their senders would not repeat them. Messages that stay
    close the gaps in their numbers, so that no new message overtakes them.
    """
    kept = rewinds.rewound(steps_of(job), first, state.rules, drop_answers=drop_answers)
    kept = mailbox.with_messages(mailbox.without_unread(kept), mailbox.unread_messages(kept))
    state.children.plan(drop_action(state, job), groups_from(job, first))
    change_steps(state, job, kept, ())
    repairs.note_rewind(state, job)
    job.with_details().waits_for = ""


def forget_failed_steps(state: State, job: Job) -> None:
    """Let an unleased job forget the error of each step that has no result, so that only these steps run again."""
    steps = steps_of(job)
    failed = set(rewinds.failed_steps(steps))
    if failed:
        kept = {name: step for name, step in steps.items() if name not in failed}
        change_steps(state, job, kept, waits_of(job))
        repairs.excuse_steps(state, job)


def groups_from(job: Job, first: str) -> list[Ranges]:
    """The children that a job gives up if it starts again from the step `first`."""
    later = set(rewinds.steps_from(steps_of(job), first))
    return [ranges for name, ranges in groups_of(job).items() if name in later]


def redrive_children(state: State, job: Job) -> None:
    """Let the failed children of a job run again, with a new timeout, unless the job has used their outcomes.

    For a job that waits for a place, that happens only at its release; see `handlers.at_once`.
    """
    if job.status == BLOCKED and job.needs_place:
        return
    groups, steps = open_groups(job), steps_of(job)
    state.children.plan("redrive", groups.values())
    timeouts = steps.keys() & map(timeout_name, groups)
    if timeouts and state.rules.redrive_keeps_all_children:
        timeouts -= groups_of(job).keys()
    if timeouts and state.rules.gathers_time_out:
        kept = {name: step for name, step in steps.items() if name not in timeouts}
        change_steps(state, job, kept, job.with_details().waits)


def end_waits_of_dead_letter(state: State, job: Job) -> None:
    """Let a job that leaves a dead-letter queue forget the waits that began there, and excuse its steps from there."""
    details = job.with_details()
    repairs.excuse_steps_of_dead_letter(state, job)
    change_steps(state, job, steps_of(job), tuple([wait for wait in details.waits if not wait.is_of_dead_letter]))
    details.waits_for = ""


def move_wait(job: Job, name: str | None, ends_ms: int) -> int:
    """Set the end of the wait `name`, or of the wait for which the job sleeps if `name` is None.

    Returns the job's new due time: the end of its earliest wait if it sleeps, otherwise `ends_ms`.
    """
    details = job.with_details()
    name = name or details.waits_for
    details.waits = tuple([replace(wait, ends_ms=ends_ms) if name in wait.names else wait for wait in details.waits])
    if not (details.waits_for and details.waits):
        return ends_ms
    first = min(details.waits, key=lambda wait: wait.ends_ms)
    details.waits_for = first.names[0]
    return first.ends_ms


def awaited_retries(job: Job) -> list[str]:
    """The names of the steps whose backoff has begun and not ended."""
    waits = job.details.waits if job.details is not None else ()
    return [wait.names[0] for wait in waits if tries.is_retry(job, wait.names)]


def change_steps(state: State, job: Job, steps: StoredSteps, waits: tuple[Wait, ...]) -> None:
    """Replace the steps and waits of a job in any status, and reindex it: step errors restrict who may dequeue it."""
    state.mark_if_failed(job)
    with resized(state, job), unindexed(state, job, is_ready=job.with_details().has_step_errors) as details:
        set_steps(details, steps, waits)


def _is_same(state: State, one: bytes, other: bytes) -> bool:
    """Whether two JSON texts are equal, apart from white space between their tokens."""
    if one == other or not state.rules.steps_ignore_white_space:
        return one == other
    try:
        return msgspec.json.format(one, indent=-1) == msgspec.json.format(other, indent=-1)
    except msgspec.DecodeError:  # The API lets only JSON through, but applying an entry must never raise.
        return False


def _is_same_answer(state: State, one: bytes, other: bytes) -> bool:
    """Whether two JSON texts are equal, apart from white space and the order of keys."""
    if one == other or not state.rules.answers_ignore_key_order:
        return _is_same(state, one, other)
    # Numbers stay bytes, so that none is rounded, and 1 differs from both `true` and "1".
    decode = json.JSONDecoder(parse_int=str.encode, parse_float=str.encode).decode
    try:
        one, other = msgspec.json.format(one, indent=-1), msgspec.json.format(other, indent=-1)
        return len(one) == len(other) and decode(one.decode()) == decode(other.decode())  # decoding is slow
    except msgspec.DecodeError, ValueError:
        return one == other


def step_exists(job: Job, name: str) -> Refusal:
    """The refusal to change a step."""
    return Refusal("step_exists", f"the step {name} of job {job.id} has another value")


def check_step_limits(state: State, job: Job, kept: StoredSteps, new: list[bytes]) -> Refusal | None:
    """Return a refusal if the `kept` steps and the `new` values exceed a job's limits on steps; otherwise None."""
    if new and len(kept) + len(new) > constants.STEPS_MAX:
        return Refusal("steps_full", f"job {job.id} may have {constants.STEPS_MAX} steps")
    values = [*(step.value for step in kept.values()), *new] if new else []
    bytes_max, setting = constants.STEPS_BYTES_MAX, ""
    if state.rules.queues_limit_steps:
        bytes_max, setting = state.queues[job.queue].settings.max_steps_bytes, ", the max_steps_bytes of its queue"
    if values and sum(map(len, values)) + (wait_chars(job.details) if job.details else 0) > bytes_max:
        return Refusal("steps_full", f"the steps of job {job.id} may have {bytes_max} bytes{setting}")
    return None
