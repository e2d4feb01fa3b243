"""Log lines: JSON for programs, text for people."""

from __future__ import annotations

import json
import logging
import os
import pty
import re
import subprocess
import sys
from typing import Any

import pytest

from cqueue import logs

PROGRAM = """
import logging
from cqueue import logs
logs.configure("info", {form!r})
log = logs.of("cqueue.some")
log.debug("nothing_happened")
log.info("job_seen", job_id=7, consumer="a b", index=3)
logging.getLogger("library").warning("it %s", "broke")
try:
    1 / 0
except ZeroDivisionError:
    log.exception("process_failed")
logs.of(logs.AUDIT).info("operator_acted", who="ann")
"""


def said(form: str) -> list[str]:
    """The lines that `PROGRAM` logs if its stderr is not a terminal."""
    done = subprocess.run([sys.executable, "-c", PROGRAM.format(form=form)], capture_output=True, text=True, check=True)
    assert done.stdout == ""
    return done.stderr.splitlines()


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("form", ["json", "auto"])
def test_json_logs_have_one_object_per_line(form: str) -> None:
    """With the event, its typed fields, and the traceback. `auto` means JSON if stderr is not a terminal."""
    lines: list[dict[str, Any]] = [json.loads(line) for line in said(form)]
    stamps = [line.pop("timestamp") for line in lines]
    assert all(re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", stamp) for stamp in stamps)
    trace = lines[2].pop("exception")
    assert trace.startswith("Traceback")
    assert trace.endswith("ZeroDivisionError: division by zero")
    assert lines == [
        {"level": "info", "event": "job_seen", "job_id": 7, "consumer": "a b", "index": 3},
        {"level": "warning", "event": "logged", "logger": "library", "message": "it broke"},
        {"level": "error", "event": "process_failed"},
        {"level": "info", "event": "operator_acted", "who": "ann"},
    ]


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("form", ["json", "console"])
def test_the_configuration_can_be_passed_to_another_process(form: str) -> None:
    """`logs.configured` returns the level and the format, or None before `logs.configure`."""
    program = f"from cqueue import logs; logs.configure('warning', {form!r}); print(logs.configured())"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == f"('WARNING', '{form}')\n"
    assert (
        subprocess.check_output([sys.executable, "-c", "from cqueue import logs; print(logs.configured())"])
        == b"None\n"
    )


@pytest.mark.usefixtures("subprocesses")
def test_console_lines_have_time_level_event_and_fields() -> None:
    """A traceback follows on the next lines."""
    lines = said("console")
    assert re.fullmatch(r"\S+\.\d{3}Z INFO    job_seen job_id=7 consumer='a b' index=3", lines[0])
    assert lines[1].endswith("Z WARNING it broke")
    assert lines[2].endswith("Z ERROR   process_failed")
    assert lines[3] == "Traceback (most recent call last):"


@pytest.mark.usefixtures("subprocesses")
def test_control_characters_are_escaped_on_the_console() -> None:
    """Also in tracebacks, whose newlines are kept."""
    program = PROGRAM.format(form="console").replace("1 / 0", r"raise ZeroDivisionError('\x1b[31m\x9b\nx')")
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "ZeroDivisionError: \\x1b[31m\\x9b\nx\n" in done.stderr
    assert done.stderr.replace("\n", "").isprintable()


@pytest.mark.usefixtures("subprocesses")
def test_auto_writes_console_lines_to_a_terminal() -> None:
    """It is the default format."""
    ours, theirs = pty.openpty()
    try:
        subprocess.run([sys.executable, "-c", PROGRAM.format(form="auto")], stderr=theirs, check=True)
        shown = os.read(ours, 65_536).decode()
    finally:
        os.close(ours)
        os.close(theirs)
    assert " INFO    job_seen job_id=7 " in shown


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("plain-1:2/3", "plain-1:2/3"),
        ("", "''"),
        ("two words", "'two words'"),
        ("a=b", "'a=b'"),
        ("line\nfeed", r"'line\nfeed'"),
        ("it's", '"it\'s"'),
        ("\x1b[31m", r"'\x1b[31m'"),
        (["a:1", "b:2"], "a:1,b:2"),
        (1.5, "1.5"),
        (None, "None"),
    ],
)
def test_ambiguous_field_values_are_quoted(value: object, shown: str) -> None:
    """So that no client can forge a field or a line with the values that it sends."""
    assert logs.text_of("job_seen", {"said": value}) == f"job_seen said={shown}"


def test_without_configuration_events_go_to_standard_logging(caplog: pytest.LogCaptureFixture) -> None:
    """A program that imports cqueue keeps its own logging. Percent signs in fields are not placeholders."""
    with caplog.at_level(logging.INFO):
        logs.of("cqueue.some").warning("job_seen", note="100 %s")
    [record] = caplog.records
    assert (record.name, record.levelname, record.getMessage()) == ("cqueue.some", "WARNING", "job_seen note='100 %s'")
    assert record.__dict__["fields"] == {"note": "100 %s"}


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    ("form", "end"), [("console", "WARNING Stuck [job_stuck]\n"), ("json", '"job_stuck","id":7}\n')]
)
def test_only_the_console_shows_the_sentence_of_a_warning(form: str, end: str) -> None:
    """The line keeps the name of the event, so that a reader can look it up."""
    program = PROGRAM.format(form=form) + "log.warning('job_stuck', sentence='Stuck', id=7)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stderr.endswith(end)


def printed(program: str) -> str:
    """What a program writes to stderr."""
    start = "import logging, sys\nfrom cqueue import logs\n"
    return subprocess.run([sys.executable, "-c", start + program], capture_output=True, text=True, check=True).stderr


SECRETS = r"""
from collections import UserString
url = "https://shop/v1?password=" + "planted"
log = logging.getLogger("library")
log.info("called %s", url, stack_info=True)
log.info("called", extra={"url": UserString(url), "request": {"urls": [url], url: 1}, "odd": {(1, 2): url}})
log.info('"quoted" \\ %s\n', url)
try:
    raise OSError(url)
except OSError:
    log.exception("failed")
logs.of("cqueue.some").info("job_seen", urls=[url])
logs.of("cqueue.some").say("job_seen", url, url=url)
logs.of("cqueue.some").info_each("job_seen", [(0, {"url": url})])
"""


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("form", ["json", "console"])
def test_every_line_is_masked_whoever_wrote_it(form: str) -> None:
    text = printed(f"logs.configure('info', {form!r}){SECRETS}")
    assert "planted" not in text
    assert text.count("https://shop/v1?password=***") == 10
    if form == "json":
        assert json.loads(text.splitlines()[2])["message"] == '"quoted" \\ https://shop/v1?password=***\n'
        assert all(map(json.loads, text.splitlines()))


@pytest.mark.usefixtures("subprocesses")
def test_the_report_of_a_wrong_logging_call_is_masked() -> None:
    text = printed("logs.configure('info', 'json'); logging.info('called', '/v1?token=' + 'planted')")
    assert "not all arguments converted" in text
    assert text.endswith("Arguments: ('/v1?token=***',)\n")


@pytest.mark.usefixtures("subprocesses")
def test_another_handler_gets_the_original_record() -> None:
    program = "logs.configure('info', 'json'); logging.root.addHandler(logging.StreamHandler())\n"
    ours, theirs = printed(program + "logging.info('%s', '/v1?token=a')").splitlines()
    assert (json.loads(ours)["message"], theirs) == ("/v1?token=***", "/v1?token=a")


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("name", ["httpx", "httpx2"])
@pytest.mark.parametrize(
    ("setup", "count"),
    [
        ("logs.configure('info', 'json')", 0),
        ("logs.configure('debug', 'json')", 1),
        ("log.setLevel('INFO'); logs.configure('info', 'json')", 1),
        ("logging.root.setLevel('INFO'); logs.configure('info', 'json')", 1),
        ("logs.configure('info', 'json'); log.setLevel('INFO')", 1),
        ("logs.configure('info', 'json'); log.addHandler(logging.StreamHandler())", 1),
        ("logs.configure('info', 'json'); logging.basicConfig(level='INFO', force=True)", 1),
    ],
)
def test_the_line_for_each_request_is_printed_only_if_the_program_asks(name: str, setup: str, count: int) -> None:
    text = printed(f"log = logging.getLogger({name!r}); {setup}; log.info('HTTP Request'); log.warning('broke')")
    assert (text.count("HTTP Request"), "broke" in text) == (count, True)
