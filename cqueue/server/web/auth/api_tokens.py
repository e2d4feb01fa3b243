"""Reads and writes the tokens file, which has the hashes of API tokens, and the rights of the provider's groups.

A token is 32 random bytes after a prefix that secret scanners can search for. It cannot be guessed, so a plain SHA-256
is enough. The file contains no secrets, but write access to it means control over who may call the node. Error messages
quote no values from the file except names.
"""

import os
import re
import secrets
import stat
import time
from datetime import datetime
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta, Struct

from cqueue.errors import Unusable
from cqueue.server.node.config import EXIT_CONFIG
from cqueue.server.web.auth.principal import NAME_CHARS_MAX, Grant, Principal, Role, check_patterns, identity_of
from cqueue.text.decoding import UnreadableText, parse_toml

PREFIX: Final = "cqueue_"
SECRET_BYTES: Final = 32
FILE_MODE: Final = 0o600
_OTHERS: Final = stat.S_IRWXO | stat.S_IWGRP
"""Permissions that the file must not have: any access by other users, and write access by its group."""
_VALUE: Final = re.compile(r"'[^']*'|`[^`]*`")


class TokenBody(Struct, forbid_unknown_fields=True):
    """One `[[token]]` in the file. queues: patterns. expires: a time with an offset; None: never."""

    name: str
    roles: Annotated[list[Role], Meta(min_length=1)]
    queues: list[str]
    sha256: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    expires: Annotated[datetime, Meta(tz=True)] | None = None


class GroupBody(Struct, forbid_unknown_fields=True):
    """One `[[group]]` in the file. name: as the provider writes it in JWTs. queues: patterns."""

    name: Annotated[str, Meta(min_length=1)]
    roles: Annotated[list[Role], Meta(min_length=1)]
    queues: list[str]


class FileBody(Struct, forbid_unknown_fields=True):
    """The whole file."""

    token: list[TokenBody] = []
    group: list[GroupBody] = []


class Token(Struct, frozen=True):
    """One valid token. expires_s: seconds since the Unix epoch; None: never."""

    principal: Principal
    digest: bytes
    expires_s: float | None = None

    @property
    def has_expired(self) -> bool:
        """Whether the token has expired."""
        return self.expires_s is not None and self.expires_s <= time.time()


Groups = list[tuple[str, Grant]]
"""The name of a group and what its members may do. A group can have several entries."""


class TokensFile(NamedTuple):
    """The valid content of a tokens file."""

    tokens: list[Token]
    groups: Groups


def read(path: Path, *, may_be_blank: bool = True) -> TokensFile:
    """Read the file. Without `may_be_blank`, a file without tokens and groups has to say `token = []`.

    Raises:
        Unusable: the file cannot be read, other users can read or change it, or its content is invalid.
    """
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_mode & _OTHERS:
                raise _wrong(path, "the file is readable by other users, or writable by its group: run chmod 600 on it")
            data = file.read()
    except OSError as error:
        raise _wrong(path, f"cannot be read: {error.strerror}") from error
    content = parse(data, path)
    if not (may_be_blank or parse_toml(data)):
        raise _wrong(
            path, "the file is empty, which would lock all callers out. To remove all tokens, write `token = []`"
        )
    return content


def parse(data: bytes, path: Path) -> TokensFile:
    """Parse the text of a tokens file. path: for error messages.

    Raises:
        Unusable: the content is invalid. The message names the place, but not the value.
    """
    try:
        file = msgspec.convert(parse_toml(data), FileBody)
    except UnreadableText as error:
        raise _wrong(path, _VALUE.sub("...", str(error))) from None
    except msgspec.ValidationError as error:
        # msgspec quotes invalid enum values.
        why = re.sub(r"Invalid enum value '.*?' - at", "unknown role - at", str(error), flags=re.DOTALL)
        raise _wrong(path, why) from None
    tokens: dict[bytes, Token] = {}
    names: set[str] = set()
    for body in file.token:
        token = _token(body, path)
        if body.name in names or token.digest in tokens:
            raise _wrong(path, f"the token {body.name!r} has the same name or sha256 as another token")
        names.add(body.name)
        tokens[token.digest] = token
    return TokensFile(list(tokens.values()), [(body.name, _grant(body, path)) for body in file.group])


def new(name: str, roles: list[Role], queues: list[str], expires: datetime | None) -> tuple[str, TokenBody]:
    """Create a token. Returns the secret, which is not stored anywhere, and the entry for the file.

    Raises:
        ValueError: the name, roles or queues are invalid.
    """
    secret = PREFIX + secrets.token_urlsafe(SECRET_BYTES)
    body = TokenBody(name, list(dict.fromkeys(roles)), queues, digest_of(secret).hex(), expires)
    _principal(body)
    return secret, body


def stanza(body: TokenBody) -> str:
    """Format a token as TOML."""
    lines = [
        "[[token]]",
        f"name = {_text(body.name)}",
        f"roles = [{', '.join(map(_text, body.roles))}]",
        f"queues = [{', '.join(map(_text, body.queues))}]",
        f"sha256 = {_text(body.sha256)}",
    ]
    if body.expires is not None:
        lines.append(f"expires = {body.expires.isoformat()}")
    return "\n".join(lines) + "\n"


def append(path: Path, body: TokenBody) -> None:
    """Add a token to a file, which is created if it does not exist.

    Raises:
        Unusable: the file's mode is not 600, its content is invalid, or it has a token with this name.
    """
    addition = stanza(body).encode()
    try:
        file = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        with os.fdopen(file, "r+b") as opened:
            if os.fstat(file).st_mode & 0o777 != FILE_MODE:
                raise _wrong(path, "the file's mode is not 600: run chmod 600 on it")
            before = opened.read()
            addition = (b"\n" if before else b"") + addition
            if before and not before.endswith(b"\n"):
                addition = b"\n" + addition
            parse(before + addition, path)
            opened.write(addition)
    except OSError as error:
        raise _wrong(path, f"cannot be written: {error.strerror}") from error


def digest_of(secret: str) -> bytes:
    """The SHA-256 of a token. WSGI passes headers as Latin-1."""
    return sha256(secret.encode("latin-1", "replace")).digest()


def _token(body: TokenBody, path: Path) -> Token:
    try:
        principal = _principal(body)
    except ValueError as error:
        raise _wrong(path, f"the token {body.name!r}: {error}") from error
    return Token(principal, bytes.fromhex(body.sha256), None if body.expires is None else body.expires.timestamp())


def _grant(body: GroupBody, path: Path) -> Grant:
    roles = frozenset(body.roles)
    try:
        return Grant(roles, check_patterns(body.queues, roles))
    except ValueError as error:
        raise _wrong(path, f"the group {body.name!r}: {error}") from error


def _principal(body: TokenBody) -> Principal:
    if not 1 <= len(body.name) <= NAME_CHARS_MAX or not body.name.isprintable():
        raise ValueError(f"a name must have 1 to {NAME_CHARS_MAX} printable characters")
    roles = frozenset(body.roles)
    queues = check_patterns(body.queues, roles)
    return Principal(body.name, roles, queues, identity_of("token", body.name), identity_of("token", body.sha256))


def _text(text: str) -> str:
    """A TOML string. For printable characters TOML uses the same escapes as JSON."""
    return msgspec.json.encode(text).decode()


def _wrong(path: Path, why: str) -> Unusable:
    return Unusable(f"--tokens: {path}: {why}", exit_code=EXIT_CONFIG)
