"""Downloads the keys and endpoints of an OpenID provider (OpenID Connect Discovery 1.0), and keeps the last good ones.

Each web process downloads for itself, in a greenlet of its own, so a slow provider delays no other request. This module
verifies no tokens. PyJWT's own client for keys is not used, because that client downloads inside the request, for every
unknown key id, and keeps no keys over a restart.

A process downloads at its start, every `REFRESH_S`, at a SIGHUP, and when no key verifies a token. In the last case
only that request waits, for up to `WAIT_S_MAX`. It gets 503 `not_ready`, and does not count as a wrong token, while no
download has succeeded since the token's first use. It gets 401 if such a download did not bring the key, or if the
provider has just withdrawn the key. A token that has expired, or has a wrong issuer, audience or algorithm, causes no
download.

A download fails after `DOWNLOAD_S_MAX`, or if a document exceeds `DOCUMENT_BYTES_MAX`. The last good keys also serve
new web processes. If the proxy fails, the direct download gets its full time.
"""

import mmap
import os
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import msgspec
from msgspec import Struct

from cqueue import logs
from cqueue.server.node.config import Settings, is_protected_url

log = logs.of(__name__)

REFRESH_S: Final = 60
"""The time between two regular downloads."""
PAUSE_S_MIN: Final = 5
"""The least time between two downloads, however many tokens with unknown keys arrive."""
DOWNLOAD_S_MAX: Final = 10
DIRECT_S_MAX: Final = 3
"""If there is a proxy, a direct download has this long before the proxy is tried, as a firewall may stay silent."""
WAIT_S_MAX: Final = 1
"""How long a request whose token has an unknown key waits for a download that is running."""
DOCUMENT_BYTES_MAX: Final = 256 * 1024
DOUBTS_MAX: Final = 10_000
"""The most tokens with unknown keys that are remembered. A token that is forgotten counts as new again."""
FILE_NAME: Final = "provider.json"


class KeySet(Struct):
    """A JWKS (RFC 7517, section 5)."""

    keys: list[dict[str, Any]]


class Discovery(Struct):
    """The provider's description of itself. A provider that serves only programs has no endpoints for a sign-in."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""


class _Download(KeySet):
    discovery: Discovery


class Provider:
    """The provider that `--jwt-issuer` names. The supervisor creates this object, and the web processes inherit it.

    The last good download is kept in shared memory for web processes that start later, and in the data directory for
    the next start of the node.

    discovery, keys: the last good download; None and empty before the first one.
    on_new_keys: called when a download has changed `keys`.
    _withdrawn: the ids of the keys that the last change has removed.
    _doubts: when each token that no key could verify was first seen, by the token's SHA-256, oldest first.
    """

    def __init__(self, settings: Settings) -> None:
        self._issuer = settings.jwt_issuer
        self._path = Path(settings.data_dir, FILE_NAME) if settings.data_dir else None
        self.discovery: Discovery | None = None
        self.keys: list[dict[str, Any]] = []
        self.on_new_keys: Callable[[], None] = lambda: None
        self._withdrawn: set[str] = set()
        self._doubts: dict[bytes, float] = {}
        self._greenlet: Any = None
        self._due_s = self._began_s = self._good_began_s = -inf
        self._shared = mmap.mmap(-1, 2 * DOCUMENT_BYTES_MAX)
        self._saved = b""
        with suppress(OSError, IndexError):  # no file, or one that is too long to be a download
            self._saved = self._path.read_bytes() if self._path else b""
            self._share(self._saved)

    def recall(self) -> None:
        """Begin with the node's last good download, unless this process has a download of its own."""
        if self.discovery is None:
            with suppress(msgspec.DecodeError):
                last = msgspec.json.decode(self._shared[: self._shared.find(b"\0", 0)], type=_Download)
                if last.discovery.issuer == self._issuer:
                    self.discovery, self.keys = last.discovery, last.keys

    def refresh(self, *, soon: bool = False) -> None:
        """Start a download if one is due. With `soon`, a download is due as early as `PAUSE_S_MIN` allows."""
        import gevent  # noqa: PLC0415 - only web processes need it

        if soon:
            self._due_s = self._began_s + PAUSE_S_MIN
        if not self._greenlet and time.monotonic() >= self._due_s:
            self._began_s = time.monotonic()
            self._due_s = self._began_s + REFRESH_S
            self._greenlet = gevent.spawn(self._download)

    def wait(self) -> None:
        """Block this greenlet until the running download has ended, but for at most `WAIT_S_MAX`."""
        if self._greenlet:
            self._greenlet.join(WAIT_S_MAX)

    def may_have_key_for(self, digest: bytes, key_id: object) -> bool:
        """Ask for a download, because no key verifies the token with this SHA-256. Return whether the key may be new.

        Unless it was just withdrawn, the key may be new until a download succeeds that began after the token's first
        use.
        """
        first_seen_s = self._doubts.setdefault(digest, time.monotonic())
        if len(self._doubts) > DOUBTS_MAX:
            del self._doubts[next(iter(self._doubts))]
        self.refresh(soon=True)
        return self._good_began_s < first_seen_s and repr(key_id) not in self._withdrawn

    def _download(self) -> None:
        import gevent  # noqa: PLC0415

        try:
            discovery, keys = _download_by_any_route(self._issuer)
        except ValueError as error:
            log.error("provider_keys_kept", keys=len(self.keys), why=str(error))  # noqa: TRY400 - no traceback for users
            return
        self.discovery, self._good_began_s = discovery, self._began_s
        if keys != self.keys:
            self._withdrawn = {repr(key.get("kid")) for key in self.keys} - {repr(key.get("kid")) for key in keys}
            self.keys = keys
            self.on_new_keys()
        data = msgspec.json.encode(_Download(keys, discovery))
        self._share(data)
        if self._path and data != self._saved:
            gevent.get_hub().threadpool.spawn(self._save, self._path, data)  # a disk may stall

    def _share(self, data: bytes) -> None:
        self._shared[: len(data) + 1] = data + b"\0"

    def _save(self, path: Path, data: bytes) -> None:
        """Replace the file in one step. After a failure, such as a full disk, the next download tries again."""
        new = path.with_suffix(f".{os.getpid()}")
        with suppress(OSError):
            try:
                new.touch(0o600)
                new.write_bytes(data)
                new.replace(path)
                self._saved = data
            finally:
                new.unlink(missing_ok=True)


def _download_by_any_route(issuer: str) -> tuple[Discovery, list[dict[str, Any]]]:
    """Download directly, or else through the proxy, which may be meant for other programs. Raises `ValueError`."""
    import gevent  # noqa: PLC0415
    from urllib3.exceptions import HTTPError  # noqa: PLC0415 - gevent must patch `ssl` first

    routes = [(False, DOWNLOAD_S_MAX)]
    if _proxy_for(issuer):
        routes = [(False, DIRECT_S_MAX), (True, DOWNLOAD_S_MAX), *routes]
    failures: dict[bool, str] = {}
    for by_proxy, limit_s in routes:
        try:
            with gevent.Timeout(limit_s, ValueError(f"no complete response within {limit_s} seconds")):
                discovery = _get(f"{issuer.rstrip('/')}/.well-known/openid-configuration", Discovery, by_proxy=by_proxy)
                _check(discovery, issuer)
                return discovery, _get(discovery.jwks_uri, KeySet, by_proxy=by_proxy).keys
        except (OSError, ValueError, RecursionError, HTTPError) as error:
            failures[by_proxy] = str(error)
    raise ValueError("; through the proxy: ".join(failures.values()))


def _proxy_for(url: str) -> str | None:
    """The proxy that `HTTPS_PROXY` and `NO_PROXY` give for a URL. Without TLS, a proxy could change the keys."""
    from urllib import request  # noqa: PLC0415 - gevent must patch `ssl` first

    proxy = request.getproxies_environment().get("https")
    if not proxy or not url.startswith("https:") or request.proxy_bypass(urlsplit(url).netloc):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _pool(proxy: str | None, **options: Any) -> Any:
    """A pool of connections. The proxy's password goes into a header, so that no error quotes it."""
    import urllib3  # noqa: PLC0415

    if proxy is None:
        return urllib3.PoolManager(**options)
    scheme, _, rest = proxy.partition("://")
    credentials, _, address = rest.rpartition("@")
    headers = urllib3.make_headers(proxy_basic_auth=unquote(credentials))
    return urllib3.ProxyManager(f"{scheme}://{address}", proxy_headers=headers, **options)


def _check(discovery: Discovery, issuer: str) -> None:
    if discovery.issuer != issuer:
        raise ValueError(f"the provider calls itself {discovery.issuer!r}: set --jwt-issuer to exactly that")
    for url in (discovery.jwks_uri, *filter(None, (discovery.authorization_endpoint, discovery.token_endpoint))):
        if not is_protected_url(url):
            raise ValueError(f"the provider names the address {url!r}, which is not an https:// URL")


def _get[T](url: str, kind: type[T], *, by_proxy: bool) -> T:
    """Download a JSON document, without following redirects."""
    import ssl  # noqa: PLC0415 - gevent must patch it first

    import gevent  # noqa: PLC0415

    # Reading the system's CAs takes tens of milliseconds, which the event loop must not spend.
    context = gevent.get_hub().threadpool.apply(ssl.create_default_context) if url.startswith("https:") else None
    with (
        _pool(_proxy_for(url) if by_proxy else None, ssl_context=context, retries=False) as pool,
        pool.request("GET", url, redirect=False, preload_content=False) as response,
    ):
        if response.status != 200:  # noqa: PLR2004 - OK
            raise ValueError(f"{url} responded with HTTP status {response.status}")
        data = response.read(DOCUMENT_BYTES_MAX + 1)
    if len(data) > DOCUMENT_BYTES_MAX:
        raise ValueError(f"{url} has more than {DOCUMENT_BYTES_MAX:,} bytes")
    try:
        return msgspec.json.decode(data, type=kind)
    except msgspec.DecodeError as error:
        raise ValueError(f"{url} is not the expected JSON document: {error}") from None
