"""Writes the log of a node's processes to stderr, and never lets the log's reader stop the node.

While stderr is a full pipe or socket, lines are dropped and counted. Errors and dropped lines are also recorded in
`cqueue.server.node.vitals`, from where the status reports them.
"""

import logging
import os
import stat
import time
from contextlib import suppress
from select import PIPE_BUF, select  # taken before gevent replaces `select`: a log line must not switch greenlets
from typing import Final

from cqueue import logs
from cqueue.server.node import vitals

WAIT_S_MAX: Final = 0.1
"""How long a process may wait for the log's reader in each second, so that a burst of lines loses nothing."""
_STDERR: Final = 2


class NodeLog(logs._Stderr):  # noqa: SLF001 - cqueue's own
    """The log handler of a node.

    _rest: the end of a line of which only the beginning could be written.
    _dropped, _dropped_audit: the lines of this process that were dropped and not reported yet, and the audit lines
        among them.
    _wait_s: how long the process may still wait in the second `_second` of the monotonic clock.
    """

    def __init__(self, line_of: logs.LineOf) -> None:
        super().__init__(line_of)
        self._descriptor = _open_stderr()
        self._rest = b""
        self._dropped = self._dropped_audit = self._second = 0
        self._wait_s = 0.0

    def emit(self, record: logging.LogRecord) -> None:
        """Write the line of a record, or drop it."""
        if record.levelno >= logging.ERROR:
            vitals.of_node.note_error(getattr(record, "event", record.name))
        try:
            self.put(self.format(record) + "\n", is_audit=record.name == logs.AUDIT)
        except Exception:  # noqa: BLE001 - as in the standard library's handlers
            self.handleError(record)

    def put(self, lines: str, *, is_audit: bool = False) -> None:
        """Write whole lines, or drop them."""
        self.flush()
        if self._dropped or not self._begin(lines):
            self._dropped += lines.count("\n")
            self._dropped_audit += is_audit
            for _ in range(vitals.REPEATS if is_audit else 1):  # a single lost audit line is a problem
                vitals.of_node.note_error("audit_lines_dropped" if is_audit else "log_lines_dropped")

    def flush(self) -> None:
        """Write the rest of the last line, and how many lines were dropped, if stderr takes data again."""
        self._rest = self._write(self._rest)
        if self._dropped:
            counts = {"count": self._dropped, "audit": self._dropped_audit}
            line = self.line_of(logs.timestamp_of(int(time.time() * 1000)), "ERROR", "log_lines_dropped", counts)
            if self._begin(line + "\n"):
                self._dropped = self._dropped_audit = 0

    def _begin(self, lines: str) -> bool:
        """Write as much of the lines as possible, and keep the rest. Returns False if nothing was written."""
        data = lines.encode(errors="backslashreplace")
        if self._rest or len(rest := self._write(data)) == len(data):
            return False
        self._rest = rest
        return True

    def _write(self, data: bytes) -> bytes:
        """Write as much as stderr takes, and return the rest."""
        with suppress(OSError):
            while data and self._is_writable():
                data = data[os.write(self._descriptor, data[:PIPE_BUF]) :]
        return data

    def _is_writable(self) -> bool:
        begun_s = time.monotonic()
        if int(begun_s) != self._second:
            self._second, self._wait_s = int(begun_s), WAIT_S_MAX
        is_writable = bool(select((), (self._descriptor,), (), max(self._wait_s, 0.0))[1])
        self._wait_s -= time.monotonic() - begun_s
        return is_writable


def _open_stderr() -> int:
    """The descriptor to write to. Where the system allows it, a pipe is opened anew, so that writes do not block.

    Otherwise a write blocks if another process of the node has just filled the pipe. The flag cannot be set on stderr
    itself, because other programs share that.
    """
    with suppress(OSError):
        if stat.S_ISFIFO(os.fstat(_STDERR).st_mode):
            return os.open(f"/proc/self/fd/{_STDERR}", os.O_WRONLY | os.O_NONBLOCK)
    return _STDERR
