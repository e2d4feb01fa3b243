"""Accepts JSON Web Tokens (RFC 7519) of an identity provider, whose keys are in a JWKS file (RFC 7517).

Each key is used only with its own algorithm, whatever a token's header claims, and symmetric keys are not accepted.
This rules out tokens with `alg: none`, and tokens signed with a public key as if it were a shared secret. PyJWT
verifies the tokens. It is imported only in processes that do so, because it loads modules that gevent must patch first.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, get_args

import msgspec
from msgspec import Struct

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.node.config import EXIT_CONFIG, Settings
from cqueue.text_input import UnreadableText, parse_json
from cqueue.web.auth.principal import EVERYTHING, NAME_CHARS_MAX, Principal, Role, check_patterns, identity_of

if TYPE_CHECKING:
    from jwt import PyJWK

log = logs.of(__name__)

ALGORITHMS: Final = frozenset(
    ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
)
LEEWAY_S: Final = 30
"""Allowed difference between the clocks of the provider and this node, in seconds."""
CACHE_TOKENS_MAX: Final = 10_000
"""The most verified tokens that are cached, each until it expires."""

_ROLES: Final = frozenset(get_args(Role))

_IDENTIFYING: Final = ("kid", "kty", "alg", "crv")
"""Members of a key that identify it and its type, for log messages."""


class _KeySet(Struct):
    keys: list[dict[str, Any]]


class InvalidToken(Exception):
    """The token is not accepted. The message gives the reason, but nothing of the token's content."""


class Jwts:
    """Verifies tokens of one provider.

    credentials: the `Principal.credential` of each key.
    checked: verified tokens, {SHA-256 of the token: (its caller, expiry)}, oldest first.

    Raises:
        Unusable: the JWKS file cannot be read.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        try:
            self._data = Path(settings.jwt_jwks).read_bytes()
        except OSError as error:
            raise _wrong(settings, f"cannot be read: {error.strerror}") from error
        self._keys: Mapping[str | None, PyJWK] = {}
        self.credentials: frozenset[str] = frozenset()
        self._checked: dict[bytes, tuple[Principal, float]] = {}

    def load_keys(self) -> None:
        """Parse the keys of the JWKS file, only in processes that verify tokens. Raises `Unusable` if none is usable.

        Unusable keys are skipped, as RFC 7517, section 5, requires: a provider may add newer kinds.
        """
        keys: dict[str | None, PyJWK] = {}
        unusable: list[str] = []
        for jwk in self._read_keys():
            if jwk.get("use", "sig") != "sig":
                continue
            key = _key(jwk)
            if key is None:
                described = " ".join(f"{name} {jwk[name]!r}" for name in _IDENTIFYING if name in jwk)
                unusable.append(described or "a key without kty")
            elif key.key_id in keys:
                raise _wrong(
                    self._settings,
                    "two keys have the same kid (key id), or both have no kid: give each key a unique kid",
                )
            else:
                keys[key.key_id] = key
        if not keys:
            why = f": unsupported or invalid keys: {'; '.join(unusable)}" if unusable else ""
            raise _wrong(self._settings, f"the file contains no key that can verify signatures{why}")
        for described in unusable:
            log.warning("jwks_key_ignored", key=described)
        self._keys, self.credentials = keys, frozenset(map(_credential_of, keys.values()))

    def _read_keys(self) -> list[dict[str, Any]]:
        try:
            return parse_json(self._data, msgspec.json.Decoder(_KeySet).decode).keys
        except UnreadableText as error:
            raise _wrong(self._settings, str(error)) from None
        except msgspec.ValidationError:
            raise _wrong(
                self._settings, 'not a JWKS file: expected a JSON object with a "keys" array of objects'
            ) from None

    def recall(self, digest: bytes) -> Principal | None:
        """The caller of a token that was verified before and has not expired."""
        known = self._checked.get(digest)
        if known is None:
            return None
        if known[1] <= time.time():
            del self._checked[digest]
            return None
        return known[0]

    def check(self, token: str) -> Principal:
        """Verify a token and return its caller.

        Raises:
            InvalidToken: it is malformed, expired, not valid yet, from another provider or for another audience.
        """
        import jwt  # noqa: PLC0415

        try:
            header = jwt.get_unverified_header(token)
            key = self._key_for(header.get("kid"))
            claims = jwt.decode(
                token,
                key,
                algorithms=[key.algorithm_name],
                audience=self._settings.jwt_audience,
                issuer=self._settings.jwt_issuer,
                leeway=LEEWAY_S,
                options={"require": ["exp", "sub"]},
            )
        except jwt.InvalidTokenError as error:
            raise InvalidToken(_WHY.get(type(error).__name__, "it is not known to this node")) from None
        principal = self._principal(claims, key)
        while len(self._checked) >= CACHE_TOKENS_MAX:
            del self._checked[next(iter(self._checked))]
        self._checked[sha256(token.encode()).digest()] = principal, float(claims["exp"])
        return principal

    def _key_for(self, key_id: object) -> PyJWK:
        if key_id is None and len(self._keys) == 1:
            return next(iter(self._keys.values()))
        key = self._keys.get(key_id) if isinstance(key_id, str) else None
        if key is None:
            raise InvalidToken("its signing key is not in the JWKS file of this node")
        return key

    def _principal(self, claims: dict[str, Any], key: PyJWK) -> Principal:
        texts = _texts(claims.get(self._settings.jwt_role_claim))
        roles: frozenset[Any] = frozenset(word for text in texts for word in text.split()) & _ROLES
        patterns = _texts(claims.get(self._settings.jwt_queues_claim))
        if EVERYTHING not in patterns:
            roles -= {"backup"}  # a backup has all queues, so this may be a role for another service
        try:
            queues = check_patterns(patterns, roles)
        except ValueError as error:
            raise InvalidToken(f"its claim {self._settings.jwt_queues_claim}: {error}") from None
        subject: str = claims["sub"]
        identity, expires_s = identity_of("jwt", self._settings.jwt_issuer, subject), float(claims["exp"])
        if expires_s <= time.time():  # it was accepted because the clocks may differ
            expires_s += LEEWAY_S
        return Principal(subject[:NAME_CHARS_MAX], roles, queues, identity, _credential_of(key), expires_s)


def _credential_of(key: PyJWK) -> str:
    return identity_of("jwt", str(key.key_id))


def _key(jwk: dict[str, Any]) -> PyJWK | None:
    """Parse one key; None: it is malformed or symmetric, or its algorithm is not accepted."""
    from jwt import PyJWK  # noqa: PLC0415
    from jwt.exceptions import InvalidKeyError, PyJWKError  # noqa: PLC0415

    try:
        key = PyJWK(jwk)
    except (KeyError, TypeError, ValueError, AttributeError, InvalidKeyError, PyJWKError):
        return None
    return key if key.algorithm_name in ALGORITHMS else None


def _texts(claim: object) -> list[str]:
    """The strings in a claim that is a string or an array; none if it has any other type."""
    items = claim if isinstance(claim, list) else [claim]
    return [item for item in items if isinstance(item, str)]


_WHY: Final = {
    "ExpiredSignatureError": "it has expired",
    "ImmatureSignatureError": "it is not valid yet",
    "InvalidAudienceError": "it is for another audience (its claim aud does not match --jwt-audience)",
    "InvalidIssuerError": "it is from another issuer (its claim iss does not match --jwt-issuer)",
    "InvalidSignatureError": "its signature is wrong",
    "InvalidAlgorithmError": "its signature algorithm does not match its key",
    "MissingRequiredClaimError": "it lacks one of the claims exp, sub, aud and iss",
}


def _wrong(settings: Settings, why: str) -> Unusable:
    return Unusable(f"--jwt-jwks: {settings.jwt_jwks}: {why}", exit_code=EXIT_CONFIG)
