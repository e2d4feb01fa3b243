"""Structured log lines on stderr: an event in the past tense with fields, one line each. Never payloads or secrets.

    log = logs.of(__name__)
    log.info("leader_elected", node="a:4000", term=3)

In a terminal this is `leader_elected node=a:4000 term=3`, otherwise one JSON object.
docs/reference/operations.md#the-log lists every event. `configure` sets up logging for cqueue's own processes only: a
program that uses cqueue as a library receives normal `logging` records.
"""

from __future__ import annotations

import logging
import re
import sys
import time
import traceback
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from cqueue.text_output import escaped

LOG_LEVELS: Final = ("debug", "info", "warning", "error")
AUDIT: Final = "cqueue.audit"
CONSOLE: Final = "%(asctime)s.%(msecs)03dZ %(levelname)-7s %(message)s"
RESERVED: Final = ("timestamp", "level", "event", "exception")
"""The keys that every JSON log line may have; the fields of an event must not use these names."""
FOREIGN: Final = "logged"
"""The event of lines written by libraries, with the fields `logger` and `message`."""

_PLAIN: Final = re.compile(r"[^\s'\"=\\]+")

_encode: Final = msgspec.json.Encoder(enc_hook=str).encode

REFUSALS_S: Final = 10.0
REFUSED_HOSTS_MAX: Final = 20
"""The most hosts whose refused connections are logged in one interval; further refusals are only counted."""


class Log:
    """The log of a module. Lines below the log level cost only the check of the level."""

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    def debug(self, event: str, /, **fields: Any) -> None:
        """Details for debugging."""
        self.log(logging.DEBUG, event, **fields)

    def info(self, event: str, /, **fields: Any) -> None:
        """Normal events of interest to an operator."""
        self.log(logging.INFO, event, **fields)

    def announce(self, event: str, /, **fields: Any) -> None:
        """Log at level INFO, or write the line to stderr if the program has not set up logging."""
        if self._logger.hasHandlers():
            self.info(event, **fields)
        elif sys.stderr is not None:
            sys.stderr.write(text_of(event, fields) + "\n")

    def warning(self, event: str, /, **fields: Any) -> None:
        """Events that an operator should check."""
        self.log(logging.WARNING, event, **fields)

    def error(self, event: str, /, **fields: Any) -> None:
        """Errors of this process."""
        self.log(logging.ERROR, event, **fields)

    def exception(self, event: str, /, **fields: Any) -> None:
        """Errors of this process, with the traceback of the current exception."""
        self.log(logging.ERROR, event, exc_info=True, **fields)

    def log(self, level: int, event: str, /, *, exc_info: BaseException | bool = False, **fields: Any) -> None:
        """Log an event at `level`. `exc_info` adds the traceback of an exception, or of the current one if True.

        Never raises. If a logging filter of the program fails, its traceback is printed, as for a failing handler.
        """
        if self._logger.isEnabledFor(level):
            extra = {"event": event, "fields": fields}
            try:
                self._logger.log(level, text_of(event, fields), exc_info=exc_info, extra=extra)
            except Exception:  # noqa: BLE001 - what failed is no part of cqueue
                if logging.raiseExceptions:
                    traceback.print_exc()


def of(name: str) -> Log:
    """The log of the module with this name."""
    return Log(name)


def configure(level: str, form: str) -> None:
    """Send log lines of at least `level` to stderr. `form` is `console`, `json`, or `auto` (JSON unless a terminal)."""
    handler = logging.StreamHandler()
    is_json = form == "json" or (form == "auto" and not sys.stderr.isatty())
    handler.setFormatter(_Json() if is_json else _Console())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    # Audit lines are written whatever the level is.
    logging.getLogger(AUDIT).setLevel(logging.INFO)
    # Silence PySyncObj, whose messages about names and dumps duplicate those of cqueue.
    logging.getLogger("pysyncobj").setLevel(logging.CRITICAL)


def enable() -> None:
    """Enable cqueue's loggers again: by default, `logging.config.dictConfig` disables all loggers that exist."""
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.startswith("cqueue.") and isinstance(logger, logging.Logger):
            logger.disabled = False


def configured() -> tuple[str, str] | None:
    """Return the arguments for `configure` that reproduce this process's logging, or None if it was not called."""
    root = logging.getLogger()
    for handler in root.handlers:
        if isinstance(handler.formatter, _Console):
            return logging.getLevelName(root.level), "json" if isinstance(handler.formatter, _Json) else "console"
    return None


def text_of(event: str, fields: Mapping[str, Any]) -> str:
    """The line for a terminal. Values that are ambiguous or contain line breaks are quoted."""
    return " ".join([event, *(f"{name}={_shown(value)}" for name, value in fields.items())])


def _shown(value: object) -> str:
    text = ",".join(map(str, value)) if isinstance(value, (list, tuple)) else str(value)
    return text if _PLAIN.fullmatch(text) and text.isprintable() else repr(text)


class _Console(logging.Formatter):
    def __init__(self) -> None:
        super().__init__(CONSOLE, datefmt="%Y-%m-%dT%H:%M:%S")
        self.converter = time.gmtime

    def format(self, record: logging.LogRecord) -> str:
        # Fields are quoted already. Tracebacks and messages of libraries can contain arbitrary text.
        return escaped(super().format(record), "\n\t")


class _Json(_Console):
    def format(self, record: logging.LogRecord) -> str:
        attributes = record.__dict__
        line = {
            "timestamp": f"{self.formatTime(record, self.datefmt)}.{record.msecs:03.0f}Z",
            "level": record.levelname.lower(),
            "event": attributes.get("event", FOREIGN),
            **attributes.get("fields", {"logger": record.name, "message": record.getMessage()}),
        }
        if record.exc_info:
            # An exception's message may contain invalid text, such as half of a surrogate pair.
            line["exception"] = self.formatException(record.exc_info).encode("utf-8", "replace").decode()
        return _encode(line).decode()


log = of(__name__)


class Refusals:
    """Logs refused connections, with at most one line per host and interval, however many there are.

    Otherwise anyone who can reach the port could fill the disk with log lines. Suppressed lines are counted, and the
    count is logged when the interval ends. `what`, such as "link", begins the names of the events.
    """

    def __init__(self, what: str, now_s: Callable[[], float]) -> None:
        self._refused, self._left_out = f"{what}_refused", f"{what}s_refused_too"
        self._now_s = now_s
        self._logged: set[str] = set()
        self._suppressed = 0
        self._until_s = float("-inf")

    def say(self, host: str, reason: str) -> None:
        """Log that `host`, an address or a node's id, was refused."""
        self.tell()
        if host in self._logged or len(self._logged) >= REFUSED_HOSTS_MAX:
            self._suppressed += 1
            return
        self._logged.add(host)
        log.warning(self._refused, host=host, reason=reason)

    def tell(self) -> None:
        """Start the next interval if it is due, and log how many lines the last one suppressed."""
        now_s = self._now_s()
        if now_s < self._until_s:
            return
        if self._suppressed:
            log.warning(self._left_out, count=self._suppressed, seconds=round(REFUSALS_S))
        self._logged.clear()
        self._suppressed = 0
        self._until_s = now_s + REFUSALS_S
