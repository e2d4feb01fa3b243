"""A node that downloads the keys of its OpenID provider: new and withdrawn keys, outages, and floods of tokens."""

from itertools import count
from types import SimpleNamespace

import gevent
import jwt
import pytest

from cqueue.errors import Unusable
from cqueue.server.node.config import Settings, load
from cqueue.server.web.auth import provider as downloads
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.provider import PAUSE_S_MIN, REFRESH_S
from tests.server.web.auth.provider import running_provider
from tests.server.web.auth.signing import AUDIENCE, JWKS, OTHER_RSA, claims
from tests.server.web.callers import Callers, given_secured_app


@pytest.fixture
def provider():
    with running_provider() as running:
        yield running


@pytest.fixture
def clock(monkeypatch):
    """The time of the downloads, which only the test moves. Requests wait until their download has ended."""
    clock, ticks = SimpleNamespace(now_s=0), count()
    monkeypatch.setattr(downloads, "time", SimpleNamespace(monotonic=lambda: clock.now_s + next(ticks) / 1e6))
    monkeypatch.setattr(downloads, "WAIT_S_MAX", None)
    monkeypatch.setattr(downloads, "DOWNLOAD_S_MAX", None)
    return clock


@pytest.fixture
def node(provider, clock, tmp_path):
    callers = Callers(tmp_path)
    callers.add("bob", "viewer")
    settings = {"jwt_issuer": provider.issuer, "jwt_audience": AUDIENCE, "oidc_client_id": "page"}
    with given_secured_app(callers, tmp_path / "missing.sock", **settings) as secured:
        yield secured


def whoami(node, token):
    return node.call(None, "GET", "/whoami", headers={"Authorization": f"Bearer {token}"})


def refresh(access):
    access.refresh_keys()
    access.wait_for_keys()


def test_a_token_with_a_new_key_waits_for_the_download(node, provider, clock):
    assert whoami(node, provider.token()).status_code == 200
    provider.published.add("ec")
    clock.now_s += PAUSE_S_MIN + 1
    assert whoami(node, provider.token("ec")).status_code == 200
    assert whoami(node, provider.token("ec", aud="page")).status_code == 200
    assert provider.downloads == 2


def test_a_key_that_may_be_new_gets_a_retry_and_counts_as_no_wrong_token(node, provider, clock, wording):
    refresh(node.access)
    provider.published.add("ec")
    token = provider.token("ec")
    replies = [whoami(node, token) for _ in range(12)]
    assert {(each.status_code, each.json["code"], each.headers["Retry-After"]) for each in replies} == {
        (503, "not_ready", "1")
    }
    assert replies[0].json["detail"] == wording
    clock.now_s += PAUSE_S_MIN + 1
    assert whoami(node, token).status_code == 200


def test_a_key_may_be_replaced_under_its_id(node, provider, clock, monkeypatch):
    old = provider.token()
    assert whoami(node, old).status_code == 200
    monkeypatch.setattr(provider, "keys", lambda: [{**JWKS[3], "kid": "rsa", "use": "sig"}])
    clock.now_s += PAUSE_S_MIN + 1
    assert (
        whoami(
            node, jwt.encode(claims(iss=provider.issuer), jwt.Key.load(OTHER_RSA, "RS256"), "RS256", {"kid": "rsa"})
        ).status_code
        == 200
    )
    clock.now_s += PAUSE_S_MIN + 1
    assert whoami(node, old).status_code == 401


def test_unknown_key_ids_cause_no_flood_of_downloads(node, provider, clock):
    for number in range(60):
        clock.now_s = number * PAUSE_S_MIN / 19.5
        assert whoami(node, provider.token("ed", header={"kid": f"key {number}"})).status_code in {401, 503}
    assert provider.downloads == 3


@pytest.mark.parametrize("published", [{"ec"}, set()])
def test_a_withdrawn_key_ends_cached_tokens_tickets_and_streams(node, provider, clock, published):
    refresh(node.access)
    token = provider.token()
    assert whoami(node, token).status_code == 200
    caller = node.access.recall(token)
    ticket, _ = node.access.tickets.issue(caller)
    provider.published = published
    clock.now_s += REFRESH_S + 1
    refresh(node.access)
    assert (node.access.still_accepts(caller), node.access.redeem(ticket)) == (False, None)
    assert whoami(node, token).status_code == 401


@pytest.mark.parametrize("kid", ["rsa", "ec"], ids=["known key", "unknown key"])
@pytest.mark.parametrize("changed", [{"iss": "https://other.example"}, {"aud": "other"}, {"exp": 1}, {"exp": [1]}])
def test_wrong_claims_are_refused_without_a_download(node, provider, clock, kid, changed):
    refresh(node.access)
    clock.now_s += PAUSE_S_MIN + 1
    assert (whoami(node, provider.token(kid, **changed)).status_code, provider.downloads) == (401, 1)


@pytest.mark.parametrize("kid", ["rsa", "unknown"])
@pytest.mark.parametrize("algorithm", ["none", "HS256"])
def test_wrong_algorithms_are_refused_without_a_download(node, provider, clock, kid, algorithm):
    refresh(node.access)
    clock.now_s += PAUSE_S_MIN + 1
    key = None if algorithm == "none" else jwt.Key.load("s" * 32, algorithm)
    token = jwt.encode(claims(iss=provider.issuer), key, algorithm, {"kid": kid})
    assert (whoami(node, token).status_code, provider.downloads) == (401, 1)


@pytest.mark.parametrize(
    "response",
    [
        (500, {}),
        (302, {}),
        (200, {"issuer": "https://other.example"}),
        (200, {"jwks_uri": None}),
        (200, {"token_endpoint": "http://tokens.example/token"}),
        (200, {"token_endpoint": "https://tokens.example; script-src *"}),
        (200, {"more": "x" * downloads.DOCUMENT_BYTES_MAX}),
    ],
)
def test_the_last_good_keys_outlast_a_failed_download(node, provider, clock, caplog, response):
    status, discovery = response
    refresh(node.access)
    provider.status, provider.published = status, {"ec"}
    provider.discovery |= discovery
    clock.now_s += REFRESH_S + 1
    assert whoami(node, provider.token("ec")).status_code == 503
    assert node.access.renew(with_keys=True)
    assert whoami(node, provider.token()).status_code == 200
    assert [record.getMessage().split()[0] for record in caplog.records] == ["provider_keys_kept"]


@pytest.mark.usefixtures("clock")
def test_a_node_starts_with_the_keys_in_its_data_directory(provider, tmp_path):
    def started(issuer=provider.issuer):
        access = Access(Settings(jwt_issuer=issuer, jwt_audience=AUDIENCE, data_dir=str(tmp_path)))
        access.load_keys()
        return access

    refresh(started())
    gevent.get_hub().threadpool.join()
    gevent.get_hub().threadpool.kill()
    assert started().check(provider.token()).name == "ann"
    assert provider.downloads == 1
    assert started("https://other.example").provider.keys == []
    (tmp_path / downloads.FILE_NAME).write_text('{"keys": [')
    assert started().provider.keys == []


def test_the_page_may_call_only_the_token_endpoint_of_the_provider(node, provider):
    page = node.call(None, "GET", "/ui")
    assert f"{provider.issuer}/authorize" in page.text
    assert "connect-src 'self' https://tokens.example;" in page.headers["Content-Security-Policy"]


@pytest.mark.parametrize(
    "flags",
    [
        {"jwt_issuer": "http://id.example", "jwt_audience": "cqueue"},
        {"jwt_issuer": "https://id.example", "oidc_client_id": "page", "jwt_jwks": "keys.json"},
        {"oidc_client_id": "page"},
    ],
)
def test_settings_that_cannot_work_are_refused(flags, wording):
    with pytest.raises(Unusable) as raised:
        load(flags, {})
    assert raised.value.detail == wording


@pytest.mark.parametrize(
    ("audience", "client", "status"),
    [("page", "page", 200), ("page", "wiki", 401), (["page", "wiki"], "wiki", 401), (["page", AUDIENCE], "wiki", 200)],
)
def test_a_token_for_the_page_names_no_other_client(node, provider, audience, client, status):
    assert whoami(node, provider.token(aud=audience, azp=client)).status_code == status
