"""The TOML file of `cqueue export` and `cqueue apply`: writes and reads it, and finds the line of a mistake.

The file has a table for each queue, shared limit, quota and schedule, with the fields of its request in the HTTP API.
Two keys exist only in the file: `push_secret_env` names the environment variable with a secret, and `job.payload_json`
has a payload that TOML cannot express, such as one with `null`.
"""

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec import Raw

from cqueue.text.decoding import UnreadableText, parse_json, parse_toml, to_text

KINDS: Final = ("quotas", "limits", "queues", "schedules")
"""The sections of the file, in the order in which they are applied: a limit has to hold before a schedule adds jobs."""
SECRET_KEY: Final = "push_secret_env"  # noqa: S105 - a name
Path = tuple[str, ...]
"""The keys that lead to a value, such as ("queues", "mail", "max_attempts")."""

_BARE_KEY: Final = re.compile("[A-Za-z0-9_-]+")
_TOML_INTEGERS: Final = range(-(2**63), 2**63)


class Mistake(Exception):
    """A fault at one place of the file."""

    def __init__(self, path: Path, why: str) -> None:
        super().__init__(why)
        self.path, self.why = path, why


# -- writing ---------------------------------------------------------------------------------------


def dotted(path: Path) -> str:
    """Write keys as TOML does, such as `queues."mail.eu".max_attempts`."""
    return ".".join(key if _BARE_KEY.fullmatch(key) else _value(key) for key in path)


def lines_of(declaration: Raw) -> dict[str, str]:
    """Convert a node's declaration to the lines of its table: {key: value in TOML}."""
    lines: dict[str, str] = {}
    for name, raw in _members(declaration).items():
        if name == "job":
            lines |= dict(_line_of_job(field, value) for field, value in _members(raw).items())
        elif name == "labels":
            lines |= {dotted((name, label)): _value(text) for label, text in sorted(json.loads(bytes(raw)).items())}
        else:
            lines[name] = _value(msgspec.json.decode(raw), is_sorted=name != "backoff")
    return lines


def _line_of_job(field: str, raw: Raw) -> tuple[str, str]:
    if field != "payload":
        return f"job.{field}", _value(msgspec.json.decode(raw), is_sorted=field != "backoff")
    text = msgspec.json.format(bytes(raw), indent=-1).decode()
    with suppress(ValueError, RecursionError):
        written = _value(json.loads(text))
        if _json_of(tomllib.loads(f"payload = {written}")["payload"]) == text:
            return "job.payload", written
    return "job.payload_json", _value(text)


def _value(value: Any, *, is_sorted: bool = False) -> str:
    """Write a JSON value in TOML, on one line. Raises `ValueError` if TOML cannot express the value."""
    if isinstance(value, dict):
        items = sorted(value.items()) if is_sorted else value.items()
        return f"{{ {', '.join(f'{dotted((key,))} = {_value(each)}' for key, each in items)} }}" if value else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(_value, value))}]"
    if value is None or (isinstance(value, int) and value not in _TOML_INTEGERS):
        raise ValueError(value)
    # TOML has JSON's escapes. It needs one for DEL, and a terminal should get no control character either.
    text = _json_of(value)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08X}" for each in text)


def _json_of(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def _members(raw: Raw) -> dict[str, Raw]:
    return msgspec.json.decode(raw, type=dict[str, Raw])


# -- reading ---------------------------------------------------------------------------------------


class SettingsFile:
    """A file that was read. Raises `UnreadableText` if `data` is not TOML in UTF-8.

    Attributes:
        sections: {kind: {name: settings}}, as they stand in the file.
    """

    def __init__(self, data: bytes) -> None:
        self.sections = parse_toml(data)
        self._lines: dict[Path, int] = {}
        table: Path = ()
        for number, line in enumerate(to_text(data).split("\n"), 1):
            # tomllib knows no positions, so each header and each key is parsed once more, alone.
            is_header = line.lstrip().startswith("[")
            with suppress(tomllib.TOMLDecodeError):
                path = _path_in(tomllib.loads(line.strip() if is_header else f"{line.partition('=')[0]} = 0"))
                table, path = (path, path) if is_header else (table, table + path)
                for end in range(1, len(path) + 1):
                    self._lines.setdefault(path[:end], number)

    def line_of(self, path: Path) -> int:
        """The line of a key, or else of the nearest table around the key; 1 if there is none."""
        return next((self._lines[path[:end]] for end in range(len(path), 0, -1) if path[:end] in self._lines), 1)

    def entries(self) -> Iterator[tuple[str, str, dict[str, Any]] | Mistake]:
        """Yield (kind, name, settings) for each table, or what is wrong with the table."""
        for kind, section in self.sections.items():
            if kind not in KINDS or not isinstance(section, dict):
                yield Mistake((kind,), f"expected tables such as [queues.mail], in the sections {', '.join(KINDS)}")
                continue
            for name, settings in section.items():
                if isinstance(settings, dict):
                    yield kind, name, settings
                else:
                    yield Mistake((kind, name), f"expected a name in the table's header, such as [{kind}.mail]")


def _path_in(parsed: Any) -> Path:
    """The keys of a document that has a single header or a single key."""
    return next(((key, *_path_in(value)) for key, value in parsed.items()), ()) if isinstance(parsed, dict) else ()


def body_of(path: Path, settings: dict[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    """Convert the table at `path` to the body of a request. It has the secret if its variable is set.

    Raises:
        Mistake: the table has a secret, or a value that JSON cannot express.
    """
    _check_json(path, settings)
    body = dict(settings)
    if "push_secret" in body:
        raise Mistake(
            (*path, "push_secret"),
            "secrets must not be stored in this file: put the secret in an environment variable, and set "
            f"{SECRET_KEY} to the variable's name",
        )
    if path[0] == "queues" and (body.get("push_url") or SECRET_KEY in body):
        variable = body.pop(SECRET_KEY, None)
        if not isinstance(variable, str) or not body.get("push_url"):
            raise Mistake(path, f"push_url and {SECRET_KEY} (the name of an environment variable) must be set together")
        if secret := environ.get(variable, "").strip():
            body["push_secret"] = secret
    if isinstance(job := body.get("job"), dict):
        body["job"] = _job_of((*path, "job"), dict(job))
    return body


def _job_of(path: Path, job: dict[str, Any]) -> dict[str, Any]:
    if "payload_json" not in job:
        return job | ({"payload": Raw(_json_of(job["payload"]).encode())} if "payload" in job else {})
    text = job.pop("payload_json")
    if "payload" in job or not isinstance(text, str):
        raise Mistake(
            (*path, "payload_json"),
            "payload_json must be a string containing JSON, and cannot be combined with `payload`",
        )
    try:
        return job | {"payload": parse_json(text.encode(), msgspec.json.Decoder(Raw).decode)}
    except UnreadableText as error:
        raise Mistake((*path, "payload_json"), f"it {error}") from error


def _check_json(path: Path, value: Any) -> None:
    if isinstance(value, dict):
        for key, each in value.items():
            _check_json((*path, key), each)
        return
    try:
        _json_of(value)
    except (TypeError, ValueError) as error:
        raise Mistake(path, "dates, times, nan and inf are not valid in JSON: put the value in quotes") from error
