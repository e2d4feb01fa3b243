"""An authenticated and encrypted link between two nodes. Does no I/O: bytes in, messages out.

Both ends prove that they know the cluster secret before any message is parsed. Then every frame is encrypted
and authenticated with keys of this connection, and its position in the stream is the nonce: frames cannot be
read, changed, replayed, dropped or reordered. docs/contributing/links.md describes the protocol, the frames byte by
byte and possible attacks.

This module knows neither sockets nor time nor TLS. The handshake runs through `_on_greeting`, `_on_acceptance`
and `_on_proof`; `_open` decrypts the messages that follow.
"""

import hmac
import struct
from collections.abc import Container, Iterator
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cqueue.server.raft.messages import Message

MAGIC: Final = b"cqueue2\n"
"""First bytes of a greeting and of an acceptance; they identify the version of the protocol."""
KEY_BYTES: Final = 32
PROOF_BYTES: Final = 32
HANDSHAKE_BYTES_MAX: Final = 512
"""Maximum length of a frame before authentication."""

TLS_RECORDS: Final = frozenset({0x15, 0x16})
"""The first bytes of a TLS alert and handshake. No handshake frame begins so, as its length would exceed the limit."""
_LENGTH = struct.Struct(">I")
_COUNT = struct.Struct(">IQ")
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


class LinkRefused(Exception):
    """The other end is not a node of this cluster, or data was tampered with. Close the connection."""


class Link:
    """One end of an authenticated, encrypted connection between two nodes.

    Args:
        peers: ids that the other end may have.
        private_key: 32 random bytes, used as this end's X25519 key for this connection only.
        frame_bytes_max: maximum length of a frame after authentication.
        connect_to: the expected id of the other end if this end connected; None if it accepted.
        fallback_secret: a second secret that the connecting end accepts. The link uses that of the accepting end.
    """

    __slots__ = (
        "_buffer",
        "_claimed",
        "_fallback_secret",
        "_frame_bytes_max",
        "_key",
        "_me",
        "_open_count",
        "_opener",
        "_peers",
        "_private_key",
        "_public_key",
        "_seal_count",
        "_sealer",
        "_transcript",
        "_unsent",
        "connect_to",
        "peer",
    )

    def __init__(
        self,
        secret: bytes,
        me: str,
        peers: Container[str],
        *,
        private_key: bytes,
        frame_bytes_max: int,
        connect_to: str | None = None,
        fallback_secret: bytes = b"",
    ) -> None:
        self.peer: str | None = None
        self._key = _key_of(secret)
        self._fallback_secret = fallback_secret
        self._me = me
        self._peers = peers
        self._private_key = X25519PrivateKey.from_private_bytes(private_key)
        self._public_key = self._private_key.public_key().public_bytes_raw()
        self._frame_bytes_max = frame_bytes_max
        self.connect_to = connect_to
        self._buffer = bytearray()
        self._transcript = b""
        self._claimed = ("", b"")
        self._sealer: AESGCM | None = None
        self._opener: AESGCM | None = None
        self._seal_count = 0
        self._open_count = 0
        self._unsent = _frame(MAGIC + self._public_key + me.encode()) if connect_to is not None else b""

    @property
    def is_open(self) -> bool:
        """Whether the other end is authenticated and messages can be sent."""
        return self.peer is not None

    @property
    def incomplete_bytes(self) -> int:
        """How much of the next frame has arrived."""
        return len(self._buffer)

    def take_unsent(self) -> bytes:
        """Return the handshake data to send now."""
        unsent, self._unsent = self._unsent, b""
        return unsent

    def seal(self, message: Message) -> bytes:
        """Encrypt a message into a frame; frames must be sent in the order in which they were sealed."""
        if self._sealer is None:
            raise RuntimeError("cannot encrypt a frame before the handshake is complete")
        sealed = self._sealer.encrypt(_COUNT.pack(0, self._seal_count), _encode(message), None)
        self._seal_count += 1
        return _frame(sealed)

    def receive(self, data: bytes | memoryview) -> Iterator[Message]:
        """Process received bytes; yields each complete message.

        Raises:
            LinkRefused: the bytes are not what a node of this cluster would send here.
        """
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _LENGTH.size:
            length = _LENGTH.unpack_from(buffer)[0]
            if buffer[0] in TLS_RECORDS and not self.is_open:
                raise LinkRefused(
                    "the peer uses TLS, but this node does not: set --raft-tls-cert on all nodes or on none"
                )
            if length > (self._frame_bytes_max if self.is_open else HANDSHAKE_BYTES_MAX):
                raise LinkRefused(f"invalid frame size: {length} bytes")
            if len(buffer) < _LENGTH.size + length:
                return
            body = bytes(memoryview(buffer)[_LENGTH.size : _LENGTH.size + length])
            del buffer[: _LENGTH.size + length]
            if self.is_open:
                yield self._open(body)
            elif self.connect_to is not None:
                self._on_acceptance(body, self.connect_to)
            elif not self._transcript:
                self._on_greeting(body)
            else:
                self._on_proof(body)

    def _on_greeting(self, body: bytes) -> None:
        """On the accepting end: check the connecting node's id, and answer with a proof of the cluster secret."""
        key, peer = self._split(body, 0)
        if peer not in self._peers:
            raise LinkRefused("the peer identifies itself as a node that is not a member")
        self._transcript = _transcript(key, peer, self._public_key, self._me)
        self._unsent += _frame(MAGIC + self._public_key + self._proof(b"acceptor") + self._me.encode())
        self._claimed = peer, key

    def _on_acceptance(self, body: bytes, expected: str) -> None:
        """On the connecting end: check the other end's proof of the cluster secret, and send this end's proof."""
        key, peer = self._split(body, PROOF_BYTES)
        self._transcript = _transcript(self._public_key, self._me, key, peer)
        proof = body[len(MAGIC) + KEY_BYTES :][:PROOF_BYTES]
        if self._fallback_secret and not hmac.compare_digest(proof, self._proof(b"acceptor")):
            self._key = _key_of(self._fallback_secret)
        if peer != expected or not hmac.compare_digest(proof, self._proof(b"acceptor")):
            raise LinkRefused("the peer does not know the cluster secret, or is not the expected node")
        self._unsent += _frame(self._proof(b"connector"))
        self._become_open(peer, key, b"connector", b"acceptor")

    def _on_proof(self, body: bytes) -> None:
        """On the accepting end: check the other end's proof of the cluster secret, and open the link."""
        if not hmac.compare_digest(body, self._proof(b"connector")):
            raise LinkRefused("the peer does not know the cluster secret")
        self._become_open(*self._claimed, b"acceptor", b"connector")

    def _become_open(self, peer: str, key: bytes, mine: bytes, theirs: bytes) -> None:
        """Derive this connection's keys, one for each direction.

        They depend on the cluster secret and on a key exchange between the two ends: recorded data cannot be decrypted
        by an attacker who learns the secret later, nor by one who can break X25519 alone.
        """
        try:
            shared = self._private_key.exchange(X25519PublicKey.from_public_bytes(key))
        except ValueError as error:  # a point of low order, which a correct implementation never sends
            raise LinkRefused("the peer's public key is invalid") from error
        self._sealer = AESGCM(_derive(self._key + shared, self._transcript, b"cqueue link " + mine))
        self._opener = AESGCM(_derive(self._key + shared, self._transcript, b"cqueue link " + theirs))
        self.peer = peer

    def _split(self, body: bytes, proof_bytes: int) -> tuple[bytes, str]:
        key = body[len(MAGIC) : len(MAGIC) + KEY_BYTES]
        name = body[len(MAGIC) + KEY_BYTES + proof_bytes :]
        if not body.startswith(MAGIC) or not name or key == self._public_key:
            raise LinkRefused("the peer does not support this protocol version")
        return key, name.decode(errors="replace")

    def _proof(self, side: bytes) -> bytes:
        return hmac.digest(self._key, side + self._transcript, "sha256")

    def _open(self, body: bytes) -> Message:
        if self._opener is None:
            raise RuntimeError("cannot decrypt a frame before the handshake is complete")
        try:
            message = _decode(self._opener.decrypt(_COUNT.pack(0, self._open_count), body, None))
        except InvalidTag as error:
            raise LinkRefused(
                "a frame failed authentication: it was modified or replayed, or an earlier frame was lost"
            ) from error
        except (msgspec.MsgspecError, ValueError, TypeError, RecursionError) as error:
            raise LinkRefused(f"a frame does not contain a valid message: {error}") from error
        if not isinstance(message, dict):
            raise LinkRefused("a frame does not contain a valid message")
        self._open_count += 1
        return message


def _frame(body: bytes) -> bytes:
    return _LENGTH.pack(len(body)) + body


def _transcript(connector_key: bytes, connector: str, acceptor_key: bytes, acceptor: str) -> bytes:
    """Encode the keys and ids of both ends in the order of their roles, as the input of the handshake's proofs."""
    return _encode((MAGIC, connector_key, connector, acceptor_key, acceptor))


def _key_of(secret: bytes) -> bytes:
    return _derive(secret, b"", b"cqueue link proof")


def _derive(secret: bytes, salt: bytes, label: bytes) -> bytes:
    return HKDF(algorithm=SHA256(), length=32, salt=salt or None, info=label).derive(secret)
