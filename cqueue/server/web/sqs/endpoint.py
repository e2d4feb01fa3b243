"""Answers SQS requests: finds the action, checks the caller's role, and runs the action in the right cluster.

A request with the header `X-Amz-Target` has its parameters in JSON, and any other is a form (the query protocol). Each
is answered in its own protocol. Pages of other origins can send neither: `web.serving.admission` refuses them.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import ceil
from typing import Any, Final, NamedTuple, get_type_hints
from urllib.parse import quote

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from cqueue.errors import CqueueError, Refused
from cqueue.server.core.types.operations import Dequeue, Enqueue, Held, NewJob
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import (
    AUDIT_FIELDS,
    CONSUMERS,
    EVERYONE,
    OPERATORS,
    PRINCIPAL,
    PRODUCERS,
    Roles,
    principal_of,
)
from cqueue.server.web.clusters.dequeues import Receiving, receive_jobs
from cqueue.server.web.clusters.links import FORWARDED, HERE
from cqueue.server.web.clusters.router import ForwardRequest, Router
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.connection import client_of
from cqueue.server.web.http.problems import Problem, path_of, request_id_of
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.schemas import parameters
from cqueue.server.web.sqs import errors, messages, query_protocol, queues, receive, redrive
from cqueue.server.web.sqs.call import BatchResult, Call, OfQueue, Parameters, Service, check_entries
from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.queue_attributes import MESSAGE_BYTES_MAX, name_in_arn, name_in_url
from cqueue.server.web.sqs.queues import Attributes, Page, QueueUrlsPage, page_of
from cqueue.server.web.sqs.receive import Messages, Receipt, ReceiveMessage, lease_of
from cqueue.server.web.sqs.redrive import StartTask

REQUEST_BYTES_MAX: Final = 6 * MESSAGE_BYTES_MAX + 256 * 1024
"""The size limit of a request: the largest batch, with each character escaped as in `\\u003c`, plus other fields."""

_JSON: Final = "application/x-amz-json-1.0"
_XML: Final = "text/xml"
_FORM: Final = "application/x-www-form-urlencoded"
_REQUEST_ID: Final = "x-amzn-RequestId"
_TARGET: Final = "AmazonSQS."
_to_json: Final = msgspec.json.Encoder().encode


class Endpoint:
    """Answers SQS requests. `access` has the accepted credentials, `proxies` the trusted addresses and networks."""

    def __init__(self, replica: ReplicaClient, access: Access, proxies: tuple[str, ...]) -> None:
        self._service = Service(replica, access, proxies)

    def answer(self, environ: Environ) -> Answer:
        """Answer a request."""
        # Log lines and errors of this request show the same id.
        request_id = environ["HTTP_X_REQUEST_ID"] = request_id_of(environ)
        name, outcome, action = "", 200, None
        call = Call(self._service, environ, lambda result: _answer_result(name, result, environ, request_id))
        try:
            if _is_form(environ):
                name, given = query_protocol.decode(_body_of(environ))
                action = _action_of(name)
                self._check(environ, name, action)
                parameters = _converted(given, action.parameters)
            else:
                name = _target_of(environ)
                action = _action_of(name)
                self._check(environ, name, action)
                parameters = _decoded(_body_of(environ, name) or b"{}", action)
            result = _run(call, name, action, parameters)
            answer = result if isinstance(result, Answer) else call.answer(result)
        except (SqsError, Problem, CqueueError) as error:
            refusal = errors.of(error)
            outcome, answer = refusal.status, answer_error(refusal, environ, request_id)
        if action is not None and action.is_audited:
            _audit(environ, name, call.queue_name, outcome)
        return answer

    def _check(self, environ: Environ, name: str, action: Action) -> None:
        """Refuse the request if the caller lacks a role for the action, or the node is overloaded."""
        environ[PRINCIPAL] = principal_of(environ).acting_as(action.roles)
        principal_of(environ).check_role(f"the action {name}", action.roles)
        self._service.replica.link.check_load(holds=action.holds)


def _is_form(environ: Environ) -> bool:
    return "HTTP_X_AMZ_TARGET" not in environ and environ.get("CONTENT_TYPE", "").lower().startswith(_FORM)


def _target_of(environ: Environ) -> str:
    target: str = environ.get("HTTP_X_AMZ_TARGET", "")
    if not target:
        raise SqsError("MissingAction", "Not an SQS request: the header X-Amz-Target is missing.")
    return target.removeprefix(_TARGET)


def is_about_held_messages(environ: Environ) -> bool:
    """Whether a request in the JSON protocol deletes received messages or changes their visibility."""
    action = ACTIONS.get(environ.get("HTTP_X_AMZ_TARGET", "").removeprefix(_TARGET))
    return action is not None and action.holds


def _action_of(name: str) -> Action:
    action = ACTIONS.get(name)
    if action is None:
        raise SqsError("InvalidAction", f"SQS has no action {name[:100]!r}.")
    return action


def _body_of(environ: Environ, name: str = "") -> bytes:
    """Read the request's body. `name` is the name of the SQS action, if already known, and only affects errors."""
    if environ["QUERY_STRING"]:
        raise SqsError(
            "InvalidParameterValueException",
            "A query string is not supported. Send parameters in the body, and the signature in a header.",
        )
    try:
        return request_body.read(environ, REQUEST_BYTES_MAX, is_json=False)
    except Refused as error:
        if error.code == "body_too_large" and name == "SendMessageBatch":
            what = f"Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes."
            raise SqsError("BatchRequestTooLong", what) from None
        raise


def _decoded(data: bytes, action: Action) -> Parameters:
    """Decode the parameters of a request in the JSON protocol. A parameter that is null counts as omitted."""
    try:
        return request_body.decode(action.decode, data)
    except Refused:
        if b"null" not in data:
            raise
    given = request_body.decode(lambda data: _without_null(msgspec.json.decode(data)), data)
    return _converted(given, action.parameters)


def _without_null(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _without_null(each) for name, each in value.items() if each is not None}
    return [_without_null(each) for each in value] if isinstance(value, list) else value


def _converted(given: dict[str, Any], parameters: type[Parameters]) -> Parameters:
    try:
        return msgspec.convert(given, parameters)
    except msgspec.ValidationError as error:
        raise request_body.invalid_field(*request_body.fault_of(str(error))) from None


def _answer_result(name: str, result: Struct | None, environ: Environ, request_id: str) -> Answer:
    headers, shown = ((_REQUEST_ID, request_id),), result or Struct()
    if _is_form(environ):
        return Answer(200, query_protocol.encode(name, msgspec.to_builtins(shown), request_id), None, headers, _XML)
    return Answer(200, _to_json(shown), None, headers, _JSON)


def answer_error(error: SqsError | Problem | CqueueError, environ: Environ, request_id: str) -> Answer:
    """The response to a request that failed, in its protocol."""
    refusal = errors.of(error)
    if refusal.type == "RequestThrottled" and environ.get("HTTP_X_AMZ_TARGET") == f"{_TARGET}ReceiveMessage":
        # Celery receives without the retries of its SDK. It asks again after a 503, but never after a 403.
        refusal.status = 503
    headers = [(_REQUEST_ID, request_id)]
    if refusal.retry_after_s is not None:
        headers.append(("Retry-After", str(refusal.retry_after_s)))
    if _is_form(environ):
        return Answer(refusal.status, query_protocol.encode_error(refusal, request_id), None, headers, _XML)
    headers.append(("x-amzn-query-error", f"{refusal.code};{'Sender' if refusal.is_sender else 'Receiver'}"))
    body = {"__type": f"com.amazonaws.sqs#{refusal.type}", "message": refusal.message}
    return Answer(refusal.status, _to_json(body), None, headers, _JSON)


def _audit(environ: Environ, name: str, queue: str, outcome: int) -> None:
    what = f"{environ['REQUEST_METHOD']} {path_of(environ)} {name} {quote(queue)}".rstrip()
    request_id = environ["HTTP_X_REQUEST_ID"]
    principal_of(environ).audit(
        what, str(outcome), environ.get("REMOTE_ADDR", "-"), request_id=request_id, **environ.get(AUDIT_FIELDS, {})
    )


class Action:
    """One SQS action, such as SendMessage.

    run: takes the call and its parameters, and returns the result, if there is one.
    roles: the caller needs one of these roles.
    holds: whether the action is about messages that a consumer holds; an overloaded node refuses those actions last.
    parameters, decode: the type of the parameters, as `run` declares it, and its JSON decoder.
    """

    __slots__ = ("decode", "holds", "parameters", "roles", "run")

    def __init__(
        self, run: Callable[[Call, Any], Struct | Answer | None], roles: Roles, *, holds: bool = False
    ) -> None:
        self.run, self.roles, self.holds = run, roles, holds
        _, self.parameters, *_ = get_type_hints(run).values()
        self.decode: Callable[[bytes], Parameters] = msgspec.json.Decoder(self.parameters).decode

    @property
    def is_audited(self) -> bool:
        """Whether calls are written to the audit log: true if only operators or admins may call the action."""
        return self.roles <= OPERATORS


def _refuse(_call: Call, _given: OfQueue) -> Answer:
    what = "Queue permissions are not supported. Use this node's API tokens to control access."
    raise SqsError("UnsupportedOperation", what)


ACTIONS: Final = {
    "SendMessage": Action(messages.send_message, PRODUCERS),
    "SendMessageBatch": Action(messages.send_messages, PRODUCERS),
    "ReceiveMessage": Action(receive.receive_message, CONSUMERS),
    "DeleteMessage": Action(receive.delete_message, CONSUMERS, holds=True),
    "DeleteMessageBatch": Action(receive.delete_messages, CONSUMERS, holds=True),
    "ChangeMessageVisibility": Action(receive.change_visibility, CONSUMERS, holds=True),
    "ChangeMessageVisibilityBatch": Action(receive.change_visibilities, CONSUMERS, holds=True),
    "GetQueueUrl": Action(queues.get_queue_url, EVERYONE),
    "ListQueues": Action(queues.list_queues, EVERYONE),
    "GetQueueAttributes": Action(queues.get_queue_attributes, EVERYONE),
    "ListQueueTags": Action(queues.list_queue_tags, EVERYONE),
    "ListDeadLetterSourceQueues": Action(redrive.list_sources, EVERYONE),
    "ListMessageMoveTasks": Action(redrive.list_tasks, EVERYONE),
    "StartMessageMoveTask": Action(redrive.start_task, OPERATORS),
    "CancelMessageMoveTask": Action(redrive.cancel_task, OPERATORS),
    "CreateQueue": Action(queues.create_queue, OPERATORS),
    "SetQueueAttributes": Action(queues.set_queue_attributes, OPERATORS),
    "TagQueue": Action(queues.tag_queue, OPERATORS),
    "UntagQueue": Action(queues.untag_queue, OPERATORS),
    "PurgeQueue": Action(queues.purge_queue, OPERATORS),
    "DeleteQueue": Action(queues.delete_queue, OPERATORS),
    "AddPermission": Action(_refuse, OPERATORS),
    "RemovePermission": Action(_refuse, OPERATORS),
}


# -- several clusters ----------------------------------------------------------------------------------

_COUNT: Final = "ApproximateNumberOf"
"""The prefix of the queue attributes that are message counts."""
_EVERYWHERE: Final = frozenset(("PurgeQueue", "DeleteQueue"))
"""Actions that every cluster runs. They have no result."""


class _Error(Struct):
    type: str = msgspec.field(name="__type")
    message: str


class _Asked(NamedTuple):
    """An SQS request to send to several clusters. `homes` names all clusters."""

    router: Router
    environ: Environ
    homes: tuple[str, ...]

    def result[T: Struct](self, home: str, given: Struct, kind: type[T]) -> T:
        """Send the request to the cluster `home` and return its result. Raises `SqsError` or `CqueueError`."""
        return _result_of(self.router.ask(home, self.environ, given), kind)


def _run(call: Call, name: str, action: Action, given: Any) -> Struct | Answer | None:
    """Run an SQS action in the cluster or clusters that have the messages it concerns.

    With several clusters (`node.clusters`), each may hold messages of any queue. A receipt handle identifies its
    message's cluster. Counts and lists of queues combine all clusters, and a queue is purged or deleted in all of them.
    New messages, settings and all other actions go to the cluster that owns the queue.

    Raises:
        ForwardRequest: another cluster has to answer the whole request.
        SqsError, Problem, CqueueError: it failed.
    """
    router = call.service.replica.router
    if router is None or FORWARDED in call.environ:
        return action.run(call, given)
    if isinstance(given, StartTask):
        # A task moves messages within a cluster, as a queue and its dead-letter queue are in one.
        moved = [NewJob("", b"", name_in_arn(arn) or "") for arn in (given.source_arn, given.destination_arn)]
        router.check(call.environ, Enqueue(moved))
    as_json = {"CONTENT_TYPE": "application/x-amz-json-1.0", "HTTP_X_AMZ_TARGET": f"AmazonSQS.{name}"}
    result = _run_elsewhere(call, name, given, _Asked(router, call.environ | as_json, tuple(router.clusters.by_name)))
    return action.run(call, given) if result is None else result


def _run_elsewhere(call: Call, name: str, given: Any, asked: _Asked) -> Struct | Answer | None:
    """Run an action that concerns several clusters. Return None if the caller is to run it in the ordinary way."""
    if name == "ListQueues":
        return _list_queues(asked, given)
    url = getattr(given, "queue_url", None)
    if url is None:
        return None
    queue, router = call.named(url), asked.router
    holders = router.queues.holders(queue)
    receipts = (given,) if isinstance(given, Receipt) else getattr(given, "entries", ())
    if receipts and isinstance(receipts[0], Receipt):
        by_home = _by_home(asked, receipts)
        if len(by_home) > 1:
            return _divided(asked, name, given, by_home)
        [home] = by_home
        if home != router.clusters.own:
            raise ForwardRequest(partial(router.ask, home))
        call.environ[FORWARDED] = HERE
    elif isinstance(given, ReceiveMessage):
        client_of(call.environ).wanted = (queue,)
        if len(holders) > 1:
            return _receive(call, asked, queue, given)
        if holders != (router.clusters.own,):
            raise ForwardRequest(partial(router.ask, holders[0]))
    elif name in _EVERYWHERE or name == "GetQueueAttributes":
        return _run_in_each(asked, name, queue, given)
    return None


def _run_in_each(asked: _Asked, name: str, queue: str, given: Any) -> Attributes | None:
    """Purge, delete or describe a queue in the clusters that may have it, in its home last, and add up their counts.

    A purge, a deletion or a request for a count fails if a cluster with messages of the queue fails, because its result
    would be wrong. Returns None if only the home has to be asked.
    """
    known, home = asked.router.queues, asked.router.clusters.of_queue(queue)
    needs_all = name in _EVERYWHERE or any(each.startswith(_COUNT) for each in given.attribute_names)
    needed = [home] if home in asked.homes else []
    if needs_all:
        needed += [cluster for cluster in asked.homes if known.had(cluster, queue)]
    clusters = asked.homes if name in _EVERYWHERE else {*needed, *known.holders(queue)}
    if len(clusters) == 1:
        return None
    results: list[Attributes] = []
    for cluster in sorted(clusters, key=home.__eq__):
        try:
            results.append(asked.result(cluster, given, Attributes))
        except (SqsError, CqueueError) as error:
            if isinstance(error, SqsError) and error.type == "QueueDoesNotExist":
                if cluster == home and not results:
                    raise
            elif cluster in needed:
                raise
    attributes = results[-1].attributes
    counts = [name for name in attributes if name.startswith(_COUNT)]
    return Attributes(attributes | {name: str(sum(int(each.attributes[name]) for each in results)) for name in counts})


def _list_queues(asked: _Asked, given: Page) -> QueueUrlsPage:
    """List the queues of all clusters that answer."""
    pages = []
    for home in asked.homes:
        with suppress(CqueueError):
            pages.append(asked.result(home, given, QueueUrlsPage))
    urls: dict[str, str] = {}
    for page in pages:
        urls |= {name_in_url(url): url for url in page.queue_urls or ()}
    names, token = page_of(given, iter(sorted(urls)))
    has_more = any(page.next_token for page in pages)
    if has_more and names and token is UNSET:
        token = parameters.cursor_of(names[-1]) or UNSET
    return QueueUrlsPage([urls[name] for name in names] or UNSET, token)


def _by_home(asked: _Asked, receipts: tuple[Receipt, ...]) -> dict[str, list[Receipt]]:
    """Group receipt handles by the cluster that has their message. Invalid handles go to this node's cluster."""
    found: dict[str, list[Receipt]] = {}
    for receipt in receipts:
        lease, clusters = lease_of(receipt), asked.router.clusters
        home = clusters.of_job(lease.id) if isinstance(lease, Held) else clusters.own
        found.setdefault(home, []).append(receipt)
    return found


def _divided(asked: _Asked, name: str, given: Any, by_home: dict[str, list[Receipt]]) -> BatchResult:
    """Send each cluster the batch entries for its own messages, and merge the results."""
    check_entries(name, given.entries)
    result = BatchResult()
    for home, entries in by_home.items():
        try:
            part = asked.result(home, replace(given, entries=tuple(entries)), BatchResult)
        except (SqsError, CqueueError) as error:
            for entry in entries:
                result.fail(entry, errors.of(error))
        else:
            result.successful += part.successful
            result.failed += part.failed
    return result


def _receive(call: Call, asked: _Asked, queue: str, given: ReceiveMessage) -> Answer:
    """Receive from a queue that has messages in several clusters: take older messages first, then wait at all."""

    def body_for(_queues: Iterable[str], wait_s: float | None, _count: int) -> ReceiveMessage:
        return given if wait_s is None else replace(given, wait_time_seconds=ceil(wait_s))

    wanted = Receiving(Dequeue(1, queues=(queue,)), body_for, given.wait_time_seconds)
    found = receive_jobs(asked.router, asked.environ, wanted)
    answer = call.answer(_result_of(found, Messages))
    answer.on_lost = found.on_lost
    return answer


def _result_of[T: Struct](answer: Answer, kind: type[T]) -> T:
    if answer.status.startswith("200"):
        return msgspec.json.decode(answer.read(), type=kind)
    error = msgspec.json.decode(answer.read(), type=_Error)
    later = dict(answer.headers).get("Retry-After")
    raise SqsError(error.type.rpartition("#")[2], error.message, int(later) if later else None)
