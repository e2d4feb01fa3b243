"""TLS for connections between nodes: the node's certificates, and encryption without I/O.

TLS 1.3 only, with certificates on both sides. The connecting node requires a certificate for the host it
connects to; the accepting node requires one for the host in the other end's node id. Only certificates signed
by --raft-tls-ca are accepted, not those the system trusts. The link inside TLS keeps its own encryption, which
ties the proofs of the cluster secret to the two ends: with TLS alone, an attacker with a valid certificate
could relay the proofs.
"""

import ssl
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.server.node.certificates import check, expiries_of, is_for, is_issued_by
from cqueue.server.node.expiries import announce_certificates
from cqueue.server.node.tls import CERT, TlsFiles, reason_of
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.secure_channel import TLS_RECORDS, LinkRefused

log = logs.of(__name__)

_RECORD_BYTES_MAX: Final = 16 * 1024
_RETRY_S: Final = 1.0
"""Time until rejected, unchanged files are loaded again: a certificate may become valid, or the clock be corrected."""


class Certificates:
    """The node's certificates, reloaded when their files change.

    Open connections keep the certificates they were opened with. If the new files cannot be used, for example
    because the certificate was written before its key, that is logged once and the old ones stay in use.

    Args:
        host: this node's host, as the other nodes address it.
        clock: used to check whether a certificate has expired.

    Raises:
        Unusable: the files cannot be used; the message names the flag and the file.
    """

    def __init__(self, files: TlsFiles, host: str, clock: Clock) -> None:
        self._files = files
        self._host = host
        self._clock = clock
        self._seen = files.look()
        self._retry_at_s = float("inf")
        self._acceptor, self._connector = self._load()

    def accept(self) -> Tls:
        """Create the TLS layer for an accepted connection."""
        self._reload()
        return Tls(self._acceptor, None)

    def connect(self, host: str) -> Tls:
        """Create the TLS layer for a connection to `host`."""
        self._reload()
        return Tls(self._connector, host)

    def announce_expiries(self) -> None:
        """Announce to the status which certificates of the next connection are near their end."""
        self._reload()
        announce_certificates(self._expiries, self._clock.wall_ms() / 1000)

    def _reload(self) -> None:
        seen = self._files.look()
        have_changed = seen != self._seen
        if not have_changed and self._clock.monotonic_s() < self._retry_at_s:
            return
        self._seen, self._retry_at_s = seen, float("inf")
        try:
            self._acceptor, self._connector = self._load()
        except Unusable as error:
            self._retry_at_s = self._clock.monotonic_s() + _RETRY_S
            if have_changed:
                log.warning("raft_tls_kept", reason=error.detail)

    def _load(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        now, files = datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC), self._files
        usages = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
        own, between, authorities = chain = check(files, now, usages)
        if not any(is_issued_by(one, authority) for one in (own, *between) for authority in authorities):
            raise files.wrong(CERT, f"is not signed by the CA in {files.ca}")
        if not is_for(own, self._host):
            raise files.wrong(
                CERT,
                f"is not valid for {self._host!r}, this node's host in --raft-addr: check its subjectAltName",
            )
        acceptor, connector = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for context in (acceptor, connector):
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            files.equip(context)
        # No session tickets: a resumed session would survive a change of certificates.
        acceptor.num_tickets = 0
        self._expiries = expiries_of(files, chain)
        log.info("raft_tls_loaded", cert=files.cert, valid_until=own.not_valid_after_utc.isoformat())
        return acceptor, connector


class Tls:
    """The TLS layer of one connection.

    Args:
        context: the certificates of this node, and the CA for the other end's.
        connect_to: the host this end connected to; None if it accepted.
    """

    __slots__ = ("_early", "_has_heard", "_incoming", "_is_ready", "_outgoing", "_tls")

    def __init__(self, context: ssl.SSLContext, connect_to: str | None) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=connect_to is None, server_hostname=connect_to
        )
        self._early = b""
        self._has_heard = False
        self._is_ready = False
        if connect_to is not None:
            self._shake_hands()

    def take_unsent(self) -> bytes:
        """Return the encrypted data to send now."""
        return self._outgoing.read()

    def encrypt(self, plain: bytes) -> None:
        """Encrypt `plain`, or keep it until the handshake is complete."""
        if not self._is_ready:
            self._early += plain
            return
        written = 0
        while written < len(plain):
            written += self._tls.write(memoryview(plain)[written:])

    def decrypt(self, data: bytes | memoryview) -> bytes:
        """Process received bytes; returns the data decrypted so far.

        Raises:
            LinkRefused: the other end does not use TLS, or has no acceptable certificate.
        """
        if not self._has_heard and data[0] not in TLS_RECORDS:
            raise LinkRefused("this node uses TLS, but the peer does not: set --raft-tls-cert on all nodes or on none")
        self._has_heard = True
        self._incoming.write(data)
        plain = bytearray()
        try:
            if self._is_ready or self._shake_hands():
                while chunk := self._tls.read(_RECORD_BYTES_MAX):
                    plain += chunk
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise LinkRefused(reason_of(error)) from error
        return bytes(plain)

    def check_is_for(self, host: str) -> None:
        """Check that the other end's certificate is for `host`.

        Raises:
            LinkRefused: it is for other hosts, or cannot be read.
        """
        der = self._tls.getpeercert(binary_form=True)
        try:
            fits = der is not None and is_for(x509.load_der_x509_certificate(der), host)
        except (ValueError, x509.DuplicateExtension) as error:
            raise LinkRefused(f"the peer's certificate cannot be read: {error}") from error
        if not fits:
            raise LinkRefused(f"the peer's certificate is not valid for {host}")

    def _shake_hands(self) -> bool:
        """Continue the handshake; True once it is complete."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        self._is_ready = True
        self.encrypt(self._early)
        self._early = b""
        return True
