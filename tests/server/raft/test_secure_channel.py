"""The protocol of a link between two nodes, without sockets."""

from __future__ import annotations

import contextlib
import hmac
import struct

import msgspec
import pytest
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.raft.messages import Message
from cqueue.server.raft.secure_channel import HANDSHAKE_BYTES_MAX, Link, LinkRefused

SECRET = b"s" * 32
HELLO: Message = {"type": "hello", "entries": [[b"\x00\xff", 7, 1]], "nothing": None}


def given_two_ends(*, connector_secret: bytes = SECRET, private_key: bytes = b"a" * 32) -> tuple[Link, Link]:
    """A connector named b and an acceptor named a."""
    connector = Link(
        connector_secret, "b:1", {"a:1"}, private_key=private_key, frame_bytes_max=10_000, connect_to="a:1"
    )
    acceptor = Link(SECRET, "a:1", {"b:1"}, private_key=b"z" * 32, frame_bytes_max=10_000)
    return connector, acceptor


def pass_on(one: Link, other: Link) -> bytes:
    """Pass the unsent bytes of `one` to `other`; returns them."""
    data = one.take_unsent()
    assert list(other.receive(data)) == []
    return data


def given_an_open_link() -> tuple[Link, Link]:
    """Both ends after the handshake."""
    connector, acceptor = given_two_ends()
    pass_on(connector, acceptor)
    pass_on(acceptor, connector)
    pass_on(connector, acceptor)
    assert (connector.peer, acceptor.peer) == ("a:1", "b:1")
    return connector, acceptor


def test_nodes_with_the_same_secret_exchange_messages() -> None:
    """In both directions, unchanged and in order."""
    connector, acceptor = given_an_open_link()
    assert list(acceptor.receive(connector.seal(HELLO) + connector.seal({"type": "two"}))) == [HELLO, {"type": "two"}]
    assert list(connector.receive(acceptor.seal(HELLO))) == [HELLO]


@given(st.lists(st.integers(1, 40), max_size=200))
def test_frames_may_arrive_in_any_pieces(sizes: list[int]) -> None:
    """TCP does not preserve the boundaries of writes."""
    connector, acceptor = given_an_open_link()
    stream = b"".join(connector.seal({"type": "n", "n": number}) for number in range(20))
    got = []
    for size in sizes:
        got += list(acceptor.receive(stream[:size]))
        stream = stream[size:]
    got += list(acceptor.receive(stream))
    assert [message["n"] for message in got] == list(range(20))


def test_a_connector_without_the_secret_is_refused_before_any_message(wording) -> None:
    """It cannot verify the acceptor's proof, and its own proof is wrong."""
    connector, acceptor = given_two_ends(connector_secret=b"w" * 32)
    pass_on(connector, acceptor)
    with pytest.raises(LinkRefused) as raised:
        list(connector.receive(acceptor.take_unsent()))
    assert str(raised.value) == wording
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(struct.pack(">I", 32) + b"p" * 32))
    assert str(raised.value) == wording
    assert acceptor.peer is None


def test_an_acceptor_without_the_secret_gets_no_proof() -> None:
    """The connector sends its proof only after it has verified the acceptor's."""
    connector, _ = given_two_ends()
    liar = Link(b"w" * 32, "a:1", {"b:1"}, private_key=b"l" * 32, frame_bytes_max=10_000)
    pass_on(connector, liar)
    with pytest.raises(LinkRefused):
        list(connector.receive(liar.take_unsent()))
    assert connector.take_unsent() == b""


def test_a_node_that_is_not_a_member_is_refused(wording) -> None:
    """Even if it knows the secret."""
    stranger = Link(SECRET, "c:1", {"a:1"}, private_key=b"c" * 32, frame_bytes_max=10_000, connect_to="a:1")
    _, acceptor = given_two_ends()
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(stranger.take_unsent()))
    assert str(raised.value) == wording


def test_a_connection_to_the_wrong_node_is_refused(wording) -> None:
    """An address may lead to another node of the same cluster."""
    connector = Link(SECRET, "c:1", {"a:1"}, private_key=b"c" * 32, frame_bytes_max=10_000, connect_to="a:1")
    other = Link(SECRET, "b:1", {"c:1"}, private_key=b"o" * 32, frame_bytes_max=10_000)
    pass_on(connector, other)
    with pytest.raises(LinkRefused) as raised:
        list(connector.receive(other.take_unsent()))
    assert str(raised.value) == wording


def test_a_proof_cannot_be_reflected() -> None:
    """An acceptor's proof and key are useless as a connector's."""
    connector, acceptor = given_two_ends()
    pass_on(connector, acceptor)
    acceptance = acceptor.take_unsent()
    with pytest.raises(LinkRefused):
        list(acceptor.receive(struct.pack(">I", 32) + acceptance[4 + 8 + 32 :][:32]))
    mirror, _ = given_two_ends(private_key=b"z" * 32)
    _, fresh = given_two_ends()
    with pytest.raises(LinkRefused):
        list(fresh.receive(mirror.take_unsent()))


def test_a_recorded_handshake_cannot_be_replayed() -> None:
    """The acceptor's key is new for each connection, and all other keys depend on it."""
    connector, acceptor = given_two_ends()
    recorded = pass_on(connector, acceptor)
    pass_on(acceptor, connector)
    recorded += pass_on(connector, acceptor) + connector.seal(HELLO)
    again = Link(SECRET, "a:1", {"b:1"}, private_key=b"y" * 32, frame_bytes_max=10_000)
    with pytest.raises(LinkRefused):
        list(again.receive(recorded))


@pytest.mark.parametrize("change", ["repeated", "dropped", "swapped", "flipped"])
def test_a_modified_frame_closes_the_link(change: str, wording) -> None:
    """Each frame is authenticated together with its position in the stream."""
    connector, acceptor = given_an_open_link()
    first, second = connector.seal({"type": "1"}), connector.seal({"type": "2"})
    flipped = first[:-1] + bytes([first[-1] ^ 1])
    stream = {"repeated": first + first, "dropped": second, "swapped": second + first, "flipped": flipped}[change]
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(stream))
    assert str(raised.value) == wording


def test_an_oversized_frame_is_refused_by_its_length(wording) -> None:
    """Nothing is buffered for it."""
    _, acceptor = given_two_ends()
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(struct.pack(">I", HANDSHAKE_BYTES_MAX + 1)))
    assert str(raised.value) == wording
    _, acceptor = given_an_open_link()
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(struct.pack(">I", 1 << 30)))
    assert str(raised.value) == wording


class Handmade:
    """The connecting end, written anew after docs/contributing/links.md, which tests can make misbehave."""

    def __init__(self, private_key: bytes = b"h" * 32) -> None:
        self.private = X25519PrivateKey.from_private_bytes(private_key)
        self.public = self.private.public_key().public_bytes_raw()
        self.secret_key = derive(SECRET, None, b"cqueue link proof")
        self.transcript = b""
        self.keys: dict[str, AESGCM] = {}

    def greeting(self) -> bytes:
        """The first frame."""
        return frame(b"cqueue2\n" + self.public + b"b:1")

    def proof(self, acceptance: bytes, side: bytes = b"connector") -> bytes:
        """The third frame, in answer to the second."""
        body = acceptance[4:]
        theirs, proof, name = body[8:40], body[40:72], body[72:]
        self.transcript = msgspec.msgpack.encode([b"cqueue2\n", self.public, "b:1", theirs, name.decode()])
        assert proof == hmac.digest(self.secret_key, b"acceptor" + self.transcript, "sha256")
        self.secret_key += (
            b"" if self.public == bytes(32) else self.private.exchange(X25519PublicKey.from_public_bytes(theirs))
        )
        for part in ("acceptor", "connector"):
            self.keys[part] = AESGCM(derive(self.secret_key, self.transcript, b"cqueue link " + part.encode()))
        return frame(hmac.digest(self.secret_key[:32], side + self.transcript, "sha256"))

    def seal(self, count: int, plain: bytes) -> bytes:
        """The frame with this number."""
        return frame(self.keys["connector"].encrypt(struct.pack(">IQ", 0, count), plain, None))


def derive(key: bytes, salt: bytes | None, label: bytes) -> bytes:
    """HKDF-SHA-256, 32 bytes."""
    return HKDF(algorithm=SHA256(), length=32, salt=salt, info=label).derive(key)


def frame(body: bytes) -> bytes:
    """The body with its length in front."""
    return struct.pack(">I", len(body)) + body


def given_a_handmade_link() -> tuple[Handmade, Link]:
    """Both ends after the handshake."""
    handmade = Handmade()
    _, acceptor = given_two_ends()
    assert list(acceptor.receive(handmade.greeting())) == []
    assert list(acceptor.receive(handmade.proof(acceptor.take_unsent()))) == []
    assert acceptor.peer == "b:1"
    return handmade, acceptor


def test_the_protocol_matches_its_documentation() -> None:
    """An independent implementation of docs/contributing/links.md can talk to a node."""
    handmade, acceptor = given_a_handmade_link()
    assert list(acceptor.receive(handmade.seal(0, msgspec.msgpack.encode(HELLO)))) == [HELLO]
    sealed = acceptor.seal({"type": "answer"})
    plain = handmade.keys["acceptor"].decrypt(struct.pack(">IQ", 0, 0), sealed[4:], None)
    assert msgspec.msgpack.decode(plain) == {"type": "answer"}


def test_the_secret_and_a_recording_do_not_reveal_the_keys() -> None:
    """They also depend on the key exchange of each connection."""
    handmade, acceptor = given_a_handmade_link()
    sealed = acceptor.seal(HELLO)
    from_recording = derive(handmade.secret_key[:32], handmade.transcript, b"cqueue link acceptor")
    with pytest.raises(InvalidTag):
        AESGCM(from_recording).decrypt(struct.pack(">IQ", 0, 0), sealed[4:], None)


def test_a_low_order_public_key_is_refused(wording) -> None:
    """It would make the shared secret zero, which an eavesdropper knows."""
    handmade = Handmade()
    handmade.public = bytes(32)
    _, acceptor = given_two_ends()
    list(acceptor.receive(handmade.greeting()))
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(handmade.proof(acceptor.take_unsent())))
    assert str(raised.value) == wording
    assert not acceptor.is_open


@pytest.mark.parametrize(
    "plain",
    [b"\x91" * 100_000 + b"\xc0", b"\xdd\xff\xff\xff\xff", b"\x01", b"", b"\x80\x80", b"\xc1", b"\x81\xa1\xff\x01"],
)
def test_a_frame_that_is_not_a_message_closes_the_link(plain: bytes, wording) -> None:
    """Also from an authenticated node: nested too deeply, truncated, not a map, empty, or invalid text."""
    handmade, acceptor = given_a_handmade_link()
    acceptor._frame_bytes_max = 1 << 20
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(handmade.seal(0, plain)))
    assert str(raised.value).partition(":")[0] == wording


@pytest.mark.parametrize("first", [0x15, 0x16])
def test_tls_is_distinguished_from_random_bytes(first: int, wording) -> None:
    """A TLS connection begins with an alert or a handshake record, and its version."""
    _, acceptor = given_two_ends()
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(bytes([first, 3, 1, 2, 0])))
    assert str(raised.value) == wording


@given(st.binary(max_size=2_000))
def test_random_bytes_never_authenticate(data: bytes) -> None:
    """They are refused, or the link waits for more; no other exception is raised."""
    _, acceptor = given_two_ends()
    with contextlib.suppress(LinkRefused):
        assert list(acceptor.receive(data)) == []
    assert not acceptor.is_open


@given(data=st.data())
def test_messages_after_a_modification_are_not_accepted(data: st.DataObject) -> None:
    """Bytes are changed, removed, inserted or repeated anywhere, in either direction."""
    connector, acceptor = given_two_ends()
    greeting = connector.take_unsent()
    list(acceptor.receive(greeting))
    acceptance = acceptor.take_unsent()
    list(connector.receive(acceptance))
    sent: list[Message] = [{"type": "n", "n": number, "data": b"x" * number * 30} for number in range(4)]
    if data.draw(st.booleans(), label="to the acceptor"):
        stream = greeting + connector.take_unsent() + b"".join(map(connector.seal, sent))
        _, victim = given_two_ends()
    else:
        list(acceptor.receive(connector.take_unsent()))
        stream = acceptance + b"".join(map(acceptor.seal, sent))
        victim, _ = given_two_ends()
    start = data.draw(st.integers(0, len(stream)), label="start")
    end = data.draw(st.integers(start, min(len(stream), start + 80)), label="end")
    put = data.draw(st.binary(max_size=80) | st.just(stream[start:end] * 2), label="put")
    changed = stream[:start] + put + stream[end:]
    got: list[Message] = []
    with contextlib.suppress(LinkRefused):
        while changed:
            size = data.draw(st.integers(1, 400), label="size")
            got += victim.receive(changed[:size])
            changed = changed[size:]
            assert len(victim._buffer) <= 4 + (10_000 if victim.is_open else HANDSHAKE_BYTES_MAX)
    assert got == sent[: len(got)]


@pytest.mark.parametrize("secrets", [(SECRET, b"w" * 32), (b"w" * 32, SECRET)], ids=["first", "fallback"])
def test_a_connector_with_two_secrets_uses_that_of_the_acceptor(secrets: tuple[bytes, bytes]) -> None:
    _, acceptor = given_two_ends()
    connector = Link(
        secrets[0], "b:1", {}, private_key=b"a" * 32, frame_bytes_max=100, connect_to="a:1", fallback_secret=secrets[1]
    )
    with pytest.raises(RuntimeError):
        connector.seal(HELLO)
    for one, other in ((connector, acceptor), (acceptor, connector), (connector, acceptor)):
        pass_on(one, other)
    assert list(acceptor.receive(connector.seal(HELLO))) == [HELLO]


def test_a_length_on_an_open_link_is_not_mistaken_for_tls(wording) -> None:
    _, acceptor = given_an_open_link()
    with pytest.raises(LinkRefused) as raised:
        list(acceptor.receive(b"\x16\x03\x01\x00"))
    assert str(raised.value) == wording
