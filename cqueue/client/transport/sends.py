"""What the retry policy and the transports pass to each other: a `Send`, and its `SendOutcome`. Does no I/O."""

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple, Protocol

from cqueue.client.requests.request import Record

CONNECT_S_MAX: Final = 3.0
HEDGE_S: Final = 0.25
"""How long a node may be silent before the client also tries another node."""
HEDGE_WAITING_S: Final = 1.0
"""The same for a long poll or a stream."""
HEDGE_ALONE_S: Final = 2.0
"""The same with a single address. Most often that is a single node, to which a copy only adds load."""
UPLOAD_BYTES_MIN: Final = 32 * 1024
"""A request with a body of this size is an upload. An early copy would load slow links and disks further."""
HEDGE_UPLOAD_S: Final = 0.5
"""How long an upload may stall before the client checks its node."""
UPLOAD_POLL_S: Final = 0.1
"""How often a client checks whether an upload makes progress."""


class Failover(Protocol):
    """The part of the retry policy that hedging needs to choose nodes."""

    def others(self, node: str) -> list[str]:
        """The other nodes, beginning with the one after `node`."""

    def pass_over(self, silent: str, responding: str) -> None:
        """Prefer a node that has responded sooner than the node that was asked first."""


class Watch(NamedTuple):
    """What to do when a node has been silent for `delay_s` seconds. `hedging` explains the modes."""

    mode: Literal["copy", "copy late", "leave", "check first", "check"]
    delay_s: float
    policy: Failover


class Send(Record, frozen=True):
    """Tells the driver of `Attempts` to send this HTTP request. The node may stay silent for `answer_s` seconds."""

    node: str
    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes | None
    answer_s: float
    watch: Watch | None = None

    @property
    def is_upload(self) -> bool:
        """Whether the request is so large that sending it may take a while."""
        return len(self.body or b"") >= UPLOAD_BYTES_MIN

    def first_wait_s(self) -> float:
        """How long to wait for the node before the client hedges, checks an upload's progress, or gives up."""
        if self.watch is None:
            return self.answer_s
        return UPLOAD_POLL_S if self.is_upload else self.watch.delay_s


class Response(Record, frozen=True):
    """An HTTP response from a node or a proxy. The names in `headers` are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class NotSent(NamedTuple):
    """The request was not sent: there was no connection."""

    why: str


class Lost(NamedTuple):
    """The request was sent, at least in part, but there was no response.

    is_timeout: whether the client gave up waiting. Otherwise the connection was closed, or the response was invalid.
    """

    why: str
    is_timeout: bool = False


SendOutcome = Response | NotSent | Lost
