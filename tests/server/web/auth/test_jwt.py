"""JWTs of an identity provider: which ones are accepted, with which keys, and the claims that cqueue reads."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any, Final

import jwt
import pytest
from cryptography.hazmat.primitives import serialization

from cqueue.errors import Refused, Unusable
from cqueue.server.node.config import EXIT_CONFIG, Settings
from cqueue.server.web.auth import jwt as jwts
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.jwt import InvalidToken, Jwts
from cqueue.server.web.auth.principal import NAME_CHARS_MAX, Principal, identity_of
from tests.server.web.auth.signing import AUDIENCE, EC, ISSUER, JWKS, KEYS, OTHER_RSA, RSA, claims, given_jwks, signed
from tests.server.web.callers import Callers, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica

PUBLIC_PEM: Final = RSA.public_key().public_bytes(
    serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
)


def given_provider(directory: Path, keys: object = JWKS) -> Jwts:
    """The verifier of the provider's tokens, with these keys loaded."""
    found = Jwts(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=given_jwks(directory, keys)))
    found.load_keys()
    return found


def unsigned(header: dict[str, Any], signature: bytes = b"") -> str:
    """A token with this header and this signature."""
    parts = (json.dumps(header).encode(), json.dumps(claims()).encode(), signature)
    return ".".join(jwt.utils.base64url_encode(part).decode() for part in parts)


@pytest.mark.parametrize("kid", KEYS)
def test_a_token_of_the_provider_identifies_the_caller(tmp_path: Path, kid: str) -> None:
    """With each kind of key. Unknown roles are ignored, since they may be those of other services."""
    ann = Principal("ann", frozenset(("viewer",)), ("mail-*",), identity_of("jwt", ISSUER, "ann"))
    found = given_provider(tmp_path).check(signed(kid))
    assert (found.name, found.roles, found.queues, found.identity) == (ann.name, ann.roles, ann.queues, ann.identity)


def test_the_access_of_a_jwt_ends_with_its_time_or_its_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds for its tickets, and for work that goes on after its request."""
    access = Access(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=given_jwks(tmp_path)))
    access.load_keys()
    expires_s = int(time.time()) + 3_600
    ec, rsa = (access.check(signed(kid, exp=expires_s)) for kid in ("ec", "rsa"))
    keys = json.loads(Path(given_jwks(tmp_path)).read_text())["keys"]
    given_jwks(tmp_path, [key for key in keys if key["kid"] != "rsa"])
    assert access.renew(with_keys=True)
    assert (access.still_accepts(ec), access.still_accepts(rsa)) == (True, False)
    ticket, _ = access.tickets.issue(ec)
    monkeypatch.setattr(time, "time", lambda: expires_s)
    assert (access.still_accepts(ec), access.redeem(ticket)) == (False, None)


def test_a_renewed_token_keeps_the_identity_of_its_subject(tmp_path: Path) -> None:
    """Callers with the same name have other identities: an API token, or a subject whose name was shortened."""
    provider, long = given_provider(tmp_path), "a" * NAME_CHARS_MAX
    ann, renewed, one, other = (
        provider.check(signed(**said))
        for said in (
            {},
            {"exp": int(time.time()) + 900, "cqueue_queues": "*"},
            {"sub": long + "1"},
            {"sub": long + "2"},
        )
    )
    assert ann.identity == renewed.identity != identity_of("token", "ann")
    assert one.name == other.name
    assert one.identity != other.identity


@pytest.mark.parametrize(
    ("changed", "roles", "reach"),
    [
        ({"cqueue_roles": "viewer consumer"}, {"viewer", "consumer"}, ("mail-*",)),
        ({"cqueue_roles": ["admin"], "cqueue_queues": "*"}, {"admin"}, None),
        ({"cqueue_roles": None}, set(), ("mail-*",)),
        ({"cqueue_roles": {"viewer": True}}, set(), ("mail-*",)),
        ({"cqueue_queues": None}, {"viewer"}, ()),
        ({"cqueue_queues": 7}, {"viewer"}, ()),
        ({"cqueue_queues": "two words"}, {"viewer"}, ("two words",)),
    ],
)
def test_missing_or_invalid_claims_grant_nothing(tmp_path: Path, changed: Any, roles: Any, reach: Any) -> None:
    """Without them the caller has no roles, or no queues."""
    principal = given_provider(tmp_path).check(signed(**changed))
    assert (principal.roles, principal.queues) == (roles, reach)


@pytest.mark.parametrize(
    "changed",
    [
        {"aud": "another"},
        {"aud": None},
        {"iss": ISSUER + "/"},
        {"iss": None},
        {"exp": None},
        {"sub": None},
        {"cqueue_roles": "admin"},
    ],
)
def test_a_token_with_wrong_or_missing_claims_is_refused(tmp_path: Path, changed: Any, wording) -> None:
    """For another audience or issuer, without a required claim, or for an admin with limited queues."""
    with pytest.raises(InvalidToken) as raised:
        given_provider(tmp_path).check(signed(**changed))
    assert str(raised.value) == wording


@pytest.mark.parametrize(("claim", "in_s"), [("exp", -60), ("nbf", 600)])
def test_a_token_outside_its_period_of_validity_is_refused(tmp_path: Path, claim: str, in_s: int, wording) -> None:
    """Expired, or not valid yet."""
    with pytest.raises(InvalidToken) as raised:
        given_provider(tmp_path).check(signed(**{claim: int(time.time()) + in_s}))
    assert str(raised.value) == wording


def test_a_token_that_has_just_expired_is_accepted(tmp_path: Path) -> None:
    """The clocks of the provider and the node may differ a little."""
    assert given_provider(tmp_path).check(signed(exp=int(time.time()) - 1)).name == "ann"


@pytest.mark.parametrize(
    "token",
    [
        unsigned({"alg": "none", "kid": "rsa"}),
        unsigned({"alg": "None", "kid": "rsa"}),
        unsigned({"alg": "RS256", "kid": "rsa"}),
        jwt.encode(claims(), jwt.Key.load(OTHER_RSA, "RS256"), "RS256", headers={"kid": "rsa"}),
        jwt.encode(claims(), jwt.Key.load(RSA, "RS512"), "RS512", headers={"kid": "rsa"}),
        jwt.encode(claims(), jwt.Key.load(EC, "ES256"), "ES256", headers={"kid": "rsa"}),
        jwt.encode(claims(), jwt.Key.load(OTHER_RSA, "RS256"), "RS256", headers={"kid": "other"}),
        signed(header={"kid": "unknown"}),
        signed(header={"crit": ["exp"]}),
        signed(header={"jku": "https://evil.example.org/jwks.json", "kid": "evil"}),
        signed(None),
        "a.b.c",
        "..",
        "not a token",
        "é.é.é",
    ],
)
def test_forged_keys_and_algorithms_are_rejected(tmp_path: Path, token: str) -> None:
    """`none`, another key or algorithm, a key for encryption, an unknown key, and malformed tokens."""
    provider = given_provider(tmp_path)
    with pytest.raises(InvalidToken):
        provider.check(token)


def test_a_public_key_is_not_accepted_as_a_shared_secret(tmp_path: Path) -> None:
    """Anyone could sign a token with HS256 and the public key."""
    import hashlib  # noqa: PLC0415 - for this forgery alone
    import hmac  # noqa: PLC0415

    head = unsigned({"alg": "HS256", "kid": "rsa"}).rpartition(".")[0]
    mac = jwt.utils.base64url_encode(hmac.digest(PUBLIC_PEM, head.encode(), hashlib.sha256)).decode()
    with pytest.raises(InvalidToken):
        given_provider(tmp_path).check(f"{head}.{mac}")


def test_a_key_without_a_kid_is_for_tokens_without_one(tmp_path: Path) -> None:
    """If it is the only key."""
    alone = {name: value for name, value in JWKS[0].items() if name != "kid"}
    assert given_provider(tmp_path, [alone]).check(signed(None)).name == "ann"


@pytest.mark.parametrize(
    "keys",
    [
        [],
        [JWKS[3]],
        [JWKS[0], JWKS[0]],
        [{"kty": "oct", "k": "c2VjcmV0", "kid": "x"}],
        [{**JWKS[0], "alg": "HS256"}],
        [{**JWKS[0], "n": "!"}],
        [{}],
        [7],
        7,
    ],
)
def test_a_jwks_file_that_cannot_be_used_is_refused(tmp_path: Path, keys: object, wording) -> None:
    """Also one that has only symmetric keys; the error does not contain them."""
    with pytest.raises(Unusable) as caught:
        given_provider(tmp_path, keys)
    assert str(caught.value) == wording
    assert caught.value.exit_code == EXIT_CONFIG
    assert "c2VjcmV0" not in caught.value.detail


@pytest.mark.parametrize(
    "other",
    [
        {"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "x": "AA"},
        {"kty": "EC", "crv": "secp256k1", "alg": "ES256K", "x": "AA", "y": "AA"},
        {"kty": "AKP", "alg": "ML-DSA-65", "pub": "AA"},
        {"kty": "oct", "k": "c2VjcmV0"},
        {"kty": "RSA", "n": "!", "e": "AQAB"},
        {"kty": 7},
    ],
    ids=lambda key: str(key.get("alg", key["kty"])),
)
def test_a_key_that_cannot_be_used_is_ignored(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, other: dict[str, Any]
) -> None:
    """Providers add new kinds of keys beside those in use (RFC 7517, section 5); a log line names the key."""
    provider = given_provider(tmp_path, [{**other, "kid": "new"}, JWKS[0]])
    assert provider.check(signed()).name == "ann"
    [record] = caplog.records
    assert record.getMessage().startswith("jwks_key_ignored")
    assert "'new'" in record.getMessage()
    assert "c2VjcmV0" not in record.getMessage()


def test_a_jwks_file_saved_on_windows_is_read(tmp_path: Path, wording) -> None:
    """With a byte order mark; a file in UTF-16 is refused with an error that names the encoding."""
    path = Path(given_jwks(tmp_path))
    text = path.read_text()
    path.write_text("\ufeff" + text, encoding="utf-8")
    Jwts(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=str(path))).load_keys()
    path.write_text(text, encoding="utf-16")
    with pytest.raises(Unusable) as raised:
        Jwts(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=str(path))).load_keys()
    assert str(raised.value) == wording


def test_a_missing_jwks_file_or_one_that_is_not_json_is_refused(tmp_path: Path, wording) -> None:
    """The error has the option and the path."""
    with pytest.raises(Unusable) as raised:
        Jwts(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks="nowhere"))
    assert str(raised.value) == wording
    path = tmp_path / "jwks.json"
    path.write_text("{")
    with pytest.raises(Unusable) as raised:
        Jwts(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=str(path))).load_keys()
    assert str(raised.value) == wording


def test_a_verified_token_is_cached_until_it_expires(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """At most CACHE_TOKENS_MAX tokens are cached."""
    monkeypatch.setattr(jwts, "CACHE_TOKENS_MAX", 2)
    provider = given_provider(tmp_path)
    made = [signed(sub=f"ann {number}") for number in range(3)]
    digests = [jwts.sha256(token.encode()).digest() for token in made]
    for token in made:
        provider.check(token)
    assert [getattr(provider.recall(digest), "name", None) for digest in digests] == [None, "ann 1", "ann 2"]

    over = signed(exp=int(time.time()) - 1)
    provider.check(over)
    assert provider.recall(jwts.sha256(over.encode()).digest()) is None


def test_api_tokens_and_jwts_are_accepted_side_by_side(own_replica: StandInReplica, tmp_path: Path) -> None:
    """Roles and queues have the same effect in both."""
    callers = Callers(tmp_path)
    callers.add("bob", "producer")
    settings = {"jwt_issuer": ISSUER, "jwt_audience": AUDIENCE, "jwt_jwks": given_jwks(tmp_path)}
    with given_secured_app_with_replica(callers, own_replica, **settings) as secured:
        callers.secrets["ann"] = signed()
        assert secured.call("bob", "PUT", "/jobs/enqueue", {"queue": "mail-1"}).status_code == 201
        for _ in range(2):
            counts = secured.call("ann", "GET", "/jobs/stats").json
            assert counts is not None
            assert list(counts["queues"]) == ["mail-1"]
        assert secured.call("ann", "PUT", "/jobs/enqueue", {"queue": "mail-1"}).status_code == 403
        callers.secrets["eve"] = signed(exp=1)
        reply = secured.call("eve", "GET", "/jobs/stats").json
        assert reply is not None
        assert reply["code"] == "invalid_token"


def test_an_invalid_jwks_file_at_a_reload_changes_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The previous keys stay in use, and one log line has the reason."""
    settings = Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=given_jwks(tmp_path))
    access = Access(settings)
    access.load_keys()
    assert access.renew(with_keys=True)
    given_jwks(tmp_path, [])

    assert not access.renew(with_keys=True)

    assert access.check(signed()).name == "ann"
    assert [record.getMessage().split()[0] for record in caplog.records] == ["access_kept"]


def test_the_refusal_of_a_caller_without_roles_names_the_claims(wording) -> None:
    with pytest.raises(Refused) as refused:
        Principal("ada", frozenset(), ()).check_role("GET /jobs", frozenset({"viewer"}))
    assert refused.value.detail == wording
