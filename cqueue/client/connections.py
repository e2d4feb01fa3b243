"""Connection helpers that the blocking and the asyncio client share: TLS certificates, and a reset after a fork.

A forked process drops the connections of its parent and opens its own. Otherwise both would read from one socket, and
could receive each other's responses.
"""

from __future__ import annotations

from collections.abc import Callable, MutableMapping
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from cqueue import system
from cqueue.system import sockets

if TYPE_CHECKING:
    from ssl import SSLContext


class Tls(NamedTuple):
    """The paths of the client's PEM files for TLS.

    ca_file: the CA certificates to trust. With None, the system's certificates are trusted.
    cert_file: the client certificate. With None, the client presents no certificate.
    key_file: the certificate's private key. With None, the key is read from `cert_file`.
    """

    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None

    def context(self) -> SSLContext | None:
        """Create a TLS context from the files. Returns None if no file is set, so that the default context applies.

        Raises:
            OSError: a file cannot be used.
        """
        if self == Tls():
            return None
        import ssl  # noqa: PLC0415 - only needed with certificates of one's own

        context = ssl.create_default_context(cafile=self.ca_file)
        if self.cert_file is not None:
            context.load_cert_chain(self.cert_file, self.key_file, password=str)  # never prompt for a password
        return context

    def context_once(self) -> Callable[[], SSLContext]:
        """A function that returns the same context for each connection, and reads the files when it is first called."""

        def make() -> SSLContext:
            import ssl  # noqa: PLC0415 - only needed with TLS

            return self.context() or ssl.create_default_context()

        return cache(make)


def why_failed(error: Exception) -> str:
    """Describe a socket error in words, without the error number that Python adds."""
    if isinstance(error, ConnectionError) and (text := sockets.text_of(error)):
        return text
    return getattr(error, "strerror", None) or str(error) or "timed out"


T = TypeVar("T")

_resets: Final[MutableMapping[Any, Callable[[Any], None]]] = WeakKeyDictionary()


def call_after_fork(reset: Callable[[T], None], owner: T) -> None:
    """Call `reset(owner)` in every forked child, before any other code runs there, for as long as `owner` exists.

    `reset` must not write to connections or take locks: the child may lack the thread that holds a lock.
    """
    _resets[owner] = reset


def _reset_all() -> None:
    for owner, reset in list(_resets.items()):
        reset(owner)


system.register_at_fork(after_in_child=_reset_all)
