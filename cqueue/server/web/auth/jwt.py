"""Accepts JSON Web Tokens (RFC 7519) of an identity provider, with keys from a JWKS file or from the provider.

Each key is used only with its own algorithm, whatever a token's header claims, and symmetric keys are not accepted.
This rules out tokens with `alg: none`, and tokens signed with a public key as if it were a shared secret. PyJWT
verifies the tokens. It is imported only in processes that do so, because it loads modules that gevent must patch first.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, get_args

import msgspec

from cqueue import logs
from cqueue.errors import Unavailable, Unusable
from cqueue.server.node.config import EXIT_CONFIG, Settings
from cqueue.server.web.auth.api_tokens import Groups
from cqueue.server.web.auth.principal import (
    EVERYTHING,
    NAME_CHARS_MAX,
    Grant,
    Principal,
    Role,
    check_patterns,
    identity_of,
)
from cqueue.server.web.auth.provider import KeySet, Provider
from cqueue.text.decoding import UnreadableText, parse_json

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


class InvalidToken(Exception):
    """The token is not accepted. The message gives the reason, but nothing of the token's content."""


class KeyMayBeNew(Unavailable):
    """No key verifies the token, but the provider may have published the key since the last download."""


class Jwts:
    """Verifies tokens of one provider.

    groups: what the tokens file grants to the provider's groups.
    provider: the source of the keys, or None if they are in a JWKS file.
    credentials: the valid values of `Principal.credential`. Each names a key and, for members of groups, all `groups`.
    checked: verified tokens, {SHA-256 of the token: (its caller, expiry)}, oldest first.

    Raises:
        Unusable: the JWKS file cannot be read.
    """

    def __init__(self, settings: Settings, groups: Groups | None = None, provider: Provider | None = None) -> None:
        self._settings, self._groups, self._provider = settings, groups or [], provider
        self._groups_text = repr([(name, sorted(grant.roles), grant.queues) for name, grant in self._groups])
        try:
            self._data = b"" if provider else Path(settings.jwt_jwks).read_bytes()
        except OSError as error:
            raise _wrong(settings, f"cannot be read: {error.strerror}") from error
        self._keys: Mapping[str | None, PyJWK] = {}
        self.credentials: frozenset[str] = frozenset()
        self._checked: dict[bytes, tuple[Principal, float]] = {}

    def load_keys(self) -> None:
        """Parse the keys, only in processes that verify tokens. Raises `Unusable` if a JWKS file has no usable key.

        Unusable keys are skipped, as RFC 7517, section 5, requires: a provider may add newer kinds. A download is never
        refused here, because the keys that the provider has withdrawn would then stay valid.
        """
        keys: dict[str | None, PyJWK] = {}
        unusable: list[str] = []
        for jwk in self._read_keys():
            if jwk.get("use", "sig") != "sig":
                continue
            key = _key(jwk)
            if key is None or (self._provider and key.key_id in keys):
                described = " ".join(f"{name} {jwk[name]!r}" for name in _IDENTIFYING if name in jwk)
                unusable.append(described or "a key without kty")
            elif key.key_id in keys:
                raise _wrong(
                    self._settings,
                    "two keys have the same kid (key id), or both have no kid: give each key a unique kid",
                )
            else:
                keys[key.key_id] = key
        if not keys and not self._provider:
            why = f": unsupported or invalid keys: {'; '.join(unusable)}" if unusable else ""
            raise _wrong(self._settings, f"the file contains no key that can verify signatures{why}")
        for described in unusable:
            log.warning("jwks_key_ignored", key=described)
        self._keys, self._checked = keys, {}
        self.credentials = frozenset(
            self._credential_of(key, in_groups=in_groups) for key in keys.values() for in_groups in (False, True)
        )

    def _read_keys(self) -> list[dict[str, Any]]:
        if self._provider:
            self._provider.recall()
            self._provider.on_new_keys = self.load_keys
            return self._provider.keys
        try:
            return parse_json(self._data, msgspec.json.Decoder(KeySet).decode).keys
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
            KeyMayBeNew: the caller should try again, because the token may be valid after the next download of keys.
        """
        import jwt  # noqa: PLC0415

        digest = sha256(token.encode()).digest()
        try:
            claims, key = self._verify(token, digest)
        except (jwt.InvalidTokenError, TypeError, OverflowError, RecursionError) as error:  # claims can be any JSON
            raise InvalidToken(_WHY.get(type(error).__name__, "it is not known to this node")) from None
        self._check_client(claims)
        principal = self._principal(claims, key)
        while len(self._checked) >= CACHE_TOKENS_MAX:
            del self._checked[next(iter(self._checked))]
        self._checked[digest] = principal, float(claims["exp"])
        return principal

    def _verify(self, token: str, digest: bytes) -> tuple[dict[str, Any], PyJWK]:
        """Return the claims of a token, and the key that has signed it."""
        import jwt  # noqa: PLC0415

        settings, header = self._settings, jwt.get_unverified_header(token)
        audiences = list(filter(None, (settings.jwt_audience, settings.oidc_client_id)))
        decode = partial(jwt.decode, token, audience=audiences, issuer=settings.jwt_issuer, leeway=LEEWAY_S)
        key = self._key_for(header.get("kid"))
        if key is not None:
            with suppress(jwt.InvalidSignatureError):  # a provider may replace a key, and keep its id
                return decode(key, algorithms=[key.algorithm_name], options={"require": ["exp", "sub"]}), key
        if self._provider and str(header.get("alg")) in ALGORITHMS:
            # A token that no key could make valid is refused at once, and causes no download.
            decode(options={"verify_signature": False, "verify_iss": True, "verify_aud": True, "verify_exp": True})
            if self._provider.may_have_key_for(digest, header.get("kid")):
                raise KeyMayBeNew(
                    "this node has not yet downloaded the token's signing key from the provider: try again",
                    code="not_ready",
                )
        source = "among the keys of the provider" if self._provider else "in the JWKS file of this node"
        raise InvalidToken("its signature is wrong" if key else f"its signing key is not {source}")

    def _check_client(self, claims: dict[str, Any]) -> None:
        """Refuse a token that another client has got with the page as its audience (OpenID Connect Core, 3.1.3.7)."""
        audience, client_id = self._settings.jwt_audience, self._settings.oidc_client_id
        is_for_programs = bool(audience) and audience in _texts(claims["aud"])
        if not is_for_programs and claims.get("azp", client_id) != client_id:
            raise InvalidToken("it was issued to another client (its claim azp does not match --oidc-client-id)")

    def _key_for(self, key_id: object) -> PyJWK | None:
        if key_id is None and len(self._keys) == 1:
            return next(iter(self._keys.values()))
        return self._keys.get(key_id) if isinstance(key_id, str) else None

    def _principal(self, claims: dict[str, Any], key: PyJWK) -> Principal:
        settings, own = self._settings, self._grant_in(claims)
        groups = {group for path in settings.jwt_groups_claim.split(",") for group in _texts_at(claims, path.strip())}
        of_groups = [grant for name, grant in self._groups if name in groups]
        with_roles = [grant for grant in (own, *of_groups) if grant.roles]
        grants = tuple(with_roles) or (own,)
        identity, expires_s = identity_of("jwt", settings.jwt_issuer, claims["sub"]), float(claims["exp"])
        if expires_s <= time.time():  # it was accepted because the clocks may differ
            expires_s += LEEWAY_S
        name = [*_texts(claims.get(settings.jwt_name_claim)), claims["sub"]][0][:NAME_CHARS_MAX]
        credential = self._credential_of(key, in_groups=bool(of_groups))
        if len(grants) == 1:
            return Principal(
                name=name,
                roles=grants[0].roles,
                queues=grants[0].queues,
                identity=identity,
                credential=credential,
                expires_s=expires_s,
            )
        roles = frozenset(role for grant in grants for role in grant.roles)
        return Principal(
            name=name,
            roles=roles,
            queues=(),
            identity=identity,
            credential=credential,
            expires_s=expires_s,
            grants=grants,
        )

    def _grant_in(self, claims: dict[str, Any]) -> Grant:
        """The roles and queues that a token itself lists."""
        texts = _texts(claims.get(self._settings.jwt_role_claim))
        roles: frozenset[Any] = frozenset(word for text in texts for word in text.split()) & _ROLES
        patterns = _texts(claims.get(self._settings.jwt_queues_claim))
        if EVERYTHING not in patterns:
            roles -= {"backup"}  # a backup has all queues, so this may be a role for another service
        try:
            return Grant(roles, check_patterns(patterns, roles))
        except ValueError as error:
            raise InvalidToken(f"its claim {self._settings.jwt_queues_claim}: {error}") from None

    def _credential_of(self, key: PyJWK, *, in_groups: bool) -> str:
        return identity_of("jwt", str(key.key_id), *([self._groups_text] if in_groups else []))


def _key(jwk: dict[str, Any]) -> PyJWK | None:
    """Parse one key; None: it is malformed or symmetric, or its algorithm is not accepted."""
    from jwt import PyJWK  # noqa: PLC0415
    from jwt.exceptions import InvalidKeyError, PyJWKError  # noqa: PLC0415

    try:
        key = PyJWK(jwk)
    except KeyError, TypeError, ValueError, AttributeError, InvalidKeyError, PyJWKError:
        return None
    return key if key.algorithm_name in ALGORITHMS else None


def _texts(claim: object) -> list[str]:
    """The strings in a claim that is a string or an array; none if it has any other type."""
    items = claim if isinstance(claim, list) else [claim]
    return [item for item in items if isinstance(item, str)]


def _texts_at(claims: object, path: str) -> list[str]:
    """The strings in a claim such as `realm_access.roles`. A name may have dots itself, as a URL does."""
    if not isinstance(claims, dict):
        return []
    if path in claims:
        return _texts(claims[path])
    outer = [name for name in claims if path.startswith(f"{name}.")]
    return [text for name in outer for text in _texts_at(claims[name], path[len(name) + 1 :])]


_WHY: Final = {
    "ExpiredSignatureError": "it has expired",
    "ImmatureSignatureError": "it is not valid yet",
    "InvalidAudienceError": "it is for another audience (its claim aud lacks --jwt-audience or --oidc-client-id)",
    "InvalidIssuerError": "it is from another issuer (its claim iss does not match --jwt-issuer)",
    "InvalidAlgorithmError": "its signature algorithm does not match its key",
    "MissingRequiredClaimError": "it lacks one of the claims exp, sub, aud and iss",
}


def _wrong(settings: Settings, why: str) -> Unusable:
    return Unusable(f"--jwt-jwks: {settings.jwt_jwks}: {why}", exit_code=EXIT_CONFIG)
