"""Formats of files with jobs: JSON in its several forms, workbooks, compressed files, and other kinds of files."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from io import BytesIO
from typing import Any
from zipfile import ZipFile

import pytest
from openpyxl import Workbook

from cqueue.cli.producers import file_formats
from cqueue.client import extras
from cqueue.errors import Refused
from tests.cli.producers.reading import jobs_in, payloads_in


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("indent", [None, 2])
def test_each_item_of_a_json_array_becomes_a_job(
    monkeypatch: pytest.MonkeyPatch, encoding: str, indent: int | None
) -> None:
    """The file is read in chunks, and numbers keep their original text."""
    monkeypatch.setattr(file_formats, "_CHUNK_BYTES", 7)
    jobs = [{"payload": {"n": [n, "]}, é"]}} for n in range(30)]
    text = json.dumps(jobs, indent=indent, ensure_ascii=False)
    assert jobs_in(text.encode(encoding), "jobs.json") == jobs


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_json_lines_can_be_utf_8_or_utf_16_with_any_line_end(encoding: str, end: str) -> None:
    """With or without a byte order mark."""
    text = end.join(['{"payload": 1}', '{"payload": "é"}', ""])
    assert payloads_in(text.encode(encoding), "jobs.ndjson") == [1, "é"]


def test_json_objects_can_take_several_lines() -> None:
    """As `jq` writes them."""
    jobs = [{"payload": {"to": "ada"}}, {"payload": {"to": "bo"}}]
    assert jobs_in("\n".join(json.dumps(job, indent=2) for job in jobs), "-") == jobs


@pytest.mark.parametrize(
    ("content", "payloads"),
    [
        ('[{"to": "ada", "type": "x"}, 12, "text", null]', [{"to": "ada", "type": "x"}, 12, "text", None]),
        ('{"to": "ada", "type": "x"}\n"a, b"\n\n12\n', [{"to": "ada", "type": "x"}, "a, b", 12]),
    ],
)
def test_items_and_lines_can_be_payloads(monkeypatch: pytest.MonkeyPatch, content: str, payloads: list[Any]) -> None:
    """With --as-payload, records need no other form. Options of the command apply to all."""
    monkeypatch.setattr(file_formats, "_CHUNK_BYTES", 1)
    assert jobs_in(content, "jobs.json", as_payload=True, options={"queue": "mail"}) == [
        {"queue": "mail", "payload": payload} for payload in payloads
    ]


@pytest.mark.parametrize(
    "content",
    [
        '[{}, {"payload": 1]',
        "[{}, {}",
        "[{} {}]",
        "[{}, {},]",
        "[{}] {}",
        "[{}, 1]",
        '{}\n{"payload": }',
        "// jobs\n{}",
        '{}\n{"payload": NaN}',
    ],
)
def test_invalid_json_is_refused(content: str, wording) -> None:
    """The message has the number of the item or line."""
    with pytest.raises(Refused) as raised:
        jobs_in(content, "jobs.json")
    assert str(raised.value) == wording


def test_an_invalid_payload_is_refused(wording) -> None:
    """It cannot add anything to its job."""
    with pytest.raises(Refused) as raised:
        jobs_in('1\n1}, {"queue": "other"\n', "jobs.ndjson", as_payload=True)
    assert str(raised.value) == wording


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("jobs.csv.gz", "to\nada\n"),
        ("jobs.ndjson.gz", '{"payload": {"to": "ada"}}'),
        ("-", '[{"payload": {"to": "ada"}}]'),
    ],
)
def test_files_can_be_compressed_with_gzip(name: str, content: str, wording) -> None:
    """In each format. A part of such a file is refused."""
    packed = gzip.compress(content.encode())
    assert payloads_in(packed, name) == [{"to": "ada"}]
    with pytest.raises(Refused) as raised:
        jobs_in(packed[:-9], name)
    assert str(raised.value) == wording


@pytest.mark.parametrize("encoding", ["utf-32-be", "utf-32-le"])
def test_a_byte_order_mark_is_no_part_of_the_first_name(encoding: str) -> None:
    assert payloads_in("\ufeffto\nada\n".encode(encoding), "a.csv", encoding=encoding) == [{"to": "ada"}]


def test_a_text_table_may_have_names_in_angle_brackets_and_the_suffix_of_a_workbook() -> None:
    assert payloads_in("<TICKER>\nABC\n", "a.xls") == [{"<TICKER>": "ABC"}]
    assert payloads_in("<head>,<body>\na,b\n", "a.csv") == [{"<head>": "a", "<body>": "b"}]
    assert payloads_in("<HTML>,<TO>\na,b\n", "a.csv") == [{"<HTML>": "a", "<TO>": "b"}]


@pytest.mark.parametrize("page", ["<!DOCTYPE html PUBLIC\n'a'>\n<p>", "<html><p>a, b\nc, d", "```csv\nto\nada\n```"])
@pytest.mark.parametrize("header", [None, 2])
def test_markup_is_no_table(page: str, header: int | None) -> None:
    with pytest.raises(Refused, match="save only the data"):
        jobs_in(page, "a.csv", header=header)


@pytest.mark.parametrize(
    "content",
    [
        bz2.compress(b"{}"),
        lzma.compress(b"{}"),
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1",
        b"```json\n{}\n```",
        b"ada@example.org\nbo@example.org\n",
        b"<!DOCTYPE html>\n<p>a, b",
    ],
    ids=["bzip2", "xz", "xls", "Markdown", "addresses", "HTML"],
)
def test_other_files_are_refused(content: bytes, wording) -> None:
    """The message says what to do."""
    with pytest.raises(Refused) as raised:
        jobs_in(content, "jobs")
    assert str(raised.value) == wording


def workbook(*rows: list[Any], change: Callable[[Workbook], object] = lambda _: None) -> bytes:
    """The content of a workbook with these rows, after `change`."""
    book = Workbook()
    for row in rows:
        book.active.append(row)
    change(book)
    file = BytesIO()
    book.save(file)
    return file.getvalue()


def zipped(files: dict[str, str]) -> bytes:
    """The content of a zip file."""
    file = BytesIO()
    with ZipFile(file, "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return file.getvalue()


@pytest.mark.parametrize(
    ("value", "shown_as", "text"),
    [
        ("007", "General", "007"),
        ("two_x000D_\nlines", "General", "two\r\nlines"),
        ("_xD83D__xDE00_", "General", "😀"),
        (12, "General", "12"),
        (0.1 + 0.2, "General", "0.3"),
        (1.23456789012345e17, "General", "123456789012345000"),
        (1234.5, "#,##0.00", "1234.5"),
        (1234, "00000", "01234"),
        (12345678, "000\\-00\\-0000", "012-34-5678"),
        (True, "General", "true"),
        (None, "General", ""),
        (date(2030, 1, 31), "dd.mm.yyyy", "2030-01-31"),
        (datetime(2030, 1, 31, 9, 30), "dd.mm.yyyy hh:mm", "2030-01-31T09:30:00"),  # noqa: DTZ001 - has no time zone
        (datetime(2030, 1, 31), "dd.mm.yyyy hh:mm", "2030-01-31T00:00:00"),  # noqa: DTZ001
        (time(9, 30), "hh:mm", "09:30:00"),
        (timedelta(hours=26, minutes=5), "[hh]:mm:ss", "26:05:00"),
    ],
)
def test_cells_become_text_as_in_a_csv_file(value: object, shown_as: str, text: str) -> None:
    """Dates are in ISO 8601, and numbers keep the leading zeros that are shown."""

    def shown(book: Workbook) -> None:
        book.active["B2"].number_format = shown_as

    assert payloads_in(workbook(["to", "value"], ["ada", value], change=shown), "a.xlsx") == [
        {"to": "ada", "value": text}
    ]


def test_columns_and_rows_mean_the_same_as_in_a_csv_file(wording) -> None:
    """Empty rows, and cells that are missing at the end of a row, are no fault."""
    table = workbook(["People"], [], ["to", "priority", "n"], [], ["ada", 3.0], [None, None, "last"])
    assert jobs_in(table, "a.xlsx", header=2) == [
        {"priority": 3, "payload": {"to": "ada", "n": ""}},
        {"payload": {"to": "", "n": "last"}},
    ]
    with pytest.raises(Refused) as raised:
        jobs_in(workbook(["People"], [], [], [], ["to", "priority", "n"]), "a.xlsx")
    assert str(raised.value) == wording


def test_the_only_sheet_with_content_is_read(wording) -> None:
    """If there are several, --sheet chooses."""

    def with_empty(book: Workbook) -> None:
        book.create_sheet("Empty", 0)
        book.create_sheet("Hidden").append(["x"])
        book["Hidden"].sheet_state = "hidden"

    def with_notes(book: Workbook) -> None:
        book.create_sheet("Notes").append(["Read me"])

    rows = ["to"], ["ada"]
    assert payloads_in(workbook(*rows, change=with_empty), "a.xlsx") == [{"to": "ada"}]
    several = workbook(*rows, change=with_notes)
    assert payloads_in(several, "a.xlsx", sheet="Sheet") == [{"to": "ada"}]
    for sheet in (None, "Note"):
        with pytest.raises(Refused) as raised:
            jobs_in(several, "a.xlsx", sheet=sheet)
        assert str(raised.value) == wording


def test_a_formula_without_a_result_is_refused(wording) -> None:
    """Programs write such workbooks. Cells that are only formatted are empty."""

    def formatted(book: Workbook) -> None:
        book.active["A2"].number_format = "00000"

    with pytest.raises(Refused) as raised:
        jobs_in(workbook(["a", "b"], [None, "x"], ["y", "=1+1"], change=formatted), "a.xlsx")
    assert str(raised.value) == wording


def test_a_wrong_size_of_the_sheet_hides_no_cells() -> None:
    """Some programs write A1."""
    content = workbook(["a", "b"], ["1", "2"])
    wrong = BytesIO()
    with ZipFile(BytesIO(content)) as old, ZipFile(wrong, "w") as new:
        for name in old.namelist():
            new.writestr(name, old.read(name).replace(b'ref="A1:B2"', b'ref="A1"'))
    assert payloads_in(wrong.getvalue(), "a.xlsx") == [{"a": "1", "b": "2"}]


@pytest.mark.parametrize(
    "content",
    [workbook(), workbook(["a"])[:-100], zipped({"xl/workbook.xml": "<workbook/>"}), zipped({"jobs.csv": "a,b"}), b""],
    ids=["blank", "truncated", "no sheets", "other zip file", "empty"],
)
def test_a_workbook_that_cannot_be_read_is_refused(content: bytes, wording) -> None:
    """The message names the cause."""
    with pytest.raises(Refused) as raised:
        jobs_in(content, "a.xlsx")
    assert str(raised.value) == wording


def test_without_the_library_the_error_says_how_to_install_it(monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """It belongs to an extra of the client."""
    monkeypatch.setattr(extras, "find_spec", lambda _: None)
    with pytest.raises(extras.NotInstalled) as raised:
        jobs_in(workbook(["a"]), "a.xlsx")
    assert str(raised.value) == wording
