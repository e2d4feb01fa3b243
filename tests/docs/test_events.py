"""Checks the events of the log, and their descriptions. test_docs.py checks that the tables have all events."""

from __future__ import annotations

import re
from typing import Final

import pytest

from cqueue import logs
from cqueue.status_problems import KINDS
from tools.generators.log_events import events
from tools.pages import DOCS, rows_of, section_at

SECTION: Final = section_at((DOCS / "reference/operations.md").read_text(encoding="utf-8"), "the-log")


def test_each_warning_and_error_is_described() -> None:
    """`make manual` adds a new event with an empty cell, which its author fills in."""
    rows = list(rows_of((DOCS / "reference/log-events.md").read_text(encoding="utf-8")))
    assert rows
    assert [names for names, meaning in rows if not meaning] == []


@pytest.mark.slow
def test_events_have_names_in_snake_case_and_separate_fields() -> None:
    """No field has the name of one that every line has, and no value is formatted into the event."""
    for event in events():
        assert re.fullmatch(r"[a-z]+(_[a-z]+)*", event.name)
        assert not {*event.fields} & {*logs.RESERVED}, event


@pytest.mark.slow
@pytest.mark.parametrize("code", ["member_down", "reload_failed"])
def test_the_advice_of_a_problem_names_events_that_exist(code: str) -> None:
    """Only the log shows the cause of these problems, such as a wrong cluster secret."""
    named = set(re.findall(r"\w+_\w+", KINDS[code].advice))
    assert named
    assert named <= {event.name for event in events()}


def test_the_common_fields_of_log_lines_are_documented() -> None:
    """Those of every line, and frequent ones such as `job_id`."""
    for name in (*(set(logs.RESERVED) - {"exception"}), "index", "job_id", "consumer", "request_id"):
        assert f"`{name}`" in SECTION, name
