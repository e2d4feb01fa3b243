"""`UnsentReports`: the progress, log lines and slow steps of a job, until the engine's thread sends them."""

from collections import deque
from collections.abc import Mapping
from typing import Any, Final

from cqueue.worker.outcomes import text_of

LOG_REPORT_LINES_MAX: Final = 100
"""The maximum number of log lines in one report. Source: docs/reference/api/jobs.md#report-on-a-job."""
LOG_LINE_CHARS_MAX: Final = 1_000
LOG_LINES_MAX: Final = 200
"""How many log lines a job keeps, each cut to `LOG_LINE_CHARS_MAX`.

Source: docs/reference/api/jobs.md#get-jobsidlog.
"""
LOG_WITHIN_S: Final = 0.5
"""How long a job's log line may wait, so that later lines go in the same request."""


class UnsentReports:
    """The handler's threads set the progress and add lines, and the engine's thread takes them. No lock is needed."""

    def __init__(self) -> None:
        self._progress: Mapping[str, Any] | None = None
        self._sent: Mapping[str, Any] | None = None
        """The last progress that was taken. Only the engine's thread writes it."""
        self.note_count = 0
        """How many reports of progress have had a note."""
        self._slow_steps: Mapping[str, Any] | None = None
        """Only the engine's thread writes it."""
        self._log: deque[str] = deque(maxlen=LOG_LINES_MAX)
        self._is_log_due = False
        """Whether the engine has been asked to send the log. Both sides write it; see `take`."""

    def set_progress(self, fields: Mapping[str, Any]) -> None:
        """Replace these fields in the progress that was not sent yet. Its other fields stay, as they do in a job."""
        if "note" in fields:
            self.note_count += 1
        unsent = None if self._progress is self._sent else self._progress
        self._progress = {**(unsent or {}), **fields}

    def add_lines(self, text: str) -> bool:
        """Add the lines of a text to the log. Returns whether the engine has yet to be asked to send them."""
        lines = str.splitlines(str(text))[-LOG_LINES_MAX:] or [""]  # An unsaved text refuses its own method.
        self._log.extend([text_of(line[:LOG_LINE_CHARS_MAX]) for line in lines])
        if self._is_log_due:
            return False
        self._is_log_due = True
        return True

    @property
    def has_slow_steps(self) -> bool:
        """Whether a report on slow steps waits."""
        return self._slow_steps is not None

    def set_slow_steps(self, fields: Mapping[str, Any]) -> None:
        """Add a report on slow steps."""
        self._slow_steps = fields

    @property
    def has_progress_or_lines(self) -> bool:
        """Whether `take` would return progress or log lines."""
        return self._progress is not self._sent or bool(self._log)

    def take(self) -> list[Mapping[str, Any]]:
        """Return all that has come since the last call, as the fields of requests."""
        reports: list[Mapping[str, Any]] = []
        if self._progress is not self._sent:
            self._sent = self._progress
            reports.append(self._sent or {})
        if self._slow_steps is not None:
            reports.append(self._slow_steps)
            self._slow_steps = None
        # First clear the flag, then read the lines. `add_lines` does the reverse, so each line gets a request.
        self._is_log_due = False
        lines = [self._log.popleft() for _ in range(len(self._log))]
        starts = range(0, len(lines), LOG_REPORT_LINES_MAX)
        return reports + [{"log": lines[start : start + LOG_REPORT_LINES_MAX]} for start in starts]
