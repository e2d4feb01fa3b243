"""The filters of a list that have to read the payloads or errors of jobs, within a budget of bytes."""

import re
from collections.abc import Iterator
from json import dumps
from typing import Final

from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.state.failing import FailedTry, failure_of, last_failed_attempt
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    Job,
)
from cqueue.server.core.types.queries import ListJobs

_JOB_COST: Final = 1_000
_FAILURE_COST: Final = 15_000
"""The cost of checking a job and of grouping an error, as the number of bytes that could be searched in that time."""
_TOKEN: Final = re.compile(rb"[ \t\r\n]*([][{}:,])[ \t\r\n]*")
"""Matches a JSON punctuation character with the white space that may surround it."""
_SPACE: Final = rb"[ \t\r\n]*+"
_ESCAPED_BY_GO: Final = str.maketrans({each: f"\\u{ord(each):04x}" for each in "<>&"})


class ContentSearch:
    r"""Finds jobs by what takes long to read: text in payloads and errors, and the group of the newest error.

    Payloads are searched as the JSON that the producer sent. The same text may be written there in several ways: `é`
    also as `\u00e9`, `/` as `\/`, and with or without white space between tokens.

    text: the text to find; see `queries.ListJobs`. If empty, every job matches.
    failure, failing_with: ids of groups of errors, as in `queries.ListJobs`. If empty, every job matches.

    Attributes:
        left: number of bytes that may still be searched; the job that exceeds it is searched, too.
    """

    __slots__ = ("_failing_with", "_failure", "_forms", "_has_case", "_is_for_key", "_spaced", "left")

    def __init__(self, text: str, failure: str, failing_with: str) -> None:
        self._failing_with = failing_with
        self.left = constants.SEARCH_BYTES_MAX
        self._failure = failure
        self._is_for_key = text.startswith("$cqueue:")
        self._forms = tuple(dict.fromkeys(_forms_of(text))) if text else ()
        self._spaced = [_spaced(form) for form in self._forms] if _TOKEN.search(text.encode()) else []
        self._has_case = any(form != form.upper() for form in self._forms)
        if self._is_for_key:  # The keys `acme` and `Acme` belong to different customers.
            self._forms = (text.encode(), text.replace("/", "\\/").encode())
            self._spaced = []
            self._has_case = False

    @classmethod
    def of(cls, query: ListJobs) -> ContentSearch | None:
        """The search of a query, or None if the query needs none."""
        wanted = query.text, query.failure, query.failing_with
        return cls(*wanted) if any(wanted) else None

    def finds(self, job: Job) -> bool:
        """Whether the job has the wanted text and error group. The cost of the check is subtracted from `left`."""
        self.left -= _JOB_COST
        if self._failure and not self._is_in_group(job, last_failed_attempt(job), self._failure):
            return False
        if self._failing_with and not self._is_in_group(job, failure_of(job), self._failing_with):
            return False
        return not self._forms or self._has_text(job)

    def _is_in_group(self, job: Job, failed: FailedTry | None, group_id: str) -> bool:
        if failed is None:
            return False
        self.left -= _FAILURE_COST + len(failed.error)
        return failed.group(job.type)[0] == group_id

    def _has_text(self, job: Job) -> bool:
        if self._occurs_in(job.payload[: constants.SEARCH_JOB_BYTES_MAX]):
            return True
        if self._is_for_key:  # a job with a plain payload can have encoded steps, or an encoded result
            values = [job.result or b"", *(step.value for step in steps_of(job).values())]
            if any(self._occurs_in(value[: constants.SEARCH_JOB_BYTES_MAX]) for value in values):
                return True
        if job.details is None:
            return False
        if job.has_step_errors:
            failed = [step for step in steps_of(job).values() if step.is_error]
            if any(self._occurs_in(step.value[: constants.SEARCH_JOB_BYTES_MAX]) for step in failed):
                return True
        changes = job.details.changes
        return any(change.error is not None and self._occurs_in(change.error.encode()) for change in changes)

    def _occurs_in(self, text: bytes) -> bool:
        self.left -= len(text) * len(self._forms)
        if self._has_case:
            text = text.lower()
        if self._spaced:
            return any(form.search(text) for form in self._spaced)
        for form in self._forms:  # noqa: SIM110 - `any` takes twice as long
            if form in text:
                return True
        return False


def _forms_of(text: str) -> Iterator[bytes]:
    """Yield the spellings that `text` may have inside JSON, with ASCII letters in lower case."""
    # Lowering bytes changes only ASCII letters, so there are several forms of the others.
    for cased in (text.lower(), text.upper(), text.title()):
        quoted = dumps(cased, ensure_ascii=False)[1:-1]
        ascii_only = dumps(cased)[1:-1]
        for form in (
            cased,
            quoted,
            ascii_only,
            ascii_only.replace("/", "\\/"),  # PHP
            quoted.translate(_ESCAPED_BY_GO),
        ):
            yield form.encode().lower()


def _spaced(form: bytes) -> re.Pattern[bytes]:
    """Compile a pattern that finds `form` with any white space between its JSON tokens, and runs in linear time."""
    # Without white space at its start, no run of white space is read more than once.
    parts = [re.escape(part) for part in _TOKEN.split(form.strip())]
    pattern = b"".join(_SPACE + part + _SPACE if at % 2 else part for at, part in enumerate(parts))
    return re.compile(pattern.removeprefix(_SPACE).removesuffix(_SPACE))
