"""The PEM files for TLS on a node's HTTP and Raft ports, and messages for failed handshakes.

`cqueue.server.node.certificates` checks the content of the files. Errors name the setting and the file.
"""

import ssl
from pathlib import Path
from typing import Final

from msgspec import Struct

from cqueue.errors import Unusable
from cqueue.server.node.config import EXIT_CONFIG, Settings

CERT, KEY, CA = 0, 1, 2
_RAFT: Final = ("--raft-tls-cert", "--raft-tls-key", "--raft-tls-ca")
_HTTP: Final = ("--tls-cert", "--tls-key", "--tls-client-ca")


class TlsFiles(Struct, frozen=True):
    """Paths of PEM files: a certificate with its intermediates, its key, and a CA.

    ca: the CA that must have signed the peer's certificate. If it is "", the peer needs no certificate.
    flags: the names of the three command-line flags that set the paths, for error messages.
    """

    cert: str
    key: str
    ca: str = ""
    flags: tuple[str, str, str] = _RAFT

    @classmethod
    def of_http(cls, settings: Settings) -> TlsFiles:
        """The files of the HTTP port, which uses TLS if --tls-cert is set."""
        return cls(settings.tls_cert, settings.tls_key, settings.tls_client_ca, _HTTP)

    def look(self) -> list[tuple[int, int, int] | None]:
        """A fingerprint of the files' metadata, to detect changes."""
        seen: list[tuple[int, int, int] | None] = []
        for path in (self.cert, self.key, self.ca):
            try:
                stat = Path(path).stat()
            except OSError:
                seen.append(None)
            else:
                seen.append((stat.st_ino, stat.st_size, stat.st_mtime_ns))
        return seen

    def equip(self, context: ssl.SSLContext) -> None:
        """Load the certificate into a TLS context; with a CA, require the peer to present a certificate."""
        try:
            if self.ca:
                context.verify_mode = ssl.CERT_REQUIRED
                # Trust the configured CA even if it is an intermediate one.
                context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
                context.load_verify_locations(self.ca)
            context.load_cert_chain(self.cert, self.key, password=str)  # never prompt for a password
        except OSError as error:
            raise self.wrong(CERT, f"cannot be used with its key and CA: {error}") from error

    def wrong(self, which: int, what: str) -> Unusable:
        """Return an error that names one file and its flag, and says `what` is wrong. `which` is CERT, KEY or CA."""
        return Unusable(f"{self.flags[which]}: {self._path(which)}: {what}", exit_code=EXIT_CONFIG)

    def read(self, which: int) -> bytes:
        """Read the file that `which` selects: CERT, KEY or CA. Raises `Unusable` if that fails."""
        try:
            return Path(self._path(which)).read_bytes()
        except OSError as error:
            raise self.wrong(which, f"cannot be read: {error.strerror}") from error

    def _path(self, which: int) -> str:
        return (self.cert, self.key, self.ca)[which]


def reason_of(error: ssl.SSLError) -> str:
    """Why a handshake failed, from the point of view of this end."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the peer's certificate is not trusted: {error.verify_message}"
    reason = str(error.reason or error).lower().replace("_", " ")
    return (
        f"the peer refused the TLS handshake: {reason}" if "alert" in reason else f"the TLS handshake failed: {reason}"
    )
