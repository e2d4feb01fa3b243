"""Decides which of several clusters answer an HTTP request, forwards the request, and combines their answers.

Each queue and shared limit has a *home*: the cluster that the file of `--clusters` assigns to its name. New
jobs go to the home of their queue, but other clusters may have jobs of that queue, too, for example after the queue was
moved. A job stays in the cluster that its id names. A client may send any request to any node:

1. `Front` passes the request to `Router.route`. If the caller chose a cluster with `?cluster=`, that cluster answers,
   unless the path has a job id. A request for the events of one job or queue goes to the cluster of that job or queue.
2. Otherwise the route's handler runs on this node, as with a single cluster, and builds an operation or a query.
3. Before that reaches the replica, `ReplicaClient` calls `Router.check`, which finds the clusters of the job ids and
   names in it. If this cluster can answer alone, `check` returns and the handler continues.
4. If not, `check` raises `ForwardRequest`, which ends the handler before it has run the operation. The exception
   carries the function that gets the answer, and `route` has that function called in a greenlet.
5. The function usually sends the same HTTP request to a node of one cluster. But a dequeue may ask several clusters
   (`dequeues.py`), an action on jobs of several clusters is split (`_settle`), and a change of a queue goes to every
   cluster that has it. `schedules.py` finds schedules. A request that cannot be split is refused: `several_clusters`.
6. A forwarded request has the header `Cqueue-Forwarded`, and is answered where it arrives, so it cannot circle. This
   cluster's own part of a split request gets the same mark, and runs through the handler again.

Two cases come back to `route`. If this cluster lacks a queue, `route` asks the other clusters for it. If a
waiting dequeue is interrupted because another cluster now has jobs for it, `route` runs the handler again.

The router decides on the decoded operation, and not on the HTTP request, because names and ids are often in the body,
which only the handler can decode. So most handlers need not know about clusters, and a local request is decoded only
once. The router forwards the HTTP request, so the other cluster checks the caller's token and input as for any client.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import chain
from typing import Any, Final, get_args
from urllib.parse import parse_qs, unquote_plus

import gevent
import msgspec
from msgspec import Raw

from cqueue.client.models import add_counts
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable
from cqueue.server.core.types import operations, queries
from cqueue.server.core.types.operations import Dequeue, Enqueue, NewJob, SetSchedule, Update
from cqueue.server.node import spool
from cqueue.server.node.clusters import Clusters
from cqueue.server.web.auth.principal import AUDIT_FIELDS
from cqueue.server.web.clusters.dequeues import NULL, SINCE, answer_dequeue, decode_fields, is_empty, jobs_in
from cqueue.server.web.clusters.forwarder import (
    ANSWER_S_MAX,
    HANDED,
    Forwarder,
    for_caller,
    lookup_failed,
    path_of,
    without_node,
)
from cqueue.server.web.clusters.links import CHOSEN, ENDLESS, FORWARDED, tunnel
from cqueue.server.web.clusters.schedules import ask_for_schedule, set_schedule
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.connection import client_of
from cqueue.server.web.http.permits import PERMIT
from cqueue.server.web.http.problems import Problem, request_id_of
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer, TakenOver
from cqueue.server.web.replica.link import Handling
from cqueue.server.web.schemas.filters import FilteredAnswer
from cqueue.server.web.schemas.parameters import KEY

_cluster: Final = re.compile("(?:^|&)cluster=([^&]*)")
_of_job: Final = re.compile("/jobs/(?:[a-z-]+/)?([1-9][0-9]{0,18})(?:/|$)").match

FORWARDED_COPIES: Final = 3
"""Until its response arrives, a forwarded body is in memory as it came, as an operation, and as the next request."""

_OF_JOBS: Final = frozenset(get_args(operations.PerJob))
_OF_JOB: Final = frozenset(get_args(queries.JobQuery))
_FOUND: Final = frozenset((queries.GetQueue, queries.ListKeys))
_CHANGES: Final = frozenset((operations.SetQueue, operations.DropQueue))
"""The operations that change a queue, which may exist in several clusters."""
_OF_SCHEDULE: Final = frozenset((SetSchedule, operations.ChangeSchedule, queries.GetSchedule))
_NO_RECEIVER: Final = Raw(b'"no_receiver"')
_NAMED_HOME: Final = "cqueue.named_home"
"""Key in the WSGI environment for the cluster that a caller has chosen for setting a schedule."""


def _names_in(jobs: Iterable[NewJob], *, have_parents: bool = False) -> dict[str, None]:
    """The names of the queues and shared limits that decide in which cluster new jobs are stored.

    With `have_parents` the queues are left out, because jobs that depend on other jobs are stored with those jobs.
    """
    options = [new.options for new in jobs if new.options]
    limits = [each.group_keys.shared for each in options if each.group_keys]
    return dict.fromkeys([*[new.queue for new in jobs if not have_parents], *limits])


_NAMES: Final[dict[type, Callable[[Any], Iterable[str | None]]]] = {
    Enqueue: lambda request: _names_in(request.jobs, have_parents=bool(ids_of(request))),
    operations.Spawn: lambda request: _names_in(request.new_jobs, have_parents=True),
    SetSchedule: lambda request: _names_in([request.settings.job]),
    Update: lambda request: (request.changes.queue,),
    operations.SetQueue: lambda request: (request.queue, request.dead_letter_queue),
    queries.ListJobs: lambda query: () if query.after else (query.queue or query.dead_letter_source,),
    **dict.fromkeys(
        (operations.DropQueue, queries.GetQueue, queries.ListKeys, queries.GetFigures, queries.ListFailures),
        lambda request: (request.queue,),
    ),
    **dict.fromkeys(
        (operations.SetLimit, operations.DropLimit, operations.ResumeLimit, queries.GetLimit),
        lambda request: (request.limit,),
    ),
}
"""For each type of request, a function that gives the names of the queues and shared limits that it needs.

Jobs that depend on existing jobs are stored in the cluster of those jobs, whatever their queues. Jobs that a consumer
adds with its report on a leased job (`Spawn`) are stored in the cluster of the leased job.
"""


def ids_of(request: Any) -> list[int]:
    """The ids of the jobs that an operation or query names."""
    kind = type(request)
    if kind in _OF_JOBS:
        jobs = getattr(request, "jobs", None)
        return list(request.ids) if jobs is None else [each.id for each in jobs]
    if kind is Enqueue and request.has_parents:
        options = [new.options for new in request.jobs if new.options]
        parents = [each.depends_on.parents for each in options if each.depends_on]
        return [job_id for job_id in chain.from_iterable(parents) if job_id > 0]
    if kind is queries.ListJobs:
        return _ids_of_list(request)
    return [request.id] if kind in _OF_JOB else []


def _ids_of_list(query: queries.ListJobs) -> list[int]:
    if query.ids:
        return list(query.ids)
    return [query.after] if query.after else []  # a cursor: a list goes on in the cluster where it began


def clusters_of(request: Any, clusters: Clusters) -> list[str]:
    """The clusters of the names and job ids in an operation or query, each once. Empty if any cluster can answer."""
    names = _NAMES.get(type(request))
    named = () if names is None else names(request)
    found = [clusters.of_queue(name) for name in named if name]
    return list(dict.fromkeys([*found, *map(clusters.of_job, ids_of(request))]))


class ForwardRequest(Exception):
    """Raised to end a handler whose request needs other clusters. `ask` gets the answer instead, and may block."""

    def __init__(self, ask: Callable[[Environ], Answer]) -> None:
        super().__init__()
        self.ask = ask


_decode_list: Final = msgspec.json.Decoder(list[Raw]).decode
_decode_matched: Final = msgspec.json.Decoder(FilteredAnswer).decode


class Router(Forwarder):
    """Sends each request to the clusters that have its queues or jobs. A queue's *home* cluster gets its new jobs."""

    def route(
        self, here: Callable[..., Handling[Answer]], environ: Environ, values: tuple[Any, ...]
    ) -> Handling[Answer]:
        """Answer a request with the local handler `here`, or forward it to the clusters that have to answer it.

        `here` returns a `Handling`, and is called with `environ` and `values`, the variables of the path.

        Raises:
            Refused: the chosen cluster does not exist, or the request needs several clusters and cannot be split.
            Unavailable: no node of a needed cluster can be reached, and nothing was done.
            OutcomeUnknown: another cluster may have carried the request out.
        """
        if FORWARDED in environ:
            answer = yield from here(environ, *values)
            if HANDED in environ:
                answer.add_headers([(HANDED, environ[HANDED].decode())])
            return answer
        name = self._choice(environ) if environ["QUERY_STRING"] else None
        if name is not None and environ["REQUEST_METHOD"] == "PUT" and environ["PATH_INFO"].startswith("/schedules/"):
            environ[_NAMED_HOME] = name  # The schedule still has to leave its old cluster, or it would run twice.
        elif name is not None:
            environ[FORWARDED] = CHOSEN
            return (yield from here(environ, *values) if name == self.clusters.own else self._ask_chosen(name, environ))
        while True:
            try:
                answer = yield from here(environ, *values)
            except ForwardRequest as elsewhere:
                answer = yield from _forward(elsewhere.ask, environ)
            except Problem as error:
                if error.code != "queue_not_found" or environ["PATH_INFO"] == "/":
                    raise
                answer = yield partial(self._find, self.clusters.own, environ)
            since_s = self._recalled.pop(client_of(environ), None) if self._recalled else None
            if since_s is None or not is_empty(answer):
                return answer
            environ.setdefault(SINCE, since_s)

    def _ask_chosen(self, cluster: str, environ: Environ) -> Handling[Answer]:
        if environ["PATH_INFO"] in ENDLESS:
            answer: Answer = yield partial(self._tunnelled, cluster, environ)
            return answer
        environ[BODY] = request_body.read(environ, self.body_bytes_max, is_json=False)
        return (yield from _forward(partial(self.ask, cluster), environ))

    def _choice(self, environ: Environ) -> str | None:
        """The cluster named by `?cluster=`, or the cluster of the job or queue whose events are requested.

        The parameter is removed from the query string. The result is None if the operation or query has to decide.
        """
        path, query = environ["PATH_INFO"], environ["QUERY_STRING"]
        names = _cluster.findall(query)
        if names:
            environ["QUERY_STRING"] = _cluster.sub("", query).removeprefix("&")
            if (name := unquote_plus(names[-1])) not in self.clusters.by_name:
                known = ", ".join(self.clusters.by_name)
                raise Refused(f"the parameter cluster: there is no cluster {name!r}; the clusters are {known}")
        if path == "/events":
            given = parse_qs(query)
            if (job_id := given.get("job", [""])[-1]).isdecimal():
                return self.clusters.of_job(int(job_id))
            if not names and "queue" in given:
                return self.clusters.of_queue(given["queue"][-1])
        # Ignore the choice if a job id names the cluster, and for tickets, which are valid in all clusters.
        is_ignored = _of_job(path) or path == "/tickets"
        return name if names and not is_ignored else None

    def check(self, environ: Environ, request: Any) -> None:
        """Return if this cluster can answer an operation or query alone, and otherwise raise to have it forwarded.

        Raises:
            ForwardRequest: other clusters have, or may have, some of its queues or jobs.
            Refused: it needs several clusters and cannot be split, or it does not belong to the chosen cluster.
        """
        kind = type(request)
        if FORWARDED in environ:
            if environ[FORWARDED] == CHOSEN:
                self._check_chosen(request)
            return
        if kind is Dequeue:
            client_of(environ).wanted = request.queues
            if request.count:
                self._check_queues(environ, request.queues)
            return
        if kind is operations.SendMessage:
            raise ForwardRequest(partial(self._send_message, request.queue))
        if kind in _OF_SCHEDULE:
            self._check_schedule(environ, request)
        homes = clusters_of(request, self.clusters)
        if not homes or (homes == [self.clusters.own] and kind not in _CHANGES):
            return
        client_of(environ).wanted = ()
        if len(homes) == 1:
            raise ForwardRequest(self._way_to(homes[0], environ, request))
        adds_or_moves = kind is operations.Spawn or (kind is Update and request.changes.queue)
        if kind in _OF_JOBS and not adds_or_moves:
            raise ForwardRequest(partial(self._settle, ids_of(request)))
        raise _spans(request, homes)

    def _way_to(self, home: str, environ: Environ, request: Any) -> Callable[[Environ], Answer]:
        """The function that answers a request whose names and ids all belong to the cluster `home`."""
        kind = type(request)
        if kind in _CHANGES:
            change = self._set_queue if kind is operations.SetQueue else self._drop_queue
            return partial(change, home, path_of("queues", request.queue))
        if environ["PATH_INFO"].endswith("/output-events"):
            return partial(self._tunnelled, home)
        is_found = kind in _FOUND and environ["PATH_INFO"] != "/"
        return partial(self._find if is_found else self.ask, home)

    def _check_schedule(self, environ: Environ, request: Any) -> None:
        """Raise `ForwardRequest` for a request to a route of one schedule."""
        if isinstance(request, SetSchedule):
            home, *others = clusters_of(request, self.clusters)
            if others:
                raise _spans(request, [home, *others])
            if environ.get(_NAMED_HOME, home) != home:
                raise _wrong_choice(home, environ[_NAMED_HOME])
            raise ForwardRequest(partial(set_schedule, self, request.name, home))
        if environ["PATH_INFO"].startswith("/schedules/"):
            raise ForwardRequest(partial(ask_for_schedule, self, request.name))

    def _check_queues(self, environ: Environ, queues: tuple[str, ...]) -> None:
        """Raise `ForwardRequest` if a dequeue from these queues has to ask other clusters."""
        holders = self.queues.holders(*queues)
        # A repeated request may have got its jobs from a cluster that has none left. An interrupted wait continues.
        may_be_repeated = KEY in environ and self.recalls and environ["PATH_INFO"] == "/jobs/dequeue"
        if may_be_repeated or SINCE in environ or len(holders) > 1:
            raise ForwardRequest(partial(answer_dequeue, self))
        if holders[0] != self.clusters.own:
            raise ForwardRequest(partial(self.ask, holders[0]))

    def _check_chosen(self, request: object) -> None:
        """Refuse a request whose caller chose this cluster with `?cluster=`, if the request belongs to another cluster.

        A queue's home matters only for requests that put jobs into the queue. Any cluster answers other requests about
        it.
        """
        is_new = isinstance(request, Enqueue | SetSchedule | Update)
        homes = clusters_of(request, self.clusters) if is_new else map(self.clusters.of_job, ids_of(request))
        for home in homes:
            if home != self.clusters.own:
                raise _wrong_choice(home, self.clusters.own)

    def check_next(self, environ: Environ, settling: object, wanted: Dequeue) -> None:
        """Raise `ForwardRequest` if a request that acts on jobs and dequeues the next ones spans clusters."""
        homes = {*clusters_of(settling, self.clusters), *self.queues.holders(*wanted.queues)}
        if len(homes) > 1 and FORWARDED not in environ:
            raise ForwardRequest(partial(self._settle, ids_of(settling)))

    def check_filter(self, environ: Environ, queue: str | None) -> None:
        """Raise `ForwardRequest` so that a change of a queue's matching jobs reaches every cluster that has the queue.

        A change without a queue (None) covers this cluster only, and so does a change that was already forwarded.
        """
        if queue is not None and FORWARDED not in environ:
            raise ForwardRequest(partial(self._change_matching, queue))

    def check_here(self, request: object) -> None:
        """Refuse an operation on a WebSocket if it needs another cluster, because such messages are not forwarded."""
        own = self.clusters.own
        if isinstance(request, Dequeue):
            homes = [self.clusters.of_queue(queue) for queue in request.queues if own not in self.queues.holders(queue)]
        else:
            homes = [home for home in clusters_of(request, self.clusters) if home != own]
        if homes:
            # Keep this short: as the reason in a WebSocket's close frame, it is cut to about a hundred characters.
            what = (
                f"this stream is connected to the cluster {own}: open another stream to {homes[0]}, with "
                f"?cluster={homes[0]}"
            )
            raise Refused(what, code="several_clusters")

    # -- requests that only some clusters can answer, or all ---------------------------------------------

    def _tunnelled(self, cluster: str, environ: Environ) -> Answer:
        """Return an answer that pipes the client's socket to another cluster, for events, a WebSocket or a backup."""
        for link in self.links[cluster]:
            if link.is_open:
                with suppress(OSError):
                    return TakenOver(partial(tunnel, environ, link.connect(), self.link))
        raise Unavailable(f"no node of the cluster {cluster} can be reached", code="not_ready")

    def tickets(self, environ: Environ, chars_max: int) -> str:
        """Ask the other clusters for a ticket (a short-lived credential) for the caller, whose token they check.

        The tickets are returned as one string, each after a dot. Tickets that do not fit into `chars_max` are left out.
        """
        if FORWARDED in environ or "HTTP_AUTHORIZATION" not in environ:
            return ""
        found = ""
        for answer in self.ask_all(self.links, environ).values():
            if answer.status.startswith("200"):
                part = f".{msgspec.json.decode(answer.read())['ticket']}"
                found += part if len(found + part) <= chars_max else ""
        return found

    def problems(self, environ: Environ) -> dict[str, str | None]:
        """Ask every cluster's `/readyz`, and return by cluster name why it cannot serve, or None if it can."""
        asked = for_caller(environ, "GET", "/readyz")

        def problem_of(cluster: str) -> str | None:
            try:
                answer = self.ask(cluster, asked)
            except CqueueError as error:
                return error.detail
            return None if answer.status.startswith("200") else str(msgspec.json.decode(answer.read())["detail"])

        asks = {name: gevent.spawn(problem_of, name) for name in self.clusters.by_name}
        gevent.joinall(list(asks.values()), timeout=ANSWER_S_MAX)
        return {name: ask.value if ask.ready() else "the cluster did not respond in time" for name, ask in asks.items()}

    def ask_others(self, asked: Environ, queues: tuple[str, ...]) -> list[Answer]:
        """Send a request about the jobs of `queues` to all other clusters, and return the successful answers.

        Raises:
            Unavailable: a cluster that may have jobs of the queues does not answer in time, or answers with an error.
        """
        answers = self.ask_all(self.links, asked)
        found = {cluster: answer for cluster, answer in answers.items() if answer.status.startswith("200")}
        for cluster in self.links.keys() - found.keys():
            for queue in queues:
                if self.clusters.of_queue(queue) == cluster or self.queues.had(cluster, queue):
                    raise lookup_failed(cluster, queue, answers.get(cluster))
        return list(found.values())

    def _having(self, environ: Environ, path: str, home: str) -> dict[str, Answer]:
        """Ask all clusters but `home` for the queue at `path`; return the answers of those that have it.

        Raises:
            Unavailable: a cluster fails to say, and had jobs of the queue when it last reported.
        """
        others = [cluster for cluster in self.clusters.by_name if cluster != home]
        answers = self.ask_all(others, for_caller(environ, "GET", path))
        name = path.rpartition("/")[2].encode("latin-1").decode()
        # A producer may act on the jobs of a queue that it may not read (403). Then each cluster may have the queue.
        found = {cluster: answer for cluster, answer in answers.items() if answer.status.startswith(("200", "403"))}
        for cluster in others:
            answer = answers.get(cluster)
            has_said = cluster in found or (answer is not None and answer.status.startswith("404"))
            if not has_said and self.queues.had(cluster, name):
                raise lookup_failed(cluster, name, answer)
        return found

    def _find(self, home: str, environ: Environ) -> Answer:
        """Read a queue from the cluster `home`, or after a 404 from another cluster that has it."""
        answer = self.ask(home, environ)
        found = self._having(environ, environ["PATH_INFO"], home) if answer.status.startswith("404") else {}
        return next(iter(found.values()), answer)

    def _drop_queue(self, home: str, path: str, environ: Environ) -> Answer:
        """Delete a queue in all clusters that have it, and in the cluster `home` last."""
        earlier = None
        for name in self._having(environ, path, home):
            earlier = self.ask(name, environ)
            if not earlier.status.startswith("2"):
                return earlier
        answer = self.ask(home, environ)
        return earlier if earlier and answer.status.startswith("404") else answer

    def _set_queue(self, home: str, path: str, environ: Environ) -> Answer:
        """Change the settings of a queue in its home cluster, and then in all other clusters that have the queue.

        The home comes first, because other clusters may copy from it at any time: see `web.clusters.settings`.
        """
        self._having(environ, path, home)  # Change nothing while a cluster with jobs of the queue is silent.
        answer = self.ask(home, environ)
        if not answer.status.startswith("2"):
            return answer
        for name in self._having(environ, path, home):
            other = self.ask(name, environ)
            if not other.status.startswith("2"):
                return other
        return answer

    def _change_matching(self, queue: str, environ: Environ) -> Answer:
        """Apply a change by filter to a queue's jobs in each cluster that has the queue, and add up the counts.

        The clusters are asked in the order of their job ids, until one refuses or has more matching jobs left.
        """
        home = self.clusters.of_queue(queue)
        found = {home, *self._having(environ, path_of("queues", queue), home)}
        total = FilteredAnswer(0, done=True)
        for name in sorted(found, key=lambda name: self.clusters.by_name[name].number):
            answer = self.ask(name, environ)
            if not answer.status.startswith("200"):
                return answer
            total = add_counts(_decode_matched(answer.read()), total)
            environ[AUDIT_FIELDS]["jobs"] = total.matched
            if len(found) == 1:
                return answer
            if not total.done:
                break
        return Answer(200, msgspec.json.encode(total))

    def _send_message(self, queue: str, environ: Environ) -> Answer:
        """Offer a message by unique key to each cluster that has the queue, until one has a receiver.

        The home comes last: a workflow that began before its queue moved continues in the former cluster.
        Even a refused message enters a cluster's log, so the other clusters first get a dry run without the value.
        """
        home = self.clusters.of_queue(queue)
        for name in sorted({*self._having(environ, path_of("queues", queue), home)} - {home}):
            answer = self._find_receiver(name, environ)
            if answer.status.startswith("200"):
                answer = self.ask(name, environ)
            if not answer.status.startswith("409") or decode_fields(answer.read()).get("code") != _NO_RECEIVER:
                return answer
        return self.ask(home, environ)

    def _find_receiver(self, cluster: str, environ: Environ) -> Answer:
        """Send the dry run of a message to a cluster. The idempotency key stays unused, for the message itself."""
        asked = {name: value for name, value in environ.items() if name not in {KEY, "HTTP_IDEMPOTENCY_AWAITED"}}
        try:
            return self.ask(cluster, asked, decode_fields(environ[BODY]) | {"value": NULL, "dry_run": True})
        except OutcomeUnknown as error:  # A dry run changes nothing.
            raise Unavailable(error.detail, code="not_ready") from error

    # -- settling jobs of several clusters ---------------------------------------------------------------

    def _settle(self, ids: list[int], environ: Environ) -> Answer:
        """Send an action on jobs, such as a conclude, to the jobs' clusters. Then run its `next` dequeue, if any."""
        fields = decode_fields(environ[BODY])
        following = fields.pop("next", NULL)
        if field := next((name for name in ("ids", "jobs") if fields.get(name, NULL) != NULL), None):
            answer = self._settle_many(ids, environ, fields, field)
        else:
            answer = self.ask(self.clusters.of_job(ids[0]), environ, fields)
        if following == NULL or not answer.status.startswith("200"):
            return answer
        shown: dict[str, Any] = decode_fields(answer.read()) if field else {"job": Raw(answer.read())}
        data = bytes(following)
        is_many = decode_fields(data).get("count", NULL) != NULL
        shown["next"], on_lost = [] if is_many else None, None
        asked = environ | {"PATH_INFO": "/jobs/dequeue", BODY: data}
        if KEY in environ:  # the action has used the client's key, so the dequeue needs its own
            asked[KEY] = f"next-{sha256(environ[KEY].encode()).hexdigest()}"
        with suppress(CqueueError):
            taken = answer_dequeue(self, asked)
            if taken.status.startswith("200"):
                on_lost = taken.on_lost
                shown["next"] = jobs_in(taken) if is_many else Raw(taken.read())
        return Answer(200, msgspec.json.encode(shown), on_lost=on_lost)

    def _settle_many(self, ids: list[int], environ: Environ, fields: dict[str, Raw], field: str) -> Answer:
        """Split an action on many jobs by cluster, send each cluster its part, and merge the results in order.

        `fields` is the request body, and `fields[field]` lists the jobs in the order of `ids`.
        """
        jobs = _decode_list(fields[field])
        parts: dict[str, list[int]] = {}
        for position, job_id in enumerate(ids):
            parts.setdefault(self.clusters.of_job(job_id), []).append(position)
        results: dict[int, Raw] = {}
        counts: Counter[str] = Counter()  # of a dry run
        for home, positions in parts.items():
            try:
                answer = self.ask(home, environ, fields | {field: [jobs[position] for position in positions]})
            except Unavailable as error:
                answer = Answer.refusing(Problem.of(error), environ["PATH_INFO"], request_id_of(environ))
            if not answer.status.startswith("200"):
                if not results:
                    return answer
                why = f"failed in the cluster {home}: {msgspec.json.decode(answer.read())['detail']}"
                raise OutcomeUnknown(f"the request may have been applied in other clusters, but {why}")
            part = decode_fields(answer.read())
            results |= zip(positions, _decode_list(part.pop("results")), strict=True)
            counts.update({name: int(bytes(count)) for name, count in part.items()})
        in_order = [results[position] for position in range(len(jobs))]
        return Answer(200, msgspec.json.encode({"results": in_order, **counts}))


def _forward(ask: Callable[[Environ], Answer], environ: Environ) -> Handling[Answer]:
    """Get the answer of other clusters by having the blocking function `ask` called in a greenlet.

    Another cluster's `X-Cqueue-Index` is about its own log, but a client would take it for an index of this cluster. A
    `Dequeue-Key` with that index could release jobs that the client still holds. So the key is not forwarded, and a
    client that sent a key gets back the index from that key.
    """
    if PERMIT in environ:  # Another cluster may be down, or its own permits may be waiting for this cluster.
        environ[PERMIT].end()
        size = environ[PERMIT].size
        if size > spool.REPORT_BYTES and not spool.of_process.can_spare(FORWARDED_COPIES * size):
            raise spool.no_memory()
    key: str | None = environ.get("HTTP_DEQUEUE_KEY")
    if key is not None:
        environ = {name: value for name, value in environ.items() if name != "HTTP_DEQUEUE_KEY"}
    answer: Answer = yield partial(ask, environ)
    if key is not None:
        answer.lines = without_node(answer.lines)
        answer.add_headers([("X-Cqueue-Index", key.rpartition(".")[2])])
    return answer


def _spans(request: object, homes: list[str]) -> Refused:
    advice = "send a separate request for each"
    if isinstance(request, operations.Spawn | SetSchedule):
        advice = "the new jobs name a shared limit of another cluster than the one that stores them"
    return Refused(f"the request spans several clusters: {', '.join(homes)}; {advice}", code="several_clusters")


def _wrong_choice(home: str, chosen: str) -> Refused:
    what = f"the request belongs to the cluster {home}, not to {chosen}: omit the parameter cluster"
    return Refused(what, code="several_clusters")
