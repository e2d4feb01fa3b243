"""Holds the credentials that a node accepts: API tokens, keys of the identity provider, and the key of its tickets.

The supervisor loads the files at the start, and forked processes inherit them. On SIGHUP each process reloads them.
Invalid files are reported and change nothing.
"""

import binascii
import hmac
import mmap
import os
import re
import secrets
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from cqueue import logs
from cqueue.errors import Refused, Unusable
from cqueue.server.node import vitals
from cqueue.server.node.config import Settings
from cqueue.server.node.expiries import Expiry
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.auth.api_tokens import Token, TokensFile, digest_of
from cqueue.server.web.auth.jwt import InvalidToken, Jwts
from cqueue.server.web.auth.principal import Principal
from cqueue.server.web.auth.provider import Provider
from cqueue.server.web.http import Environ

log = logs.of(__name__)

IN_USE_S: Final = 25 * 3_600
"""An API token is in use for this long after a request, so that a nightly program keeps its warning up."""
ANNOUNCED_MAX: Final = 5
"""Each web process announces only so many tokens, those that end first."""
_NO_FILE: Final = TokensFile([], [])


class Access:
    """Identifies callers by their credentials.

    node_secret: signs the tickets of a single node, which has no cluster secret. With "", a random secret does.

    Raises:
        Unusable: a file is invalid. The message names the option and the file.
    """

    def __init__(self, settings: Settings, node_secret: str = "") -> None:
        self._settings = settings
        self.is_on = settings.requires_authentication
        """Whether this node requires authentication."""
        fallback = settings.cluster_secret_fallback
        self.tickets = Tickets(settings.cluster_secret, fallback)
        self.output_signer = Signer(settings.cluster_secret or node_secret, b"cqueue output tickets 1", fallback)
        self.provider = Provider(settings) if settings.jwt_issuer and not settings.jwt_jwks else None
        """The OpenID provider from which this node downloads keys, if it does so."""
        self._used_s: dict[bytes, float] = {}
        """When this process last saw each API token that has an end, by its digest."""
        self._use(*self._read(may_be_blank=True))
        if settings.tokens and not self._tokens and self._jwts is None:
            log.warning(
                "no_tokens", path=settings.tokens, why="the tokens file has no token, so every caller is refused"
            )
        self._reload_failed = mmap.mmap(-1, 1)  # shared with the processes that the supervisor forks

    @property
    def reload_failed(self) -> bool:
        """Whether the node's last reload of its token, JWKS and TLS files has failed, in any of its processes."""
        return bool(self._reload_failed[0])

    @reload_failed.setter
    def reload_failed(self, has_failed: bool) -> None:
        self._reload_failed[0] = has_failed

    @property
    def token_names(self) -> set[str]:
        """The names of all API tokens."""
        return {token.principal.name for token in self._tokens.values()}

    def next_expiry_s(self) -> float | None:
        """When the next API token expires, in seconds since the Unix epoch; None if no valid token has an end."""
        valid = [each for each in self._tokens.values() if not each.has_expired]
        return min([each.expires_s for each in valid if each.expires_s], default=None)

    def announce_expiries(self) -> None:
        """Announce to the status which API tokens are in use, and near their end."""
        now_s = time.time()
        self._used_s = {digest: at_s for digest, at_s in self._used_s.items() if now_s - at_s < IN_USE_S}
        tokens = filter(None, map(self._tokens.get, self._used_s))
        ends = sorted([(token.expires_s, token.principal.name) for token in tokens if token.expires_s])
        for ends_s, name in ends[:ANNOUNCED_MAX]:
            expiry = Expiry(f"the token {name}", ends_s)
            if expiry.is_near(now_s):
                vitals.of_node.note_expiry("token_expires", expiry.text(now_s))

    def _admit(self, token: Token) -> bool:
        """Note that an API token is in use, and return whether the token is still valid."""
        if token.expires_s is None:
            return True
        self._used_s[token.digest] = time.time()
        return not token.has_expired

    def load_keys(self) -> None:
        """Prepare to verify JWTs; see `Jwts.load_keys`. Call this only in processes that do so."""
        if self._jwts is not None:
            self._jwts.load_keys()

    def refresh_keys(self, *, soon: bool = False) -> None:
        """Start a download of the provider's keys if one is due; see `Provider.refresh`. Call this in web processes."""
        if self.provider is not None:
            self.provider.refresh(soon=soon)

    def wait_for_keys(self) -> None:
        """Block this greenlet for a moment if a download of the provider's keys is running."""
        if self.provider is not None:
            self.provider.wait()

    def renew(self, *, with_keys: bool) -> bool:
        """Reload the token and JWKS files. Return False, and keep the previous credentials, if a file is invalid."""
        try:
            file, jwts = self._read(may_be_blank=self._is_blank)
            if with_keys and jwts is not None:
                jwts.load_keys()
        except Unusable as error:
            log.warning("access_kept", pid=os.getpid(), why=error.detail)
            return False
        self._use(file, jwts)
        return True

    def recall(self, shown: str) -> Principal | None:
        """Look up the caller of an API token or an already verified JWT, cheaply. Return None if unknown or expired."""
        digest = digest_of(shown)
        token = self._tokens.get(digest)
        if token is not None and self._admit(token):
            return token.principal
        return None if self._jwts is None else self._jwts.recall(digest)

    def check(self, shown: str) -> Principal:
        """Verify a token that the quick lookup `recall` did not find. Return its caller, or raise `InvalidToken`."""
        if digest_of(shown) in self._tokens:
            raise InvalidToken("it has expired")
        if self._jwts is None:
            raise InvalidToken("it is not known to this node")
        return self._jwts.check(shown)

    def redeem(self, ticket: str) -> Principal | None:
        """Return the caller of a ticket, or None if the ticket is invalid, or it or its token has ended."""
        caller = self.tickets.redeem(ticket)
        if caller is None or self.still_accepts(caller):
            return caller
        self.refresh_keys(soon=True)  # the process that has issued the ticket may have newer keys
        return None

    def still_accepts(self, caller: Principal) -> bool:
        """Whether a caller's credential is still valid. Work that outlasts its request asks this again and again."""
        if not caller.credential:
            return True
        if caller.expires_s is not None:
            return (
                time.time() < caller.expires_s
                and self._jwts is not None
                and caller.credential in self._jwts.credentials
            )
        token = self._by_identity.get(caller.identity)
        return token is not None and token.principal == caller and self._admit(token)

    def has_token(self, credential: str) -> bool:
        """Whether the API token with this `Principal.credential` is still valid."""
        token = self._by_credential.get(credential)
        return token is not None and not token.has_expired

    def check_unchanged(self, caller: Principal) -> None:
        """Raise `Refused` unless the node `still_accepts` the caller."""
        if not self.still_accepts(caller):
            raise Refused(
                "the token is no longer valid: it was removed or changed, or has expired", code="invalid_token"
            )

    def _use(self, file: TokensFile, jwts: Jwts | None) -> None:
        tokens: dict[bytes, Token] = {token.digest: token for token in file.tokens}
        self._tokens, self._jwts, self._is_blank = tokens, jwts, not (file.tokens or file.groups)
        self._by_identity = {token.principal.identity: token for token in tokens.values()}
        self._by_credential = {token.principal.credential: token for token in tokens.values()}

    def _read(self, *, may_be_blank: bool) -> tuple[TokensFile, Jwts | None]:
        """Read the files. Return the content of the tokens file, and the JWT verifier, or None without an issuer."""
        settings = self._settings
        file = api_tokens.read(Path(settings.tokens), may_be_blank=may_be_blank) if settings.tokens else _NO_FILE
        return file, Jwts(settings, file.groups, self.provider) if settings.jwt_issuer else None


# -- tickets -------------------------------------------------------------------------------------------

TICKET_S: Final = 30
"""The lifetime of a ticket in seconds: enough to open one connection, even with slightly different clocks."""
TICKET_CHARS_MAX: Final = 3_072

Ticket = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=TICKET_CHARS_MAX,
        description="identifies the caller for half a minute",
        examples=["eyJhbGciOiJIUzI1NiJ9Z4Yl0"],
    ),
]

_KEY_BYTES: Final = 32
_MAC_BYTES: Final = 32
_LABEL: Final = b"cqueue tickets 1"
_encode = msgspec.msgpack.Encoder(order="deterministic").encode


class _Claims(Struct, array_like=True, frozen=True):
    expires_ms: int
    principal: Principal


_decode = msgspec.msgpack.Decoder(_Claims).decode


class Signer:
    """Turns claims into a text for a URL that only processes with the same secret can make, and reads such texts.

    The key depends on `label`, so that one kind of ticket is never valid as another. Without a secret, it is random.
    Tickets that were signed with the secret `fallback` are valid, too.
    """

    def __init__(self, secret: str, label: bytes, fallback: str = "") -> None:
        self._key = hmac.digest(secret.encode() or secrets.token_bytes(_KEY_BYTES), label, "sha256")
        self._accepted = [self._key, hmac.digest(fallback.encode(), label, "sha256")] if fallback else [self._key]

    def sign(self, claims: Struct) -> str:
        """The claims with their HMAC. Anybody can read the claims."""
        data = _encode(claims)
        return urlsafe_b64encode(hmac.digest(self._key, data, "sha256") + data).decode().rstrip("=")

    def verify(self, ticket: str) -> bytes | None:
        """The encoded claims of a ticket, or None if the ticket was not signed with this key."""
        try:
            data = urlsafe_b64decode(ticket.encode("ascii") + b"=" * (-len(ticket) % 4))
        except binascii.Error, UnicodeError:
            return None
        mac, claims = data[:_MAC_BYTES], data[_MAC_BYTES:]
        is_signed = any(hmac.compare_digest(mac, hmac.digest(key, claims, "sha256")) for key in self._accepted)
        return claims if is_signed else None


class Tickets:
    """Issues and verifies tickets, short-lived credentials for browser APIs that cannot send headers.

    Those are EventSource and WebSocket: a ticket is valid only for `GET /events` and `GET /stream`. It contains its
    caller and an HMAC, so any process with the key can verify it and nothing is stored. In a cluster the key is derived
    from the cluster's secret, which all nodes share. A single node generates a random one at its start.
    """

    def __init__(self, cluster_secret: str = "", fallback: str = "") -> None:
        self._signer = Signer(cluster_secret, _LABEL, fallback)

    def issue(self, principal: Principal) -> tuple[str, int]:
        """A ticket and its expiry, in ms since the Unix epoch."""
        expires_ms = time.time_ns() // 1_000_000 + TICKET_S * 1000
        if principal.expires_s is not None:
            expires_ms = int(min(expires_ms, principal.expires_s * 1000))
        return self._signer.sign(_Claims(expires_ms, replace(principal, grants=()))), expires_ms

    def redeem(self, ticket: str) -> Principal | None:
        """Return the caller of a ticket, or None if it is invalid or expired.

        A ticket has one part for each cluster, separated by dots. One valid part is enough.
        """
        if len(ticket) > TICKET_CHARS_MAX:
            return None
        return next(filter(None, map(self._caller_of, ticket.split("."))), None)

    def _caller_of(self, ticket: str) -> Principal | None:
        claims = self._signer.verify(ticket)
        known = None if claims is None else _decode(claims)
        return known.principal if known is not None and time.time_ns() // 1_000_000 < known.expires_ms else None


# -- requests that are signed for AWS ------------------------------------------------------------------

REGION_DEFAULT: Final = "us-east-1"

_SCOPE: Final = re.compile(r"AWS4-[A-Z0-9-]+ .*?\bCredential=([^/,\s]+)(?:/[0-9]+/([a-z0-9-]+))?", re.IGNORECASE)
"""Matches (access key id, region)."""


def bearer_of(environ: Environ) -> str | None:
    """Return the `Authorization` header, with an AWS signature converted to `Bearer <token>`, or None if it is absent.

    In a request that is signed for AWS (Signature Version 4), the access key id is a token of cqueue. A JWT can be the
    session token instead, which has no limit on its length. The signature is not checked: that takes the token's
    secret, and cqueue keeps only hashes. A signature in the query string is not accepted, because URLs end up in logs.
    """
    header: str | None = environ.get("HTTP_AUTHORIZATION")
    scope = _SCOPE.match(header or "")
    if scope is None:
        return header
    token = scope[1]
    if not token.startswith(api_tokens.PREFIX):  # session tokens of AWS may accompany those, and are ignored
        token = environ.get("HTTP_X_AMZ_SECURITY_TOKEN", token)
    return f"Bearer {token}"


def region_of(environ: Environ) -> str:
    """Return the AWS region in the request's signature, or the default region. It is only used to build ARNs."""
    scope = _SCOPE.match(environ.get("HTTP_AUTHORIZATION", ""))
    return (scope and scope[2]) or REGION_DEFAULT
