"""The tokens file: its format, the files that are refused, and how tokens are added."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.errors import Unusable
from cqueue.server.node.config import EXIT_CONFIG
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.auth.principal import EVERYTHING, Principal, identity_of

DIGEST = "ab" * 32
GOOD = f'[[token]]\nname = "ann"\nroles = ["viewer"]\nqueues = ["*"]\nsha256 = "{DIGEST}"\n'
PATH = Path("tokens.toml")


def given_file(directory: Path, text: str, mode: int = 0o600) -> Path:
    """A tokens file with this text."""
    path = directory / "tokens.toml"
    path.write_text(text)
    path.chmod(mode)
    return path


def refusal(path: Path) -> str:
    """The error for a file that is refused."""
    with pytest.raises(Unusable) as caught:
        api_tokens.read(path)
    assert caught.value.exit_code == EXIT_CONFIG
    assert str(path) in caught.value.detail
    return caught.value.detail


def test_a_token_in_the_file_has_its_caller_and_its_digest(tmp_path: Path) -> None:
    """The file does not contain the secret."""
    [token] = api_tokens.read(given_file(tmp_path, GOOD)).tokens
    ann = Principal("ann", frozenset(("viewer",)), None, identity_of("token", "ann"), identity_of("token", DIGEST))
    assert token == api_tokens.Token(ann, bytes.fromhex(DIGEST))
    assert not token.has_expired


def test_an_empty_tokens_file_accepts_no_caller(tmp_path: Path) -> None:
    """It is valid: the first token may be added later."""
    assert api_tokens.read(given_file(tmp_path, "")) == ([], [])


@pytest.mark.parametrize("mode", [0o644, 0o604, 0o602, 0o620, 0o601])
def test_a_file_that_others_may_read_or_write_is_refused(tmp_path: Path, mode: int) -> None:
    """A user who can write to it can give anyone access to the node."""
    assert "chmod 600" in refusal(given_file(tmp_path, GOOD, mode))


@pytest.mark.parametrize("mode", [0o600, 0o400, 0o640, 0o440])
def test_a_file_that_its_group_may_read_is_accepted(tmp_path: Path, mode: int) -> None:
    """Secrets that are mounted into a container are often readable by their group."""
    assert len(api_tokens.read(given_file(tmp_path, GOOD, mode)).tokens) == 1


@pytest.mark.parametrize(
    "text",
    [
        "[[token]",
        '[[token]]\nname = "ann"\n',
        GOOD.replace("viewer", "viewers"),
        GOOD.replace('["viewer"]', "[]"),
        GOOD.replace('["viewer"]', '["admin"]').replace('"*"', '"mail"'),
        GOOD.replace(DIGEST, "cqueue_secret"),
        GOOD.replace("ann", ""),
        GOOD.replace("ann", r"a\n"),
        GOOD + 'secret = "cqueue_secret"\n',
        GOOD + "expires = 2027-01-01T00:00:00\n",
        GOOD + GOOD,
        GOOD + GOOD.replace("ann", "bob"),
        "tokens = []\n",
    ],
)
def test_errors_in_the_file_are_reported_without_values(tmp_path: Path, text: str, wording) -> None:
    """A value may be a secret that was entered in place of its hash."""
    sentence = refusal(given_file(tmp_path, text))
    assert sentence == wording
    assert "cqueue_secret" not in sentence


def test_a_missing_file_or_one_that_is_not_text_is_refused(tmp_path: Path, wording) -> None:
    """The error has the path and the reason."""
    assert refusal(tmp_path / "nowhere") == wording
    path = given_file(tmp_path, "")
    path.write_bytes(b"\xff")
    assert refusal(path) == wording


def test_a_file_saved_on_windows_is_read(tmp_path: Path, wording) -> None:
    """With a byte order mark and CRLF; a file in UTF-16 is refused with an error that names the encoding."""
    path = given_file(tmp_path, "")
    path.write_bytes(b"\xef\xbb\xbf" + GOOD.replace("\n", "\r\n").encode())
    assert [token.principal.name for token in api_tokens.read(path).tokens] == ["ann"]
    path.write_bytes(GOOD.encode("utf-16"))
    assert refusal(path) == wording


def test_an_expiry_is_a_time_with_an_offset(tmp_path: Path) -> None:
    """The token is valid before that time only."""
    [early] = api_tokens.read(given_file(tmp_path, GOOD + "expires = 2001-01-01T01:00:00+01:00\n")).tokens
    [late] = api_tokens.read(given_file(tmp_path, GOOD + "expires = 2999-01-01T00:00:00Z\n")).tokens
    assert early.expires_s == datetime(2001, 1, 1, tzinfo=UTC).timestamp()
    assert (early.has_expired, late.has_expired) == (True, False)


@given(
    name=st.text(min_size=1, max_size=20).filter(str.isprintable),
    queues=st.lists(st.text(min_size=1, max_size=9).filter(str.isprintable), min_size=1, max_size=4),
    expires=st.none() | st.datetimes(datetime(2000, 1, 1), datetime(2999, 1, 1), timezones=st.just(UTC)),  # noqa: DTZ001
)
def test_a_new_token_is_read_from_the_file_unchanged(name: str, queues: list[str], expires: datetime | None) -> None:
    """For any printable characters in its name and its queues."""
    secret, body = api_tokens.new(name, ["viewer", "consumer"], queues, expires)

    [token] = api_tokens.parse(api_tokens.stanza(body).encode(), PATH).tokens

    assert token.digest == api_tokens.digest_of(secret)
    assert (token.principal.name, token.principal.roles) == (name, {"viewer", "consumer"})
    assert token.principal.queues == (None if EVERYTHING in queues else tuple(dict.fromkeys(queues)))
    assert token.expires_s == (None if expires is None else expires.timestamp())


def test_secrets_are_random_and_have_a_common_prefix() -> None:
    """43 random characters follow a prefix that secret scanners can search for."""
    secrets = {api_tokens.new("ann", ["viewer"], ["*"], None)[0] for _ in range(100)}
    assert len(secrets) == 100
    assert all(secret.startswith("cqueue_") and len(secret) == 50 for secret in secrets)


def test_a_token_is_added_to_a_file_that_only_its_owner_can_read(tmp_path: Path) -> None:
    """The file is created if necessary. Its text is kept, even if its last line has no line break."""
    path = tmp_path / "tokens.toml"
    api_tokens.append(path, api_tokens.new("ann", ["viewer"], ["*"], None)[1])
    assert path.stat().st_mode & 0o777 == 0o600
    path.write_text(path.read_text() + "# the end")
    api_tokens.append(path, api_tokens.new("bob", ["consumer"], ["mail"], None)[1])

    assert [token.principal.name for token in api_tokens.read(path).tokens] == ["ann", "bob"]
    assert "# the end" in path.read_text()


def test_no_token_is_added_to_an_invalid_file(tmp_path: Path, wording) -> None:
    """Nor to one with a wrong mode, or with a token of the same name."""
    body = api_tokens.new("ann", ["viewer"], ["*"], None)[1]
    for text, mode in (
        (GOOD, 0o600),
        ("x", 0o600),
        ("", 0o640),
    ):
        path = given_file(tmp_path, text, mode)
        with pytest.raises(Unusable) as raised:
            api_tokens.append(path, body)
        assert str(raised.value) == wording
        assert path.read_text() == text
    with pytest.raises(Unusable) as raised:
        api_tokens.append(tmp_path, body)
    assert str(raised.value) == wording
