"""Celery's result backend for `cqueue://`: the states and results of tasks, groups, and chords.

Each task of a chord adds its result to a set, under its own id, so a task that runs twice counts once. The first task
that finds the set complete claims the chord, and sends the body. If its worker dies, the task's job returns, and the
next worker sends the body again, with the same unique key.
"""

import math
import threading
import time
from collections.abc import Iterable
from functools import cached_property
from operator import itemgetter
from typing import Any, Final
from uuid import uuid4

from celery import exceptions, signals, states
from celery.app.task import Context
from celery.canvas import maybe_signature
from celery.result import GroupResult, allow_join_result
from kombu import Connection
from kombu.exceptions import EncodeError, OperationalError
from kombu.utils.functional import maybe_list

from cqueue import logs
from cqueue.celery.broker import TOO_LARGE, code_of, inherited_tags, passing_on, sending_once
from cqueue.celery.cancellations import RECORD_S, Cancellations
from cqueue.celery.erased_chords import body_in, chord_of, record_of, signatures_in
from cqueue.celery.messages import tags_of
from cqueue.celery.polling import Meta, PollingBackend
from cqueue.celery.store import CHORD_RECORD, Store, Tags, Value
from cqueue.celery.transport import Transport
from cqueue.client.models import Job
from cqueue.errors import Refused

log = logs.of(__package__)

CHORD_S: Final = 7 * 86_400
"""How long an unfinished chord is kept at least, without `result_chord_expires`."""
_DONE: Final = "done"
_CHILDREN_APART: Final = "has_children_apart"
"""The field of a result whose list of subtasks is too long to be stored with it."""


class Backend(PollingBackend):
    """Stores results in a cluster. Its URL and options are those of a broker."""

    key_t = str
    supports_autoexpire = supports_native_join = supports_result_compression = supports_failure_expires = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        super().__init__(app, url=url or "cqueue://", **{"expires_type": float, **options})
        given = app.conf.result_backend_transport_options
        self._transport = Connection(self.url, transport_options=given).transport
        self._store = Store(self._transport.broker)
        chord_s, failure_s = app.conf.get("result_chord_expires"), app.conf.get("result_failure_expires")
        self._chord_s = self.prepare_expires(chord_s or max(self.expires or 0, CHORD_S), float)
        self._failure_s = None if failure_s is None else self.prepare_expires(failure_s, float)
        self.thread_safe = True

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Meta | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:  # noqa: FBT001, FBT002 - Celery's signature
        """The URL, by default without its token."""
        return str(self.url if include_password else Connection(self.url).as_uri())

    def mget(self, keys: Iterable[str]) -> list[Value | None]:
        """The values of several keys; None for a key without a value."""
        return self._store.get_many([*keys])

    def set(self, key: str, value: Value) -> None:
        """Store a value for `result_expires`."""
        self._store.put_in_parts(key, value, self.expires)

    def delete(self, key: str) -> None:
        """Delete a value."""
        self._store.delete([key])

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **_: Any
    ) -> None:
        """Store a state. What Celery adds to the result never makes it too large: the task has done its work."""
        meta = {**self._get_result_meta(result, state, traceback, request), "task_id": task_id}
        tags = _tags_for(request)
        try:
            self._put_meta(meta, tags)
        except EncodeError:
            if not any(map(meta.get, ("children", "args", "kwargs"))):
                raise
            if meta["children"]:
                self.set(self.get_key_for_task(task_id, ".children"), self.encode(meta["children"]))
            extended = dict.fromkeys(meta.keys() & {"args", "kwargs"})  # from `result_extended`
            self._put_meta({**meta, **extended, "children": [], _CHILDREN_APART: bool(meta["children"])}, tags)

    def _put_meta(self, meta: Meta, tags: Tags) -> None:
        """Never replace a success. The base class reads before each write for that, which costs a request."""
        key, value = self.get_key_for_task(meta["task_id"]), self.encode(meta)
        has_own_expiry = self._failure_s is not None and meta["status"] == states.FAILURE
        kept_s = self._failure_s if has_own_expiry else self.expires
        try:
            is_new = self._store.put(key, value, kept_s, replace=False, tags=tags)
        except OperationalError as error:
            if code_of(error) == TOO_LARGE:  # Celery stores an `EncodeError` as the task's failure.
                raise EncodeError(f"the result cannot be stored: {error}") from error
            raise
        if not is_new and self.stored_meta(meta["task_id"])["status"] != states.SUCCESS:
            self._store.put(key, value, kept_s, tags=tags)

    def stored_meta(self, task_id: str) -> Meta:
        """The state and the result that a worker has stored for a task."""
        meta = dict(super()._get_task_meta_for(task_id))
        if meta.pop(_CHILDREN_APART, False):
            meta["children"] = self.decode(self.get(self.get_key_for_task(task_id, ".children"))) or []
        return meta

    def _get_task_meta_for(self, task_id: str) -> Meta:
        meta = self.stored_meta(task_id)
        return self._cancellations.corrected(task_id, meta) if self._cancellations else meta

    @cached_property
    def _cancellations(self) -> Cancellations | None:
        transport = self.app.connection_for_read().transport
        return Cancellations(self, transport.broker) if isinstance(transport, Transport) else None

    # -- chords --------------------------------------------------------------------------------------

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        """Store the chord's record, and the shape of nested groups. A header from a generator must not be consumed."""
        group_id, results = header_result_args
        self._put_record(group_id, body)
        if type(results) in {list, tuple} and any(isinstance(each, GroupResult) for each in results):
            shape = self.encode({"result": self.app.GroupResult(group_id, results).as_tuple()})
            self._store.put_in_parts(self.get_key_for_group(group_id), shape, self._chord_s)

    def _put_record(self, group_id: str, body: Any) -> None:
        """Store the body for the case that a task is erased; see `erased_chords`. The chord also works without."""
        key, options = self.get_key_for_task(group_id, CHORD_RECORD), body["options"]
        tags = tags_of(options.get("headers")) or inherited_tags()
        try:
            record = record_of(body, options.get("serializer") or self.app.conf.task_serializer)
            self._store.put(
                key, record, self._chord_s, into=self._broken, tags=tags, chord=chord_of([body]), is_ready=False
            )
        except (EncodeError, OperationalError) as error:
            if isinstance(error, OperationalError) and code_of(error) != TOO_LARGE:
                raise
            log.warning("chord_not_recorded", group_id=group_id, why=type(error).__name__)

    @property
    def _broken(self) -> str:
        """The name of the set with the records that an erasure has woken."""
        return str(self.get_key_for_chord("record"))

    def keep_failing_broken_chords(self) -> None:
        """Fail the chords that have lost a task to an erasure. A thread of each worker runs this."""
        while True:
            try:
                self._store.consume(self._broken, self._fail_broken_chord)
            except Exception as error:  # noqa: BLE001 - the next round tries again
                log.warning("broken_chords_not_checked", why=repr(error))
            time.sleep(RECORD_S)

    def _fail_broken_chord(self, record: Job) -> None:
        group_id = str(record.unique_key).removeprefix(self.task_keyprefix).removesuffix(CHORD_RECORD)
        store, chord = self._store, self.get_key_for_chord(group_id)
        claim = f"{chord}.claim"
        store.put(claim, CHORD_RECORD, self._chord_s, replace=False)
        if store.get(claim) != CHORD_RECORD:  # The last task has ended just before the erasure.
            return
        if store.get(chord) != _DONE:
            body = maybe_signature(body_in(store.value_of(record) or "", self.app.conf.accept_content), app=self.app)
            try:
                raise exceptions.ChordError("A task of the chord was erased")  # noqa: TRY301 - Celery reads the stack
            except exceptions.ChordError as error:
                log.warning("chord_failed", group_id=group_id, why=repr(error))
                with passing_on(record.tags):
                    self._fail_body(body, error)
            self.set(chord, _DONE)
        store.delete([*store.members(chord, store.count(chord)), claim])

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Store the number of a chord's tasks. Celery does that before it sends the last one."""
        self._store.put(self.get_key_for_chord(group_id), str(chord_size), self._chord_s)

    def add_to_chord(self, group_id: str, result: Any) -> None:
        """Let a chord wait for one more task."""
        added = self.get_key_for_chord(group_id, ".added")
        self._store.put(f"{added}.{result.id}", "", self._chord_s, into=added)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        """Count a task of a chord, and after the last task send the body. This may be repeated for a task."""
        if not (request.group and request.id):
            return
        store, chord = self._store, self.get_key_for_chord(request.group)
        own, added, claim = f"{chord}.part.{request.id}", f"{chord}.added", f"{chord}.claim"
        part = self.encode([request.group_index, request.id, state, self.encode_result(result, state)])
        store.put(
            own,
            part,
            self._chord_s,
            replace=state == states.SUCCESS,
            into=chord,
            tags=tags_of(request),
            chord=request.group,
        )
        if (size := store.get(chord)) == _DONE:
            store.delete([own])
            return
        if (
            size is None
            or (count := store.count(chord)) < int(size)
            or count < int(size) + (more := store.count(added))
        ):
            return
        record = self.get_key_for_task(request.group, CHORD_RECORD)
        if store.is_woken(record):  # A task was erased while it ran. `keep_failing_broken_chords` ends the chord.
            return
        store.put(claim, f"{uuid4()} {request.id}", self._chord_s, replace=False)
        key, _space, claimant = str(store.get(claim)).partition(" ")
        if claimant != request.id:
            return
        parts = store.members(chord, count)
        if len(parts) == count:  # Otherwise an earlier claimant has ended the chord meanwhile.
            shared = set.intersection(*[set(part.tags.items()) for part in parts.values()])
            with passing_on(dict(shared)):  # The body belongs to none of the chord's tasks alone.
                self._send_body(request, [self.decode(store.value_of(part)) for part in parts.values()], key)
        self.set(chord, _DONE)
        store.delete([*parts, *store.members(added, more), claim, record])

    def _call_task_errbacks(self, request: Any, *arguments: Any, **options: Any) -> None:
        """Pass a task's tags on even if its worker calls the errbacks, because the task's process has died."""
        with passing_on(_tags_for(request)):
            super()._call_task_errbacks(request, *arguments, **options)

    def mark_as_revoked(self, task_id: str, reason: str = "", request: Any = None, **options: Any) -> None:
        """Pass a revoke on like a failure. Otherwise the rest of a chain, and chords around it, would never end."""
        options = {"state": states.REVOKED, "call_errbacks": False, **options}
        self.mark_as_failure(task_id, exceptions.TaskRevokedError(reason), request=request, **options)

    def resume_chord(self, request: Any) -> None:
        """Count a task whose process has died after it had stored its success."""
        if request.chord and (meta := self.stored_meta(request.id))["status"] == states.SUCCESS:
            self.on_chord_part_return(request, states.SUCCESS, meta["result"])

    def _send_body(self, request: Any, parts: list[Any], key: str) -> None:
        body = maybe_signature(request.chord, app=self.app)
        parts.sort(key=lambda part: math.inf if part[0] is None else part[0])
        try:
            results = [self._result_of(*part[1:]) for part in parts]
            if (nested := self.restore_group(request.group, cache=False)) is not None:
                with allow_join_result():
                    timeout_s = self.app.conf.result_chord_join_timeout
                    results = nested.join_native(timeout=timeout_s and float(timeout_s))
            with sending_once(key):
                body.delay(results)
        except Exception as error:
            if isinstance(error, OperationalError) and not isinstance(error.__cause__, Refused):
                raise  # The body may have been added. The task's job returns, or can be redriven.
            log.warning("chord_failed", group_id=request.group, why=repr(error))
            is_of_part = isinstance(error, exceptions.ChordError)
            self._fail_body(body, error if is_of_part else exceptions.ChordError(f"Callback error: {error!r}"))

    def _fail_body(self, body: Any, error: Exception) -> None:
        """Fail a body, and count its tasks for an outer chord, which Celery would leave unfinished for ever.

        Celery copies the errbacks of the outer chord to the body. The copies are dropped, so that none runs twice.
        """
        unsent, call_of = [*signatures_in(body)], itemgetter("task", "args", "kwargs")
        outer = [call_of(errback) for each in unsent for errback in _errbacks_of(each["options"].get("chord"))]
        for each in unsent:
            each["options"]["link_error"] = [errback for errback in _errbacks_of(each) if call_of(errback) not in outer]
        if not body.id:  # A chain has no id of its own, but Celery 5.3 to 5.5 need one to store the error.
            body["options"]["task_id"] = str(uuid4())
        self.chord_error_from_stack(body, error)
        for options in [each["options"] for each in unsent if not each.get("subtask_type")]:
            if task_id := options.get("task_id"):
                task = Context(options, id=task_id, group=options.get("group_id"), chain=None)
                is_open = self.stored_meta(task_id)["status"] not in states.READY_STATES
                self.mark_as_failure(task_id, error, request=task, store_result=is_open, call_errbacks=False)

    def _result_of(self, task_id: str, state: str, result: Any) -> Any:
        if state in states.PROPAGATE_STATES:
            cause = self.exception_to_python(result)
            raise exceptions.ChordError(f"Dependency {task_id} raised {cause!r}") from cause
        return result


def _tags_for(request: object) -> dict[str, str]:
    """The tags of the task that Celery's `request` describes, or else those that the caller passes on."""
    return (tags_of(request) if isinstance(request, Context) else {}) or inherited_tags()


def _errbacks_of(signature: Any) -> list[Any]:
    return maybe_list(signature and signature["options"].get("link_error")) or []


@signals.worker_ready.connect(weak=False)  # type: ignore[untyped-decorator]
def _start_upkeep(sender: Any, **_: Any) -> None:
    if isinstance(backend := sender.app.backend, Backend):
        if backend._cancellations is not None:
            threading.Thread(target=backend._cancellations.keep_recording, name="cqueue-cancels", daemon=True).start()
        threading.Thread(target=backend.keep_failing_broken_chords, name="cqueue-chords", daemon=True).start()
        backend._transport.transient.shorten_retention(backend._store.queue)  # noqa: SLF001 - cqueue's own
