"""Authentication: the responses to missing and wrong credentials (RFC 6750), tickets, and the audit log."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from cqueue.logs import AUDIT
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.auth import authenticator as ticketing
from cqueue.server.web.auth.authenticator import TICKET_CHARS_MAX, TICKET_S, Tickets
from cqueue.server.web.auth.principal import Principal
from cqueue.server.web.serving.admission import FAILURES_MAX
from tests.server.web.auth.signing import AUDIENCE, ISSUER, given_jwks, signed
from tests.server.web.callers import Callers, SecuredApp, given_secured_app, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web

WRONG = {"Authorization": "Bearer cqueue_" + "x" * 43}
CLUSTER_SECRET = "0123456789abcdef" * 3


@pytest.fixture
def callers(tmp_path: Path) -> Callers:
    """A viewer and an operator."""
    callers = Callers(tmp_path)
    callers.add("viewer", "viewer")
    callers.add("operator", "operator")
    return callers


@pytest.fixture
def secured(callers: Callers, own_replica: StandInReplica) -> Iterator[SecuredApp]:
    """An application with authentication, and an empty queue."""
    with given_secured_app_with_replica(callers, own_replica) as secured:
        yield secured


def test_without_tokens_no_authentication_is_required(web: Web) -> None:
    """The default on loopback; an Authorization header is ignored."""
    assert web.send("GET", "/jobs/stats").status == 200
    assert web.send("GET", "/jobs/stats", authorization="Bearer nonsense").status == 200
    assert web.send("POST", "/queues/mail/pause").status == 200


def test_a_request_without_a_token_gets_a_challenge(secured: SecuredApp) -> None:
    """401 with WWW-Authenticate, but without an error code: no wrong credentials were sent (RFC 6750, 3.1)."""
    reply = secured.call(None, "GET", "/jobs/stats")

    assert reply.status_code == 401
    assert reply.headers["WWW-Authenticate"] == 'Bearer realm="cqueue"'
    assert reply.headers["Content-Type"] == "application/problem+json"
    assert reply.json is not None
    assert "Authorization: Bearer" in reply.json["detail"]


@pytest.mark.parametrize("header", ["", "Basic YTpi", "cqueue_x", "Digest a=b"])
def test_another_scheme_is_refused(secured: SecuredApp, header: str) -> None:
    """Only Bearer is accepted."""
    reply = secured.call(None, "GET", "/jobs/stats", headers={"Authorization": header})
    assert (reply.status_code, reply.headers["WWW-Authenticate"]) == (401, 'Bearer realm="cqueue"')


@pytest.mark.parametrize("shown", ["cqueue_" + "x" * 43, "a.b.c", "é", " ", "x" * 4_000])
def test_a_wrong_token_is_refused(secured: SecuredApp, shown: str) -> None:
    """401 invalid_token; the response does not repeat the token."""
    reply = secured.call(None, "GET", "/jobs/stats", headers={"Authorization": f"Bearer {shown}"})

    assert reply.status_code == 401
    assert reply.headers["WWW-Authenticate"] == 'Bearer realm="cqueue", error="invalid_token"'
    assert shown == " " or shown not in reply.text


def test_the_authentication_scheme_is_case_insensitive(secured: SecuredApp) -> None:
    """RFC 9110, 11.1."""
    secret = secured.callers.secrets["viewer"]
    assert secured.call(None, "GET", "/jobs/stats", headers={"Authorization": f"bearer  {secret} "}).status_code == 200


def test_an_insufficient_role_is_refused_with_the_required_roles(secured: SecuredApp, wording) -> None:
    """403 with the challenge insufficient_scope."""
    reply = secured.call("viewer", "PUT", "/jobs/enqueue")

    assert reply.status_code == 403
    assert reply.headers["WWW-Authenticate"] == 'Bearer realm="cqueue", error="insufficient_scope"'
    assert reply.json is not None
    assert reply.json["detail"] == wording


def test_an_unknown_path_is_reported_only_after_authentication(secured: SecuredApp) -> None:
    """404 and 405 with a token, 401 without: clients without a token cannot find out which routes exist."""
    assert secured.call("viewer", "GET", "/nothing").status_code == 404
    assert secured.call("viewer", "PATCH", "/jobs/enqueue").status_code == 405
    assert secured.call(None, "GET", "/nothing").status_code == 401
    assert secured.call(None, "PATCH", "/jobs/enqueue").status_code == 401


def test_a_preflight_needs_no_token(secured: SecuredApp) -> None:
    """Browsers send it without credentials; the response contains only methods."""
    reply = secured.call(None, "OPTIONS", "/jobs/enqueue")
    assert (reply.status_code, reply.text) == (200, "")


def test_an_expired_token_is_refused(own_replica: StandInReplica, tmp_path: Path, wording) -> None:
    """The response says that it has expired, so that its owner can renew it."""
    callers = Callers(tmp_path)
    secret = callers.add("ann", "viewer")
    callers.path.write_text(callers.path.read_text() + "expires = 2001-01-01T00:00:00Z\n")
    with given_secured_app_with_replica(callers, own_replica) as secured:
        reply = secured.call(None, "GET", "/jobs/stats", headers={"Authorization": f"Bearer {secret}"})

    assert reply.status_code == 401
    assert reply.json is not None
    assert reply.json["detail"] == wording


# -- wrong tokens ----------------------------------------------------------------------------------


def test_an_address_with_too_many_wrong_tokens_has_to_wait(secured: SecuredApp) -> None:
    """429 with Retry-After; a valid token from the same address is still accepted."""
    for _ in range(FAILURES_MAX):
        assert secured.call(None, "GET", "/jobs/stats", headers=WRONG).status_code == 401

    reply = secured.call(None, "GET", "/jobs/stats", headers=WRONG)

    assert (reply.status_code, reply.json["code"]) == (429, "too_many_failures")  # type: ignore[index]
    assert 1 <= int(reply.headers["Retry-After"]) <= 60
    assert secured.call("viewer", "GET", "/jobs/stats").status_code == 200
    assert secured.call(None, "GET", "/jobs/stats").status_code == 401


def test_wrong_credentials_do_not_block_valid_ones_of_the_same_address(callers: Callers, tmp_path: Path) -> None:
    """Clients behind a proxy share an address. This applies to tokens, JWTs and tickets."""
    jwks = {"jwt_issuer": ISSUER, "jwt_audience": AUDIENCE, "jwt_jwks": given_jwks(tmp_path)}
    with given_secured_app(callers, tmp_path / "missing.sock", **jwks) as secured:
        ticket = ticket_of(secured, "viewer")
        wrong = ({"headers": WRONG}, {"headers": {"Authorization": "Bearer a.b.c"}}, {"path": "/events?ticket=x"})
        for shown in wrong:
            said = {"path": "/jobs/stats", **shown}
            replies = [secured.call(None, "GET", **said).status_code for _ in range(FAILURES_MAX + 1)]
            assert replies == [*[401] * FAILURES_MAX, 429]

        callers.secrets["a new JWT"] = signed()

        # 503: they are accepted, but there is no replica.
        assert secured.call(None, "GET", f"/events?ticket={ticket}").status_code == 503
        assert secured.call("a new JWT", "GET", "/jobs/stats").status_code == 503
        assert secured.call("viewer", "GET", "/jobs/stats").status_code == 503


def test_a_request_without_a_token_does_not_count_as_a_failed_login(secured: SecuredApp) -> None:
    """Health checks and browsers send many of them."""
    for _ in range(FAILURES_MAX + 1):
        assert secured.call(None, "GET", "/jobs/stats").status_code == 401


# -- the audit log ---------------------------------------------------------------------------------


def test_operator_requests_are_audited(secured: SecuredApp, caplog: pytest.LogCaptureFixture) -> None:
    """Caller, route and outcome, also of refused requests. Requests of producers and consumers are not."""
    with caplog.at_level(logging.INFO, AUDIT):
        secured.call("operator", "POST", "/queues/caf%C3%A9%0A/pause")
        secured.call("operator", "POST", "/queues/mail/pause")
        secured.call("viewer", "POST", "/queues/mail/resume")
        secured.call("operator", "PUT", "/jobs/enqueue")
        secured.call(None, "POST", "/queues/mail/resume")

    pause, resume = "POST /queues/{name}/pause /queues", "POST /queues/{name}/resume /queues"
    said = [record.getMessage() for record in caplog.records if record.name == AUDIT]
    assert [line.partition(" index=")[0].partition(" request_id=")[0] for line in said] == [
        f"operator_acted who=operator what='{pause}/caf%C3%A9%0A/pause' outcome=422 address=127.0.0.1",
        f"operator_acted who=operator what='{pause}/mail/pause' outcome=200 address=127.0.0.1",
        f"operator_acted who=viewer what='{resume}/mail/resume' outcome=403 address=127.0.0.1",
    ]
    assert " index=" in said[1]
    assert " request_id=" in said[2]


def test_a_change_by_filter_is_audited_with_its_filter_and_its_jobs(
    secured: SecuredApp, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise the line would not show what was deleted."""
    secured.call("operator", "PUT", "/jobs/enqueue", [{"queue": "mail"}, {"queue": "mail"}, {}])
    with caplog.at_level(logging.INFO, AUDIT):
        secured.call("operator", "POST", "/queues/mail/purge")
    [line] = [record.getMessage() for record in caplog.records if record.name == AUDIT]
    assert """filter='{"queue":"mail",""" in line
    assert line.endswith(" jobs=2")


def test_requests_without_authentication_are_audited_as_well(own_web: Web) -> None:
    """Their caller is `anybody`."""
    own_web.send("POST", "/queues/mail/pause")
    assert "operator_acted who=anybody what='POST /queues/{name}/pause /queues/mail/pause' outcome=200" in own_web.log


# -- tickets ---------------------------------------------------------------------------------------


def ticket_of(secured: SecuredApp, name: str) -> str:
    """A new ticket of this caller."""
    reply = secured.call(name, "POST", "/tickets")
    assert reply.status_code == 200
    assert reply.headers["Cache-Control"] == "no-store"
    assert reply.json is not None
    assert set(reply.json) == {"ticket", "expires_at"}
    ticket: str = reply.json["ticket"]
    return ticket


def test_a_ticket_is_valid_for_streams_only(callers: Callers, tmp_path: Path) -> None:
    """`GET /events` accepts it if the caller's role allows that; other routes answer 401."""
    callers.add("producer", "producer")
    with given_secured_app(callers, tmp_path / "missing.sock") as secured:
        ticket = ticket_of(secured, "viewer")

        assert secured.call(None, "GET", f"/events?ticket={ticket}").status_code == 503
        assert secured.call(None, "GET", f"/events?ticket={ticket_of(secured, 'producer')}").status_code == 403
        for method, path in (("GET", "/jobs"), ("POST", "/tickets"), ("GET", "/jobs/stats")):
            assert secured.call(None, method, f"{path}?ticket={ticket}").status_code == 401


@pytest.mark.parametrize("change", ["A{}", "{}A", "{}é", "", "x" * (TICKET_CHARS_MAX + 1)])
def test_a_modified_ticket_is_refused(secured: SecuredApp, change: str) -> None:
    """401 invalid_token, and it counts as a wrong token."""
    reply = secured.call(None, "GET", f"/events?ticket={change.format(ticket_of(secured, 'viewer'))}")
    assert (reply.status_code, reply.json["code"]) == (401, "invalid_token" if change else "unauthenticated")  # type: ignore[index]


def test_tickets_work_on_a_node_without_authentication(web: Web, wording) -> None:
    """Pages in a browser need not know whether the node requires authentication."""
    ticket = web.send("POST", "/tickets").json["ticket"]
    assert web.send("GET", f"/events?ticket={ticket}&job=0").json["detail"] == wording
    assert web.send("POST", "/tickets?x=1").status == 422


def test_a_ticket_expires_after_half_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    """By the clock of the node that checks it."""
    tickets, ann = Tickets(), Principal("ann", frozenset(("viewer", "consumer")), ("mail-*",))
    before_ms = int(time.time() * 1000)
    ticket, expires_ms = tickets.issue(ann)
    assert before_ms <= expires_ms - TICKET_S * 1000 <= time.time() * 1000
    monkeypatch.setattr(ticketing, "time", _Clock(expires_ms - 1000))
    assert tickets.redeem(ticket) == ann

    monkeypatch.setattr(ticketing, "time", _Clock(expires_ms))

    assert tickets.redeem(ticket) is None


def test_nodes_of_other_versions_read_the_queues_of_a_ticket() -> None:
    """They read its fields by name, and would take a missing `reach` for all queues."""
    claims = msgspec.msgpack.decode(msgspec.msgpack.encode(Principal("ann", frozenset(("viewer",)), ("mail-*",))))
    assert claims.items() >= {"name": "ann", "roles": ["viewer"], "reach": ["mail-*"], "identity": ""}.items()


class _Clock:
    """A clock that does not advance."""

    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms

    def time_ns(self) -> int:
        """In place of `time.time_ns`."""
        return self._now_ms * 1_000_000


def test_a_ticket_is_valid_on_every_node_of_its_cluster_and_on_no_other() -> None:
    """The key is derived from the cluster's secret; a single node generates a random one."""
    ann = Principal("ann", frozenset(("viewer",)))
    ticket, _ = Tickets(CLUSTER_SECRET).issue(ann)

    assert Tickets(CLUSTER_SECRET).redeem(ticket) == ann
    other = Tickets(CLUSTER_SECRET + "0")
    assert other.redeem(ticket) is None
    assert other.redeem(f"{ticket}.{other.issue(ann)[0]}") == ann  # with a part for each cluster
    assert Tickets().redeem(Tickets().issue(ann)[0]) is None


def test_the_largest_ticket_is_within_the_limit() -> None:
    """With the longest name, and as many queue patterns as are allowed."""
    ann = Principal("\U0001f600" * 128, frozenset(("viewer", "consumer", "producer")), ("é" * 32,) * 16)
    ticket, _ = Tickets().issue(ann)
    assert len(ticket) <= TICKET_CHARS_MAX
    assert Tickets().redeem("=" * 8) is None


@pytest.mark.usefixtures("subprocesses")
def test_no_secret_is_in_the_log(own_replica: StandInReplica, tmp_path: Path) -> None:
    """Neither tokens, valid or not, nor tickets, even at level debug."""
    callers = Callers(tmp_path)
    secret = callers.add("ann", "operator")
    web = Web(own_replica, own_replica.path.parent, {"tokens": str(callers.path)})
    try:
        web.start()
        ticket = web.send("POST", "/tickets", authorization=f"Bearer {secret}").json["ticket"]
        for _ in range(FAILURES_MAX + 1):
            web.send("GET", f"/events?ticket={ticket}x")
            web.send("POST", "/queues/mail/pause", authorization=WRONG["Authorization"])
        assert web.send("POST", "/queues/mail/pause", authorization=f"Bearer {secret}").status == 200
        log = web.log
    finally:
        web.stop()

    assert "callers_told_to_wait address=127.0.0.1" in log
    assert "who=ann" in log
    for hidden in (secret, api_tokens.digest_of(secret).hex(), ticket, WRONG["Authorization"]):
        assert hidden not in log
