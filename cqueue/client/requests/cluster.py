"""Functions that build the requests about the cluster and its members; they become methods of the clients.

Calls that concern one particular node, `POST /cluster/bootstrap` and `GET /cluster/backup`, are not here: a client
with several addresses cannot know which node handles a request. The command line has both.
"""

from cqueue.client.models import Cluster, Members, Verdict
from cqueue.client.requests.request import Request, RetryMode, Seconds, path, reader, seconds_of, without_none
from cqueue.client.values.values import encode


def cluster() -> Request[Cluster]:
    """Read the cluster as one node sees it."""
    return Request("GET", "/cluster", reader(Cluster))


def add_member(node: str, *, wait: Seconds = 120.0) -> Request[Members]:
    """Add the node at `host:port` to the cluster. The node has `wait` seconds to catch up with the log."""
    wait_s = seconds_of(wait)
    body = encode({"id": node, "wait": wait_s})
    return Request("POST", "/cluster/members", reader(Members), body, RetryMode.NEVER, wait_s=wait_s)


def remove_member(node: str) -> Request[Members]:
    """Remove a member, whether it is running or not."""
    return Request("DELETE", path("cluster", "members", node), reader(Members), None, RetryMode.NEVER)


def transfer_leadership(to: str | None = None) -> Request[Members]:
    """Make the member `to` the leader. By default, the follower with the most up-to-date log is chosen."""
    return Request("POST", "/cluster/transfer", reader(Members), encode(without_none({"to": to})), RetryMode.NEVER)


def verify(*, wait: Seconds = 30.0) -> Request[Verdict]:
    """Check that all members have the same state. The members have `wait` seconds to respond."""
    wait_s = seconds_of(wait)
    return Request("POST", "/cluster/verify", reader(Verdict), encode({"wait": wait_s}), wait_s=wait_s)
