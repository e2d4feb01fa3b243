"""Sends an HTTP request to a named cluster, which may be this node's own cluster, and returns the answer."""

import re
import time
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from operator import is_
from typing import Any, Final

import gevent
import msgspec

from cqueue.errors import OutcomeUnknown, Unavailable
from cqueue.server.node.clusters import Clusters
from cqueue.server.node.config import Settings
from cqueue.server.web.auth.authenticator import bearer_of
from cqueue.server.web.clusters.links import FORWARDED, HERE, Certificates, NodeLink, request_of
from cqueue.server.web.clusters.queues import ClusterQueues
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import CLIENT, ClientConnection, RemoteClient, client_of
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.schemas.parameters import KEY

ANSWER_S_MAX: Final = 2.0
"""Seconds that a cluster has to answer a request that does not wait. A cluster without a leader would take longer."""
LEFT_OUT_S: Final = 5.0
"""Seconds for which `ask_soon` skips a cluster after that cluster has failed to answer in time."""
MOVE_ON_S_MAX: Final = 1.0
"""A 503 after more seconds than this goes to the client: the node waited for a leader, as the next node would."""
HANDED: Final = "Cqueue-Handed"
"""A response header that lists the leased jobs, so that the forwarding node can release them if its client has left."""

_handed: Final = re.compile(f"{HANDED}: ([^\r]*)\r\n").search
without_node: Final = partial(
    re.compile(rf"^(?:X-Cqueue-Index|RateLimit(?:-Policy)?|{HANDED}): .*\n", re.MULTILINE).sub, ""
)
"""Removes the header lines that only concern the answering node: its log index, rate limits and `Cqueue-Handed`."""


class Forwarder:
    """Sends HTTP requests to clusters: over the network to other clusters, and by a direct call to this node's own.

    link: the link to this node's replica.
    links: for each other cluster, the links to its nodes. A node that fails to answer moves to the end.
    queues: tracks which clusters have jobs of a queue.
    recalls: how often waiting dequeues were told to start over, because another cluster got jobs of their queues.
    turns: a counter of this process's dequeues, which varies how jobs are shared between weighted queues.
    answer_here: answers a request on this node, without checking the caller's access again.
    _recalled: for each client whose wait was interrupted, the time at which the wait began.
    """

    def __init__(self, clusters: Clusters, settings: Settings, link: ReplicaLink) -> None:
        self.link, self.clusters, self.body_bytes_max = link, clusters, settings.body_bytes_max
        self.queues = ClusterQueues(clusters, link, self._recall, self._have_same_file)
        self.recalls, self.turns = 0, count(1)
        self._recalled: dict[ClientConnection, float] = {}
        self._left_out_until_s: dict[str, float] = {}
        certificates, learn = Certificates(settings), self.queues.learn
        self.links: dict[str, list[NodeLink]] = {}
        for name, each in clusters.by_name.items():
            if name != clusters.own:
                self.links[name] = [
                    NodeLink(url, name, clusters.digest, certificates, partial(learn, name, url)) for url in each.nodes
                ]
        self._all_links = [each for links in self.links.values() for each in links]
        link.on_drain.update([each.drain for each in self._all_links])
        self.answer_here: Callable[[Environ], Answer]

    def ask(self, cluster: str, environ: Environ, body: Any = None) -> Answer:
        """Send a request to one cluster, and return its answer. `body`, if given, replaces the body, encoded as JSON.

        Raises:
            Unavailable: no node of the cluster can be reached, and nothing was done.
            OutcomeUnknown: a node may have carried the request out, and repeating it is not safe.
        """
        if body is not None:
            environ = environ | {BODY: msgspec.json.encode(body)}
        if cluster == self.clusters.own:
            return self.answer_here({FORWARDED: HERE, **environ})
        answer = self._ask_nodes(cluster, environ)
        handed = _handed(answer.lines)
        answer.lines = without_node(answer.lines)
        if handed is not None:
            release = partial(self._release, cluster, environ, handed[1].encode())
            if client_of(environ).is_there():
                answer.on_lost = release
            else:
                release()
        return answer

    def _ask_nodes(self, cluster: str, environ: Environ) -> Answer:
        """Send a request to one node after the other until one answers.

        If a node may still carry out a change, only a success of another node counts, or a refusal that is stored.
        """
        request, client, links = request_of(environ), client_of(environ), self.links[cluster]
        answer: Answer | None = None
        doubt: OutcomeUnknown | None = None
        begun_s = time.monotonic()
        for link in [each for each in links if each.is_open]:
            try:
                answer = link.ask(request, client)
                if not answer.status.startswith("503") or time.monotonic() > begun_s + MOVE_ON_S_MAX:
                    break
            except Unavailable:
                pass
            except OutcomeUnknown as error:
                # It may have been done. But a node takes back the jobs of a dequeue whose client has left.
                is_harmless = environ["PATH_INFO"] == "/jobs/dequeue" or environ["REQUEST_METHOD"] in {"GET", "HEAD"}
                unknown = OutcomeUnknown(f"{error.detail} (cluster {cluster})")
                if not (is_harmless or KEY in environ) or not client.is_there():
                    raise unknown from error
                doubt = None if is_harmless else unknown
            links.sort(key=partial(is_, link))  # try the other nodes first from now on
        if doubt:
            is_settled = answer and (answer.status.startswith("2") or _is_stored(environ, answer))
            if not is_settled:
                raise doubt
        if answer is None:
            raise Unavailable(f"no node of the cluster {cluster} can be reached", code="not_ready")
        return answer

    def _release(self, cluster: str, environ: Environ, jobs: bytes) -> None:
        """Release jobs that did not reach their client. If that fails, their leases expire."""
        asked = for_caller(environ, "POST", "/jobs/release", b'{"jobs":%b}' % jobs)
        gevent.spawn(self.ask_or_none, cluster, asked)

    def ask_or_none(self, cluster: str, environ: Environ, body: Any = None) -> Answer | None:
        """Send a request to one cluster, and return its answer, or None if it gives no answer or answers 503."""
        try:
            answer = self.ask(cluster, environ, body)
        except Unavailable, OutcomeUnknown:
            return None
        return None if answer.status.startswith("503") else answer

    def ask_soon(
        self, cluster: str, environ: Environ, body: Any = None, within_s: float = ANSWER_S_MAX
    ) -> Answer | None:
        """Return a cluster's answer to a request, or None if it is unavailable or takes longer than `within_s`.

        A cluster that took too long is not asked for the next `LEFT_OUT_S` seconds. Jobs in its late answer are
        released.
        """
        if time.monotonic() < self._left_out_until_s.get(cluster, 0.0):
            return None
        asked = gevent.spawn(self.ask_or_none, cluster, environ, body)
        asked.join(within_s)
        if not asked.ready():
            self._left_out_until_s[cluster] = time.monotonic() + LEFT_OUT_S
            asked.link_value(give_back)
        return asked.value

    def ask_all(self, clusters: Iterable[str], environ: Environ) -> dict[str, Answer]:
        """Send a request to several clusters at once, and return the answers that arrive in time, by cluster name."""
        asks = {name: gevent.spawn(self.ask_soon, name, environ) for name in clusters}
        gevent.joinall(list(asks.values()))
        return {name: ask.value for name, ask in asks.items() if ask.value is not None}

    def set_client(self, environ: Environ) -> None:
        """Set `REMOTE_ADDR` to the original client's address, if a known node of another cluster sent the request."""
        address = environ.get("REMOTE_ADDR", "").removeprefix("::ffff:")
        if any(address == link.address for link in self._all_links):
            environ["REMOTE_ADDR"] = environ.get("HTTP_X_FORWARDED_FOR") or address

    def _have_same_file(self) -> bool:
        return all(each.has_same_file for each in self._all_links if each.is_open)

    def _recall(self, concerns: Callable[[Iterable[str]], bool]) -> None:
        """Interrupt waiting dequeues, so that they start over and ask a cluster that now has jobs for them.

        concerns: given the queues of a dequeue, returns whether that dequeue has to be interrupted.
        """
        self.recalls += 1
        self._recalled = {client: since_s for client, since_s in self._recalled.items() if client.is_there()}
        links: list[ReplicaLink | NodeLink] = [self.link, *self._all_links]
        for link in links:
            for request_id, client, since_s in link.clients.waiting():
                if concerns(client.wanted):
                    if not isinstance(client, RemoteClient):
                        self._recalled[client] = since_s
                    link.stop(request_id)


def _is_stored(environ: Environ, answer: Answer) -> bool:
    """Whether an answer is a refusal that its cluster has stored under the key of the request's session."""
    return "HTTP_IDEMPOTENCY_AWAITED" in environ and answer.status.startswith("4") and "X-Cqueue-Index" in answer.lines


def give_back(asked: Any) -> None:
    """Release the jobs in an answer that came too late. `asked` is the finished greenlet whose value is that answer."""
    if asked.value is not None and asked.value.on_lost is not None:
        asked.value.on_lost()


def for_caller(environ: Environ, method: str, path: str, body: bytes = b"") -> Environ:
    """Build the WSGI environment of an extra request that this node sends on behalf of the caller of `environ`."""
    asked = {name: value for name, value in environ.items() if name not in {KEY, FORWARDED, "HTTP_X_AMZ_TARGET"}}
    asked |= {"REQUEST_METHOD": method, "PATH_INFO": path, "QUERY_STRING": "", "CONTENT_TYPE": "application/json"}
    if (token := bearer_of(environ)) is not None:
        asked["HTTP_AUTHORIZATION"] = token
    return asked | {BODY: body, CLIENT: ClientConnection(None)}


def path_of(kind: str, name: str) -> str:
    """Build the path `/<kind>/<name>` of a queue or a schedule, encoded as WSGI's `PATH_INFO` is."""
    return f"/{kind}/{name}".encode().decode("latin-1")


def lookup_failed(cluster: str, name: str, answer: Answer | None) -> Unavailable:
    """The error for a cluster that has not said whether it has the queue or schedule `name`."""
    return Unavailable(f"cannot look up {name!r}: the cluster {cluster} {how_failed(answer)}", code="not_ready")


def how_failed(answer: Answer | None) -> str:
    """The end of a sentence about a cluster that has given this error, or no answer."""
    return "does not respond" if answer is None else f"responds with {answer.status}"
