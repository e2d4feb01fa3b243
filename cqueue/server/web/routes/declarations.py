"""Routes behind `cqueue export` and `cqueue apply`.

They change nothing; docs/production/configuration-as-code.md is their contract.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final, cast

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from cqueue.errors import Refused
from cqueue.server.core.state.queues import DEFAULTS
from cqueue.server.core.types.feature_level import level_of, without_ignorable
from cqueue.server.core.types.operations import Operation, SetQueue, SetQuota
from cqueue.server.core.types.queries import (
    GetLimit,
    GetQueue,
    GetSchedule,
    ListLimits,
    ListQueues,
    ListQuotas,
    ListSchedules,
    Query,
)
from cqueue.server.core.types.rules import rules_at
from cqueue.server.core.types.schedules import stored_settings
from cqueue.server.node.ipc import STATUS, decode_status
from cqueue.server.web.auth.principal import ADMINS, OPERATORS, PRINCIPAL, SCHEDULERS, VIEWERS, Roles, principal_of
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.clusters.router import clusters_of
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.routes.route_spec import BODY, READ, Application, ResponseSpec, RouteSpec, read_spec, route
from cqueue.server.web.schemas import declarations, fields, parameters, queues, quotas, schedules
from cqueue.server.web.schemas.declarations import ComparisonAnswer, Declaration, DeclarationsParameters
from cqueue.server.web.schemas.parameters import QueryParameters

LIST: Final = read_spec(
    ResponseSpec("a page of declarations", (declarations.DeclarationsAnswer,)), query=DeclarationsParameters
)
COMPARE: Final = RouteSpec(
    {200: ResponseSpec("the comparison", (ComparisonAnswer,), ())},
    (*BODY, *READ, "several_clusters"),
    (declarations.CompareBody,),
    body_required=True,
    roles=VIEWERS,
)
_ANY_SECRET: Final = "whsec_" + "A" * 32
"""Stands in for a secret that the caller does not have, so that the other settings can be checked."""


def add_routes(app: Application, replica: ReplicaClient, hosts: PushHosts) -> None:
    """Add the routes to `app`. `hosts` limits where a queue's `push_url` may point."""

    @route(app, "GET /declarations", LIST)
    def list_declarations(environ: Environ) -> Answer:
        """Lists the settings of queues, shared limits, quotas or schedules that differ from the defaults."""
        given = parameters.read(environ, DeclarationsParameters)
        found, following, index = _page(replica, environ, given)
        # Another cluster may have left a copy of a queue's settings here. Only quotas have no home.
        router = None if given.kind == "quotas" else replica.router
        own = {name: each for name, each in found.items() if not declarations.owner_of(each)}
        if router is not None:
            homes = {name: router.clusters.of_queue(_placed_by(given.kind, name, each)) for name, each in own.items()}
            own = {name: each for name, each in own.items() if homes[name] == router.clusters.own}
        answer = declarations.DeclarationsAnswer(own, parameters.cursor_of(following))
        return Answer(200, msgspec.json.encode(answer), index)

    @route(app, "POST /declarations/compare", COMPARE)
    def compare_declaration(environ: Environ) -> Answer:
        """Checks the settings of one queue, shared limit, quota or schedule, and shows what they would change."""
        body = replica.decode_body(environ, declarations.CompareBody)
        kind = fields.check_one_of(body.kind, declarations.KINDS, "/kind")
        comparer = _Comparer(replica, environ, hosts, fields.check_queue(body.name, "/name"))
        try:
            found: ComparisonAnswer = getattr(comparer, kind)(bytes(body.settings))
        except Refused as error:
            if error.pointer is None:
                raise
            why = error.detail.removeprefix(f"{error.pointer or 'the body'}: ")
            raise request_body.invalid_field(f"/settings{error.pointer}", why) from error
        if owner := declarations.owner_of(found.stored or {}) or declarations.owner_of(found.wanted):
            raise request_body.invalid_field("/name", f"a settings file cannot manage this entry: {owner}")
        return Answer(200, msgspec.json.encode(found))


def _placed_by(kind: str, name: str, declaration: Declaration) -> str:
    """The name that decides to which cluster a declaration belongs."""
    return declaration.get("job", {}).get("queue", "default") if kind == "schedules" else name


def _page(
    replica: ReplicaClient, environ: Environ, given: DeclarationsParameters
) -> tuple[dict[str, Declaration], str | None, int]:
    """Read one page of declarations, the last name of the page if more follow, and the log index."""
    kind, after = given.kind, parameters.cursor(given.cursor) or ""
    if kind == "queues":
        page, index = replica.query(environ, queues.decode_queues, ListQueues(after, given.limit), given)
        found = {each.queue: declarations.of_queue(each.settings) for each in page.queues}
        return {name: declaration for name, declaration in found.items() if declaration}, page.next, index
    if kind == "schedules":
        planned, index = replica.query(environ, schedules.decode_schedules, ListSchedules(after, given.limit), given)
        found = {each.name: declarations.of_schedule(each.name, each.settings) for each in planned.schedules}
        return found, planned.next, index
    following = None
    if kind == "limits":
        shared, index = replica.query(environ, queues.decode_limits, ListLimits(after, given.limit), given)
        found = {each.limit: declarations.of_limit(each.settings) for each in shared.limits if each.is_set}
        following = shared.next
    else:
        every, index = replica.query(environ, quotas.decode_quotas, ListQuotas(), given)
        found = {each.pattern: {"max_bytes": each.max_bytes} for each in every.quotas}
    # A token for some queues can read shared limits and quotas, but they never belong to its team.
    return (found, following, index) if principal_of(environ).queues is None else ({}, None, index)


class _Comparer:
    """Compares the wanted settings of `name` with the stored ones. It has a method for each kind of declaration."""

    def __init__(self, replica: ReplicaClient, environ: Environ, hosts: PushHosts, name: str) -> None:
        self._replica, self._environ, self._hosts, self._name = replica, environ, hosts, name

    def queues(self, data: bytes) -> ComparisonAnswer:
        given = request_body.decode(msgspec.json.Decoder(dict[str, Raw]).decode, data)
        if "paused" in given:
            raise request_body.invalid_field(
                "/paused", "a settings file cannot pause or resume a queue: use `cqueue pause` and `cqueue resume`"
            )
        level = decode_status(self._replica.ask(STATUS)[0]).level
        body = msgspec.json.encode({"push_secret": _ANY_SECRET} | given)
        operation = cast("SetQueue", without_ignorable(queues.set_queue_of(body, self._name, self._hosts), level))
        wanted = declarations.settings_of(operation)
        if "push_secret" in given and not wanted.push_url:
            raise request_body.invalid_field("/push_secret", "this field requires `push_url`")
        state = self._stored(queues.decode_queue, GetQueue(self._name))
        stored = state and declarations.of_queue(state.settings)
        patch = declarations.patch_between(state.settings if state else DEFAULTS, wanted)
        is_new = (
            "push_secret" in given and state and state.secret_digest != sha256(wanted.push_secret.encode()).hexdigest()
        )
        unchanged: dict[str, Any] = {each.in_core: None for name, each in queues.SETTINGS.items() if name not in patch}
        found = self._answer(
            operation, OPERATORS, declarations.of_queue(wanted), stored, replace(operation, **unchanged)
        )
        return replace(found, patch=patch, needs_secret=bool(patch.get("push_url") or is_new))

    def limits(self, data: bytes) -> ComparisonAnswer:
        operation = queues.set_limit_of(data, self._name)
        state = self._stored(queues.decode_limit, GetLimit(self._name))
        stored = state and declarations.of_limit(state.settings)
        return self._answer(operation, OPERATORS, declarations.of_limit(operation.settings), stored)

    def quotas(self, data: bytes) -> ComparisonAnswer:
        max_bytes = request_body.decode(msgspec.json.Decoder(quotas.QuotaBody).decode, data).max_bytes
        every = self._stored(quotas.decode_quotas, ListQuotas()).quotas
        stored = next(({"max_bytes": each.max_bytes} for each in every if each.pattern == self._name), None)
        return self._answer(SetQuota(self._name, max_bytes), ADMINS, {"max_bytes": max_bytes}, stored)

    def schedules(self, data: bytes) -> ComparisonAnswer:
        operation = schedules.operation_of(data, self._name, fields.now_ms())
        if self._replica.router is not None:  # This forwards the request to the home of the schedule's queue.
            self._replica.router.check(self._environ, GetQueue(operation.settings.job.queue))
        found = self._stored(schedules.decode_schedule, GetSchedule(self._name))
        stored = found and declarations.of_schedule(self._name, found.schedule.settings)
        if not found:
            # The caller cannot read the schedule of another team, but its `PUT` would find that the name is taken.
            unlimited = {**self._environ, PRINCIPAL: replace(principal_of(self._environ), queues=None)}
            if self._stored(schedules.decode_schedule, GetSchedule(self._name), unlimited):
                why = "this name is taken by a schedule in a queue that your token cannot access"
                raise Problem("insufficient_scope", why)
        rules = rules_at(decode_status(self._replica.ask(STATUS)[0]).level)
        wanted = declarations.of_schedule(self._name, stored_settings(operation.settings, rules))
        return self._answer(operation, SCHEDULERS, wanted, stored)

    def _stored(self, decode: Callable[[bytes], Any], query: Query, environ: Environ | None = None) -> Any:
        """The result of a query; None if nothing has the name."""
        try:
            return self._replica.query(environ or self._environ, decode, query, QueryParameters())[0]
        except Problem as error:
            if error.code.endswith("_not_found"):
                return None
            raise

    def _answer(
        self,
        operation: Any,
        roles: Roles,
        wanted: Declaration,
        stored: Declaration | None,
        sent: Operation | None = None,
    ) -> ComparisonAnswer:
        """Add a refusal if the caller, who needs one of `roles`, or the cluster cannot carry out `operation`.

        sent: what the caller would send, if that is only a part of `operation`.
        """
        router, principal = self._replica.router, principal_of(self._environ).acting_as(roles)
        if router is not None and len(homes := clusters_of(operation, router.clusters)) > 1:
            raise Refused(f"the request spans several clusters: {', '.join(homes)}", code="several_clusters")
        try:
            principal.check_role("the change", roles)
            principal.scope_operation(operation)
        except Refused as error:
            return ComparisonAnswer(wanted, stored, refusal=error.detail)
        status = decode_status(self._replica.ask(STATUS)[0])
        needed, level = level_of(sent or operation), status.level
        # If all members support the level, the leader is about to raise it, as in a cluster that has just started.
        if any(needed > (member.level_max or level) for member in status.members):
            why = f"a setting needs feature level {needed}, but the cluster is at level {level}: upgrade all members"
            return ComparisonAnswer(wanted, stored, refusal=why)
        return ComparisonAnswer(wanted, stored)
