"""The caller of a request: its name, its roles, and the queues it may use. This module handles no credentials.

Operations that name a queue are checked here, before they reach the log. Those that name only job ids are sent with the
caller's queues, and the state machine checks each job (`cqueue.server.core.types.operations`).
"""

from base64 import urlsafe_b64encode
from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final, Literal, get_args

from msgspec import Struct, field
from msgspec.structs import replace

from cqueue import logs
from cqueue.errors import Refused
from cqueue.server.core.types import operations, queries
from cqueue.server.core.types.operations import PerJob, Reach, reaches
from cqueue.server.web.http import Environ

audit_log: Final = logs.of(logs.AUDIT)

Role = Literal["producer", "consumer", "monitor", "viewer", "canceller", "scheduler", "operator", "backup", "admin"]
ROLES: Final[tuple[Role, ...]] = get_args(Role)

Roles = frozenset[Role]

EVERYONE: Final[Roles] = frozenset(ROLES) - {"monitor", "backup"}
PRODUCERS: Final[Roles] = frozenset(("producer", "operator", "admin"))
CONSUMERS: Final[Roles] = frozenset(("consumer", "operator", "admin"))
VIEWERS: Final[Roles] = frozenset(("viewer", "operator", "admin"))
MONITORS: Final[Roles] = VIEWERS | {"monitor"}
CANCELLERS: Final[Roles] = frozenset(("canceller", "operator", "admin"))
SCHEDULERS: Final[Roles] = frozenset(("scheduler", "operator", "admin"))
OPERATORS: Final[Roles] = frozenset(("operator", "admin"))
BACKUP_MAKERS: Final[Roles] = frozenset(("backup", "admin"))
ADMINS: Final[Roles] = frozenset(("admin",))
"""Each of these sets has the roles that may call one kind of route.

`EVERYONE` may read a job by its id, so that set lacks the narrow roles `monitor` and `backup`.
"""
AUDITED_ROLES: Final[Roles] = CANCELLERS | SCHEDULERS | BACKUP_MAKERS
"""A request is written to the audit log if it needs one of these roles."""
NAME_CHARS_MAX: Final = 128
"""Longer names from JWTs are truncated."""
QUEUES_MAX: Final = 16
QUEUES_BYTES_MAX: Final = 1_024
"""Limits for a caller's queue patterns, in number and total size: a ticket that contains them must fit into a URL."""
EVERYTHING: Final = "*"

_IDENTITY_BYTES: Final = 16
PRINCIPAL: Final = "cqueue.principal"
"""Key in the WSGI environment for the caller. Set by `Admission`; missing until the caller is authenticated."""
AUDIT_FIELDS: Final = "cqueue.audit"
"""Key in the WSGI environment for a dict with further fields of the request's line in the audit log."""
_PER_JOB: Final = get_args(PerJob)
_OF_QUEUE: Final = (queries.GetQueue, queries.ListKeys, queries.ListJobs, queries.GetFigures, queries.ListFailures)
_WITH_REACH: Final = (
    queries.GetSchedule,
    queries.ListSchedules,
    queries.ListLimits,
    queries.ListQuotas,
    queries.GetFigures,
    queries.ListFailures,
    queries.ListConsumers,
    queries.Diagnose,
    queries.Preview,
    queries.GetPlacement,
)
"""Queries that have the caller's queues in a field of their own."""

CallerOperation = (
    operations.Enqueue | operations.Dequeue | PerJob | operations.SendMessage | operations.SettingsOperation
)
"""The operations that callers request."""


class Grant(Struct, frozen=True):
    """Roles in some queues, as one group gives them to its members. queues: patterns, or None for all queues."""

    roles: frozenset[Role]
    queues: Reach | None

    @property
    def patterns(self) -> Reach:
        """The queues as the tokens file writes them."""
        return (EVERYTHING,) if self.queues is None else self.queues

    def allows(self, role: Role, pattern: str) -> bool:
        """Whether this grant certainly allows all that `role` may do in the queues that match `pattern`."""
        includes_role = role in self.roles or (role in EVERYONE - ADMINS and not OPERATORS.isdisjoint(self.roles))
        return includes_role and (self.queues is None or pattern in self.queues)


class Principal(Struct, frozen=True):
    """An authenticated caller and its permissions. Failed checks raise `Refused`, with the code insufficient_scope.

    name: identifies the caller in the audit log.
    queues: patterns of the queues it may use, or None for all queues. The field is encoded as `reach`, because nodes of
        other versions read it under that name in tickets.
    identity: the unique id from `identity_of`; "" without authentication.
    credential: tells this API token from others of the same name. For a JWT, it names the key that has signed the JWT.
    expires_s: when a JWT expires, in seconds since the Unix epoch. For an API token, the file of tokens says that.
    grants: set if the rights come from several groups. Such a caller has no queues until `acting_as` selects them.
    """

    name: str
    roles: frozenset[Role]
    queues: Reach | None = field(default=None, name="reach")
    identity: str = ""
    credential: str = ""
    expires_s: float | None = None
    grants: tuple[Grant, ...] = ()

    def acting_as(self, roles: Roles) -> Principal:
        """This caller, for a request that needs one of `roles`. Only a member of several groups changes.

        The result has the queues of the groups that give one of `roles`, and only roles that hold in all those queues.
        So no later check can combine the role of one group with a queue of another group.
        """
        if not self.grants:
            return self
        fitting = [grant for grant in self.grants if grant.roles & roles]
        patterns = sorted({pattern for grant in fitting for pattern in grant.patterns})
        granted = {role for grant in self.grants for role in grant.roles}

        def holds_everywhere(role: Role) -> bool:
            return all(any(grant.allows(role, pattern) for grant in self.grants) for pattern in patterns)

        held = frozenset(filter(holds_everywhere, granted))
        try:
            return replace(self, roles=held, queues=check_patterns(patterns, frozenset()))
        except ValueError as error:
            raise Refused(f"your groups together name too many queues: {error}", code="insufficient_scope") from None

    def check_role(self, route: str, roles: frozenset[Role]) -> None:
        """Check that the caller has one of the roles that may call the route."""
        if roles.isdisjoint(self.roles):
            needed = " or ".join(sorted(roles)) or "none"
            has_none = not (self.roles or self.grants)
            hint = "; yours has no known role or group, so check these claims of your JWT" if has_none else ""
            raise Refused(f"{route} requires a token with the role {needed}{hint}", code="insufficient_scope")

    def audit(self, what: str, outcome: str, address: str, **more: Any) -> None:
        """Write a line to the audit log. what: the route and its path, escaped. outcome: a status or an error code."""
        audit_log.info("operator_acted", who=self.name, what=what, outcome=outcome, address=address, **more)

    def has_queue(self, queue: str) -> bool:
        """Whether the caller may use the queue."""
        return self.queues is None or reaches(self.queues, queue)

    def check_queue(self, queue: str) -> None:
        """Check that the caller may use the queue."""
        if not self.has_queue(queue):
            raise Refused(f"your token does not allow access to the queue {queue!r}", code="insufficient_scope")

    def scope_operation[Op: CallerOperation](self, operation: Op) -> Op | operations.Scoped:
        """Restrict an operation to the caller's queues."""
        if self.queues is None:
            return operation
        if isinstance(operation, _PER_JOB):
            if isinstance(operation, operations.Update) and operation.changes.queue is not None:
                self.check_queue(operation.changes.queue)
            if isinstance(operation, operations.Spawn):
                for new in operation.new_jobs:
                    self.check_queue(new.queue)
            return operations.Scoped(self.queues, operation)
        if isinstance(operation, operations.LimitOperation):
            raise Refused(
                "your token allows only some queues, but a shared limit requires a token with access to all queues",
                code="insufficient_scope",
            )
        for queue in _QUEUES_OF[type(operation)](operation):
            self.check_queue(queue)
        if isinstance(operation, operations.Enqueue):
            # Only the state machine knows whether the enqueue creates a queue, of which the caller has a share.
            return operations.Scoped(self.queues, operation)
        if isinstance(operation, operations.SetSchedule | operations.ChangeSchedule | operations.SetQueue):
            return replace(operation, reach=self.queues)
        return operation

    def scope_query(self, query: queries.Query) -> queries.Query:
        """Restrict a query to the caller's queues."""
        if self.queues is None:
            return query
        if isinstance(query, _OF_QUEUE) and query.queue is not None:
            self.check_queue(query.queue)
        if isinstance(query, queries.CountLeft):
            self.scope_operation(query.dequeue)
            return query
        if isinstance(query, queries.GetQueue | queries.ScopedQuery | queries.GetLimit | queries.ListNamesInUse):
            return query
        if isinstance(query, queries.ListKeys | queries.TraceJobs):  # no route shows the ids that a trace finds
            return query
        if isinstance(query, _WITH_REACH):
            return replace(query, reach=self.queues)
        return queries.ScopedQuery(self.queues, query)


ANYBODY: Final = Principal("anybody", frozenset(("admin",)))
"""The caller of every request on a node without authentication."""


def identity_of(kind: str, *names: str) -> str:
    """A unique identity of a caller, 22 characters, the same for all its tokens.

    Names are not unique: an API token and a JWT can have the same one, and long names are truncated.

    `kind` is "token" or "jwt". `names` is the name of an API token, or the issuer and the subject of a JWT.
    """
    digest = sha256("\n".join((kind, *names)).encode("utf-8", "surrogatepass")).digest()
    return urlsafe_b64encode(digest[:_IDENTITY_BYTES]).decode().rstrip("=")


def check_patterns(queues: list[str], roles: frozenset[Role]) -> Reach | None:
    """Check and return a caller's queue patterns. Return None if the caller may use all queues.

    Raises:
        ValueError: there are too many patterns, one is invalid, or the role does not allow a restriction.
    """
    if EVERYTHING in queues:
        return None
    if of_all_queues := roles & BACKUP_MAKERS:
        raise ValueError(
            f"the role {min(of_all_queues)} requires access to all queues: set the token's queues to [{EVERYTHING!r}]"
        )
    if len(queues) > QUEUES_MAX or len("".join(queues).encode()) > QUEUES_BYTES_MAX:
        raise ValueError(f"at most {QUEUES_MAX} queues are allowed, with a total length of {QUEUES_BYTES_MAX} bytes")
    if not all(queue and queue.isprintable() for queue in queues):
        raise ValueError("each entry in queues must be a name or a pattern with *, in printable characters")
    return tuple(dict.fromkeys(queues))


def principal_of(environ: Environ) -> Principal:
    """The caller of a request that passed `Admission`."""
    principal: Principal = environ[PRINCIPAL]
    return principal


_QUEUES_OF: Final[dict[type, Callable[[Any], set[str]]]] = {
    operations.Enqueue: lambda operation: {new.queue for new in operation.jobs},
    operations.Dequeue: lambda operation: set(operation.queues),
    operations.SetQueue: lambda operation: {operation.queue, operation.dead_letter_queue or operation.queue},
    operations.SendMessage: lambda operation: {operation.queue},
    operations.DropQueue: lambda operation: {operation.queue},
    operations.SetSchedule: lambda operation: {operation.settings.job.queue},
    operations.ChangeSchedule: lambda _: set(),  # the state machine checks it: only it knows the schedule's queue
}
"""The queues that an operation names."""
