"""Routes that change jobs: enqueue, dequeue, and the actions on jobs by id or by filter.

docs/reference/api/jobs.md is their contract.
"""

from dataclasses import replace
from functools import partial
from shlex import quote
from typing import Any, Final, cast

import msgspec
from msgspec import Struct, structs

from cqueue.errors import CqueueError
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.log_entry import is_long
from cqueue.server.core.types.operations import AnswerStep, Dequeue, Extend, Progress, Purge, SendMessage, Spawn
from cqueue.server.core.types.queries import Preview
from cqueue.server.core.types.results import Dequeued, Done, Refusal, Settled
from cqueue.server.node.ipc import BY_REFERENCE, FIRST, LOAD, NEXT, OPERATE, SETTLE, Next, decode_first, encode, key_of
from cqueue.server.web.auth.principal import AUDIT_FIELDS, CANCELLERS, CONSUMERS, OPERATORS, PRODUCERS, principal_of
from cqueue.server.web.clusters.settings import copy_settings, foreign_queues
from cqueue.server.web.http import Environ, permits
from cqueue.server.web.http.connection import ClientConnection, client_of
from cqueue.server.web.http.problems import KINDS, Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient, data_of, leases_of, result_of
from cqueue.server.web.replica.link import Ask, Handling, ReplicaReply
from cqueue.server.web.replica.references import Pins, filled, take_pin
from cqueue.server.web.routes.by_filter import settle_matching
from cqueue.server.web.routes.route_spec import (
    DELETED,
    INDEX,
    JOB,
    LOCATION,
    WAITED,
    Application,
    ResponseSpec,
    RouteSpec,
    change_spec,
    route,
)
from cqueue.server.web.schemas import check_in, dequeue, enqueue, job, minimal, outcomes, parameters, settle
from cqueue.server.web.schemas.filters import DryRun, Filter, FilteredAnswer
from cqueue.server.web.schemas.parameters import ActionHeaders, DequeueHeaders, QueryParameters, SettleHeaders
from cqueue.server.web.schemas.settle import VERBS, AnswerVerb, OperatorVerb

_SERVER_FAULT: Final = 500
_SEND_MESSAGES: Final = "To queue several values under one name, send each as a message, with a `message_id`"
_FIND_RECEIVER: Final = (
    ". The workflow has not started, has ended, or may have died; its jobs are listed by"
    " `cqueue list --queue {queue} --unique-key KEY`"
)
_OF_MESSAGE_BY_KEY: Final = ("no_receiver", "mailbox_full", "step_exists", "steps_full", "queue_full")
decode_both: Final = msgspec.msgpack.Decoder(tuple[Refusal | Settled, Refusal | Dequeued]).decode

_NAMES: Final = {verb: f"{verb.replace('-', '_')}_job" for verb in VERBS}
"""The OpenAPI operation id of each action on one job. The id of the action on many jobs adds an `s`."""
_ID: Final = {"id": "$response.body#/id"}
_TO_JOB: Final = dict.fromkeys(
    (
        "get_job",
        "get_history",
        "get_log",
        "explain_job",
        "get_parents",
        "get_children",
        "get_graph",
        "update_job",
        "cancel_job",
        "delete_job",
    ),
    _ID,
)
"""OpenAPI links from a response with a job to the calls that take the job's id."""
_TO_HELD: Final = dict.fromkeys((*_NAMES.values(), "conclude_job_too"), _ID)
_ADDED: Final = (enqueue.EnqueuedAnswer, enqueue.EnqueuedManyAnswer)

ENQUEUE: Final = change_spec(
    {
        201: ResponseSpec("jobs were added", _ADDED, (INDEX, LOCATION), links=_TO_JOB),
        200: ResponseSpec(
            "no job was added: all unique keys are taken, or the array is empty",
            _ADDED,
            (INDEX, LOCATION),
            links=_TO_JOB,
        ),
    },
    "parent_not_found",
    "unique_key_taken",
    "too_many_queues",
    "queue_full",
    "disk_full",
    bodies=(enqueue.OneBody, enqueue.ManyBody),
    roles=PRODUCERS,
    name="enqueue",
    summary="Adds one or more jobs.",
)
DEQUEUE: Final = change_spec(
    {
        200: ResponseSpec(
            "the job or, if the request sets `count`, a list of jobs that may be empty",
            (job.JobAnswer, job.JobsAnswer),
            (INDEX, WAITED),
            links=_TO_JOB | _TO_HELD | {"get_queue": {"name": "$response.body#/queue"}},
        ),
        204: ResponseSpec("no job is available, and the request has no `count`", (), (INDEX, WAITED)),
    },
    "too_many_waiting",
    bodies=(dequeue.Body,),
    headers=DequeueHeaders,
    roles=CONSUMERS,
    name="dequeue",
    summary="Delivers the next job or jobs.",
)


def _for_callers(verb: str, spec: RouteSpec, *types: type[Struct]) -> RouteSpec:
    """Set who may call an action: consumers for actions on leased jobs, producers for `answer`, else only operators.

    If the action takes the field `next`, `types` are added as the responses to requests with that field.
    """
    action = VERBS[verb]
    if isinstance(action, OperatorVerb):
        return spec
    if isinstance(action, AnswerVerb):
        return replace(spec, roles=PRODUCERS)
    spec = replace(spec, roles=CONSUMERS, shed="last")
    if not action.takes_next:
        return spec
    shown = spec.responses[200]
    meaning = f"{shown.meaning}; with `next`, also the next job"
    shown = replace(shown, meaning=meaning, types=(*shown.types, *types), headers=(*shown.headers, WAITED))
    return replace(spec, responses={200: shown}, headers=SettleHeaders)


def _spec_of_one(verb: str, name: str) -> RouteSpec:
    action = VERBS[verb]
    meaning = "the job's current state, or only its outcome if the job is no longer stored or with `return=minimal`"
    spec = change_spec(
        DELETED if verb == "purge" else ResponseSpec(meaning, (job.JobAnswer, outcomes.ResultAnswer)),
        *JOB,
        *action.codes,
        bodies=(action.body_of_one,),
        headers=ActionHeaders,
        body_required=isinstance(action, settle.UpdateVerb | AnswerVerb),
        name=name,
        summary=action.meaning,
    )
    if verb == "cancel":
        return replace(spec, roles=CANCELLERS)
    return _for_callers(verb, spec, outcomes.JobAndNextAnswer, outcomes.ResultAndNextAnswer)


def _spec_of_many(verb: str) -> RouteSpec:
    action = VERBS[verb]
    types = (
        (outcomes.ResultsAnswer, FilteredAnswer)
        if isinstance(action, OperatorVerb | AnswerVerb)
        else (outcomes.ResultsAnswer,)
    )
    spec = change_spec(
        ResponseSpec("one outcome per job or, if the request has a filter, the number of jobs", types),
        *(_OF_MESSAGE_BY_KEY if isinstance(action, AnswerVerb) else ()),
        bodies=(action.body_of_many,),
        body_required=True,
        name=f"{_NAMES[verb]}s",
        summary=f"The same as `POST /jobs/{{id}}/{verb}`, for many jobs.",
    )
    return _for_callers(verb, spec, outcomes.ResultsAndNextAnswer)


OF_MANY: Final = {verb: _spec_of_many(verb) for verb in VERBS}
"""The specifications of `POST /jobs/{verb}`."""


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes to `app`."""
    route(app, "PUT /jobs/enqueue", ENQUEUE)(partial(_enqueue, replica))
    unlinked = {status: replace(response, links={}) for status, response in ENQUEUE.responses.items()}
    as_post = replace(ENQUEUE, responses=unlinked, name="post_enqueue", summary="The same as `PUT /jobs/enqueue`.")
    route(app, "POST /jobs/enqueue", as_post)(partial(_enqueue, replica))
    route(app, "POST /jobs/dequeue", DEQUEUE)(partial(_dequeue, replica))
    of_one = [(f"POST /jobs/<id:job_id>/{verb}", verb, name) for verb, name in _NAMES.items()]
    of_one += [
        ("POST /jobs/conclude/<id:job_id>", "conclude", "conclude_job_too"),
        ("DELETE /jobs/<id:job_id>", "purge", "delete_job"),
    ]
    for path, verb, name in of_one:
        route(app, path, _spec_of_one(verb, name))(partial(_settle_one, replica, verb))
    for verb, spec in OF_MANY.items():
        route(app, f"POST /jobs/{verb}", spec)(partial(_settle_many, replica, verb))


def _enqueue(replica: ReplicaClient, environ: Environ) -> Handling[Answer]:
    operation, many = enqueue.operation_of(replica.read_body(environ))
    encoded = replica.encode_operation(environ, operation)
    if not operation.jobs:
        return Answer(200, enqueue.NO_IDS, (yield from replica.read_index()))
    if replica.router is not None and foreign_queues(operation, replica.router.clusters):
        yield partial(copy_settings, replica.router, environ, operation)
    reply = yield Ask(OPERATE, encoded)
    enqueued, index = result_of(enqueue.decode, reply)
    location = () if many else ((LOCATION, f"/jobs/{enqueued.ids[0]}"),)
    status, body = enqueue.answer(enqueued, many=many)
    return Answer(status, body, index, location)


def _note_load(replica: ReplicaClient, environ: Environ, wanted: Dequeue | None = None, ended: int = 0) -> None:
    """Pass the header `Consumer-Load` on to the replica, ahead of the request. `wanted` is its dequeue."""
    if check_in.LOAD in environ:
        replica.link.notify(LOAD, encode(check_in.load_of(environ, None if wanted is None else key_of(wanted), ended)))


def _dequeue(replica: ReplicaClient, environ: Environ) -> Handling[Answer]:
    operation, encoded, many, wait_ms, headers = dequeue.read(environ, replica.read_body(environ))
    caller = client_of(environ)
    wanted = replica.encode_operation(environ, operation, encoded)
    _note_load(replica, environ, operation)
    # Otherwise idle consumers with thousands of types would keep ending each other's waits.
    if permits.PERMIT in environ:
        environ[permits.PERMIT].end()
    pins: Pins = {}
    jobs, index = yield from replica.dequeuing(wanted, wait_ms, caller, pins)
    jobs, on_lost = replica.deliverable(environ, caller, jobs)
    if not jobs and not many:
        return Answer(204, b"", index, headers)
    body = job.jobs_json(jobs) if many else job.job_json(jobs[0])
    return filled(Answer(200, body, index, headers, on_lost=on_lost), pins)


def _settle_one(replica: ReplicaClient, verb: str, environ: Environ, job_id: int) -> Handling[Answer]:
    request = VERBS[verb].of_one(replica.read_body(environ), job_id)
    if request.next is not None:
        return (yield from _settle_and_dequeue(replica, environ, request, of_one=True))
    operation = request.operation
    if isinstance(operation, Spawn):
        principal_of(environ).check_role("the field `enqueue`", PRODUCERS)
    elif type(operation) is AnswerStep and operation.replace:
        principal_of(environ).check_role("the field `replace`", OPERATORS)
    encoded = replica.encode_operation(environ, operation)
    if isinstance(operation, Spawn) and replica.router and foreign_queues(operation, replica.router.clusters):
        yield partial(copy_settings, replica.router, environ, operation)
    _note_load(replica, environ)
    reply = yield Ask(SETTLE if minimal.is_preferred(environ) else OPERATE | BY_REFERENCE, encoded)
    pins: Pins = {}
    settled, index = result_of(outcomes.decode, take_pin(replica.link, reply, pins))
    outcome = settled.outcomes[0]
    if isinstance(outcome, Refusal):
        raise Problem(outcome.code, outcome.detail + _remedy_for(operation, outcome), index=index)
    if isinstance(operation, Purge):
        return Answer(204, b"", index)
    if settled.job is None:
        # The client wants no job, or the job is no longer stored: its queue keeps no finished jobs, or this repeats
        # an old request with the same key.
        return Answer(200, outcomes.result_json(job_id, outcome), index)
    return filled(Answer(200, job.job_json(settled.job, outcome), index), pins)


def _remedy_for(operation: object, refusal: Refusal) -> str:
    is_plain_answer = type(operation) is AnswerStep and not (operation.message_id or operation.replace)
    return f". {_SEND_MESSAGES}" if is_plain_answer and refusal.code == "step_exists" else ""


def _settle_many(replica: ReplicaClient, verb: str, environ: Environ) -> Handling[Answer]:
    """Apply the action `verb` to many jobs, chosen by ids or by a filter. Each job succeeds or fails independently."""
    request = VERBS[verb].of_many(replica.read_body(environ))
    if isinstance(request, SendMessage):
        return (yield from _send_by_key(replica, environ, request))
    if isinstance(request, Filter):
        answer: Answer = yield partial(settle_matching, replica, environ, request)
        return answer
    if isinstance(request, DryRun):
        preview: Answer = yield partial(_preview, replica, environ, request)
        return preview
    if request.next is not None:
        return (yield from _settle_and_dequeue(replica, environ, request, of_one=False))
    operation = request.operation
    if isinstance(operation, Extend | Progress):
        operation = structs.replace(operation, omits_job=True)
    encoded = replica.encode_operation(environ, operation)
    _note_load(replica, environ)
    if not request.ids:
        return Answer(200, outcomes.NO_RESULTS, (yield from replica.read_index()))
    reply = yield Ask(SETTLE if len(request.ids) == 1 else OPERATE, encoded)  # only a result for one job has the job
    settled, index = result_of(outcomes.decode, reply)
    return Answer(200, outcomes.results_json(request.ids, settled), index)


def _send_by_key(replica: ReplicaClient, environ: Environ, message: SendMessage) -> Handling[Answer]:
    """Send a message to the holder of a unique key. The response is that of an answer by key, with the job's id."""
    reply = yield Ask(OPERATE, replica.encode_operation(environ, message))
    data, index = data_of(reply)
    settled = outcomes.decode(data)
    if isinstance(settled, Refusal):
        remedy = _FIND_RECEIVER.format(queue=quote(message.queue)) if settled.code == "no_receiver" else ""
        raise Problem(settled.code, settled.detail + remedy, index=index)
    done = cast("Done", settled.outcomes[0])
    receivers = 0 if done.is_unread else 1
    sent = FilteredAnswer(1, done=True, repeated_answers=done.repeated, receivers=receivers, id=done.receiver_id)
    return Answer(200, msgspec.json.encode(sent), index)


def _preview(replica: ReplicaClient, environ: Environ, request: DryRun) -> Answer:
    """Respond with the outcome that an action would have for each of its jobs."""
    environ[AUDIT_FIELDS] = {"dry_run": True}
    replica.encode_operation(environ, request.operation)  # refuses or forwards the request as without a dry run
    previewed, index = replica.query(environ, outcomes.decode_previewed, Preview(request.operation), QueryParameters())
    return Answer(200, outcomes.preview_json(request.operation.ids, previewed), index)


def _settle_and_dequeue(
    replica: ReplicaClient, environ: Environ, request: settle.Settling, *, of_one: bool
) -> Handling[Answer]:
    """Conclude, fail or release jobs, and answer with the next jobs. `of_one` means that the path names one job.

    The two operations reach the replica together, so that they share a log entry. Dequeues come last in an entry, so
    the next job may be one that was blocked, or over a limit, until the first operation. Both travel in one frame,
    because two frames cost a node about 5 % more CPU time per job. With an `Idempotency-Key` each operation has a key
    of its own, so that a repeated request does only the missing operation.

    If the action on a single job is refused, the response is that error, and the jobs dequeued meanwhile are released.
    """
    principal_of(environ).check_role("the field `next`", DEQUEUE.roles or frozenset())
    operation, encoded, many, wait_ms, headers = dequeue.read(environ, request.next or b"{}", is_next=True)
    if replica.router is not None:
        replica.router.check_next(environ, request.operation, operation)
    wanted = replica.encode_operation(environ, operation, encoded, parameters.NEXT)
    operations = Next(replica.encode_operation(environ, request.operation), wanted, of_one)
    caller = client_of(environ)
    _note_load(replica, environ, operation, len(request.ids))
    is_in_parts = not of_one and is_long(request.operation)
    wait_ms = _allowed_wait_ms(environ, wait_ms)
    pins: Pins = {}
    if request.ids:
        settled, dequeued, index = yield from _ask(replica, operations, wait_ms, caller, pins, is_in_parts=is_in_parts)
    else:
        jobs, index = yield from replica.dequeuing(wanted, wait_ms, caller, pins)
        settled, dequeued = Settled([]), Dequeued(jobs)
    if isinstance(settled, Refusal) or (of_one and isinstance(settled.outcomes[0], Refusal)):
        refusal: Any = settled if isinstance(settled, Refusal) else settled.outcomes[0]
        # A client that will repeat the request with the same key can still get the jobs.
        if KINDS[refusal.code].status < _SERVER_FAULT or not parameters.keeps_jobs(environ):
            replica.release(leases_of(dequeued.jobs) if isinstance(dequeued, Dequeued) else [])
        raise Problem(refusal.code, refusal.detail, index=index)
    if isinstance(dequeued, Dequeued):
        jobs = dequeued.jobs
    else:
        try:
            jobs, index = yield from _late_jobs(replica, dequeued, wanted, caller, index, pins=pins)
        except (Problem, CqueueError) as error:
            # The other operation is done, so there is no next job, unless the client can still get it.
            if parameters.keeps_jobs(environ) and KINDS[error.code].retry_after_s is None:
                raise
            jobs = []
    jobs, on_lost = replica.deliverable(environ, caller, jobs)
    to_json = outcomes.one_json if of_one else outcomes.many_json
    return filled(Answer(200, to_json(request.ids, settled, jobs, many=many), index, headers, on_lost=on_lost), pins)


def _allowed_wait_ms(environ: Environ, wait_ms: int | None) -> int | None:
    """A large request keeps its permit while it waits for a job, so it must not wait while others need a permit."""
    return 0 if permits.PERMIT in environ and permits.of_process.waiting else wait_ms


def _ask(
    replica: ReplicaClient,
    operations: Next,
    wait_ms: int | None,
    caller: ClientConnection,
    pins: Pins,
    *,
    is_in_parts: bool,
) -> Handling[tuple[Refusal | Settled, Refusal | Dequeued | ReplicaReply, int]]:
    """Run an action on jobs and then a dequeue. Return both results and the log index.

    Raises if the action gets no result. If the dequeue has no result, or none yet, the replica's raw reply is returned
    in its place. `is_in_parts` means that the action takes several log entries, and the dequeue follows the last one.
    """
    if is_in_parts or replica.link.is_behind():
        reply = yield Ask(OPERATE | BY_REFERENCE, operations.settling)
        data, index = data_of(take_pin(replica.link, reply, pins))
        settled = outcomes.decode(data)
        if isinstance(settled, Refusal) or replica.link.is_behind():
            # Requests about held jobs are refused last, new work first. So hand out no jobs.
            return settled, Dequeued([]), index
        return settled, (yield Ask(OPERATE | BY_REFERENCE, operations.dequeue, wait_ms, caller)), index
    reply = take_pin(replica.link, (yield Ask(NEXT | BY_REFERENCE, encode(operations), wait_ms, caller)), pins)
    if reply[1] == FIRST:
        first = decode_first(reply[3])
        return outcomes.decode(first.result), (0, first.outcome, first.index, first.body), reply[2]
    data, index = data_of(reply)
    settled, dequeued = decode_both(data)
    return settled, dequeued, index


def _late_jobs(
    replica: ReplicaClient,
    dequeued: Refusal | ReplicaReply,
    wanted: bytes,
    caller: ClientConnection,
    index: int,
    *,
    pins: Pins,
) -> Handling[tuple[list[Job], int]]:
    """Finish a dequeue that had no result yet, waiting as long as its queue says. Return the jobs and the log index."""
    if isinstance(dequeued, Refusal):
        raise Problem(dequeued.code, dequeued.detail, index=index)
    return (yield from replica.dequeuing(wanted, None, caller, pins, dequeued))
