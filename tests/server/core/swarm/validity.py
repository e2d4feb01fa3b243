"""Turns a struct with random fields into the nearest one that the HTTP API can send to the state machine."""

from __future__ import annotations

from functools import singledispatch

from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys, Options, Unique
from cqueue.server.core.types.settings import RETRY_DEFAULTS

CURRENT, STALE = 1, 2
"""These stand for a job's lease token and for an older one, so that a case stays valid while it is shrunk."""
DEFAULTS = ("max_attempts", "backoff", "on_failure", "cleanup_max_attempts", "cleanup_backoff")


@singledispatch
def valid(struct):
    return struct


@valid.register
def _group_keys(keys: GroupKeys):
    if keys.shared:
        return GroupKeys(keys.fairness, shared=keys.shared, weight=keys.weight)
    return GroupKeys(keys.fairness, keys.limit) if keys.fairness or keys.limit else None


@valid.register
def _unique(unique: Unique):
    if unique.scope == "window":
        return replace(unique, window_ms=unique.window_ms or 1_000)
    return replace(unique, window_ms=0)


@valid.register
def _options(options: Options):
    if options.delay_ms:
        options = replace(options, run_at_ms=0)
    if options.unique is None:
        options = replace(options, debounce_ms=None)
    if options.debounce_ms is None or options.unique.scope != "unfinished":
        options = replace(options, follows_run=False)
    if options.unique is None or options.unique.scope != "unfinished" or options.follows_run:
        options = replace(options, shares_key=False)
    return None if options == Options() else options


@valid.register
def _held(held: ops.Held):
    lease = held.id, held.lease_token
    if held.parked:
        parked = {"parked": held.parked[:200], "has_unfit_payload": held.has_unfit_payload}
        return ops.Held(*lease, held.delay_ms, used=held.used, **parked)
    if held.pause_ms:
        return ops.Held(*lease, used=held.used, pause_ms=held.pause_ms, pauses_queue=held.pauses_queue)
    if held.is_unbegun:
        return ops.Held(*lease, is_unbegun=True)
    if held.waits:
        held = replace(held, wait_for="", delay_ms=0)
    return replace(held, pauses_queue=False)


@valid.register
def _failed_attempt(failed: ops.FailedAttempt):
    return failed if failed.retryable else replace(failed, retry_in_ms=None)


@valid.register
def _report(report: ops.Report):
    steps = dict(report.steps)
    if report.step_errors:
        errors = {error.name: error for error in report.step_errors if error.name not in steps}
        report = replace(report, step_errors=tuple(errors.values()))
    if report.defaults:
        report = replace(report, defaults=Options(**{name: getattr(report.defaults, name) for name in DEFAULTS}))
    return replace(report, steps=tuple(steps.items()), note=report.note and report.note[: constants.NOTE_CHARS_MAX])


@valid.register
def _spawning(item: ops.Spawning):
    lease = {"id": item.id, "lease_token": item.lease_token or CURRENT}
    item = replace(item, jobs=_with_known_parents(item.jobs), **lease)
    if item.step or not (item.conclusion and item.if_unread):
        item = replace(item, if_unread=(), if_unread_from=0)
    if item.step:
        gathers = ops.Held(**lease, delay_ms=constants.DELAY_MS_MAX, wait_for=item.step)
        return replace(item, conclusion=None, held=item.held and gathers)
    item = replace(item, at_once=0)
    if item.held and not item.conclusion:
        return replace(item, offset=0, held=replace(item.held, is_unbegun=False, answers_read=(), **lease))
    return replace(item, offset=0, held=None, conclusion=replace(item.conclusion or ops.Conclusion(0), **lease))


@valid.register
def _spawn(spawn: ops.Spawn):
    return replace(spawn, jobs=spawn.jobs[:1])


@valid.register
def _enqueue(enqueue: ops.Enqueue):
    return replace(enqueue, jobs=_with_known_parents(enqueue.jobs))


def _with_known_parents(news):
    """Within a request, a job can depend only on earlier jobs."""
    news = list(news)
    for at, new in enumerate(news):
        if new.options and new.options.depends_on:
            parents = tuple(parent for parent in new.options.depends_on.parents if -parent < at)
            depends_on = replace(new.options.depends_on, parents=parents) if parents else None
            news[at] = replace(new, options=valid(replace(new.options, depends_on=depends_on)))
    return news


@valid.register
def _dequeue(dequeue: ops.Dequeue):
    return replace(dequeue, weights=dequeue.weights and dequeue.weights[: len(dequeue.queues)])


@valid.register
def _changes(changes: ops.Changes):
    if changes.delay_ms is not None:
        changes = replace(changes, run_at_ms=None)
    if not changes.from_step:
        changes = replace(changes, drop_answers=False)
    changes = replace(changes, **dict.fromkeys(changes.of_queue))
    return ops.Changes(priority=1) if changes == ops.Changes() else changes


@valid.register
def _redrive(redrive: ops.Redrive):
    if redrive.force or redrive.payload:
        redrive = replace(redrive, by_filter=False)
    return replace(redrive, failed_steps=False) if redrive.from_step else replace(redrive, drop_answers=False)


@valid.register
def _answer(answer: ops.AnswerStep):
    if answer.message_id:
        return replace(answer, name=answer.name.partition("#")[0], replace=False)
    return replace(answer, ids=answer.ids[:1]) if answer.replace else answer


@valid.register
def _set_queue(change: ops.SetQueue):
    change = replace(change, **{name: RETRY_DEFAULTS[name] for name in change.set_to_default})
    return replace(change, dead_letter_queue="") if change.dead_letter_queue == change.queue else change


@valid.register
def _set_schedule(change: ops.SetSchedule):
    job = change.settings.job
    options = job.options or Options()
    tags = {**(options.tags or {}), "schedule": change.name}
    options = replace(options, delay_ms=0, run_at_ms=0, depends_on=None, debounce_ms=None, follows_run=False, tags=tags)
    return replace(change, settings=replace(change.settings, job=replace(job, options=options)))
