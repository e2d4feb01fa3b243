"""Tables of jobs, as people, programs and spreadsheets write them."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.cli.producers import file_formats
from cqueue.errors import Refused
from tests.cli.producers.reading import jobs_in, payloads_in

PEOPLE = [{"name": "Zoë", "zip": "01234"}, {"name": "Al, \n2nd", "zip": "1.50"}]
TABLE = 'name,zip\nZoë,01234\n"Al, \n2nd",1.50\n'


def with_line_ends(end: str) -> str:
    """The table with other line ends, except in the cell."""
    return TABLE.replace("\n2", "§").replace("\n", end).replace("§", "\n2")


@pytest.mark.parametrize(
    ("content", "how"),
    [
        pytest.param(TABLE, {}, id="plain"),
        pytest.param(TABLE.encode("utf-8-sig"), {}, id="utf-8 with a mark"),
        pytest.param(TABLE.encode("utf-16"), {}, id="utf-16"),
        pytest.param(TABLE.encode("utf-16-le"), {"encoding": "utf-16-le"}, id="utf-16 without a mark"),
        pytest.param(TABLE.encode("utf-32"), {"encoding": "utf-32"}, id="utf-32"),
        pytest.param(TABLE.encode("cp850"), {"encoding": "cp850"}, id="a codec that browsers lack"),
        pytest.param(TABLE.encode("utf-8-sig"), {"encoding": "cp1252"}, id="a mark overrides the option"),
        pytest.param(TABLE.encode("cp1252"), {"encoding": "cp1252"}, id="cp1252"),
        pytest.param(with_line_ends("\r"), {}, id="cr"),
        pytest.param(with_line_ends("\r\n"), {}, id="crlf"),
        pytest.param("sep=;\nname;zip\nZoë;01234\n'Al, \n2nd';1.50\n".replace("'", '"'), {}, id="sep"),
        pytest.param("sep=,\nPeople\n" + TABLE, {"header": 3}, id="sep and title"),
        pytest.param("\n,\n" + TABLE.replace("\nZ", "\n\n,\nZ") + ",\n", {}, id="empty rows"),
        pytest.param("People of 2026\n" + TABLE, {"header": 2}, id="title"),
        pytest.param('name;zip;\nZoë;01234;\n"Al, \n2nd";1.50;\n', {}, id="semicolon, and an empty column"),
        pytest.param('name\tzip\nZoë\t01234\n"Al, \n2nd"\t1.50', {}, id="tab, and no last line end"),
        pytest.param('name|zip\nZoë|01234\n"Al, \n2nd"|1.50\n', {}, id="bar"),
        pytest.param('name, zip\nZoë, 01234\n"Al, \n2nd", 1.50\n', {}, id="spaces after separators"),
        pytest.param('"name","zip"\n"Zoë","01234"\n"Al, \n2nd","1.50"\n', {}, id="quotes"),
    ],
)
@pytest.mark.parametrize("chunk_bytes", [1, 1000])
def test_each_row_becomes_a_job_with_unchanged_text(
    monkeypatch: pytest.MonkeyPatch, content: str | bytes, how: dict[str, Any], chunk_bytes: int
) -> None:
    """A chunk may end within a character or a line end."""
    monkeypatch.setattr(file_formats, "_CHUNK_BYTES", chunk_bytes)
    assert payloads_in(content, **how) == PEOPLE


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(("encoding", "invalid"), [("utf-8", b"\xe9,"), ("utf-8", b"\xc3"), ("utf-16", b"\0\xdc")])
def test_invalid_bytes_are_refused_with_their_line(end: str, encoding: str, invalid: bytes) -> None:
    content = f"a,b{end}" + f"1,{'x' * 100}{end}" * 3000
    with pytest.raises(Refused, match="line 3002:"):
        jobs_in(content.encode(encoding) + invalid)


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32"])
def test_an_encoding_with_zero_bytes_is_not_misread(encoding: str, wording) -> None:
    with pytest.raises(Refused) as raised:
        jobs_in("to\nada".encode(encoding))
    assert str(raised.value) == wording


def test_a_customer_can_be_called_total() -> None:
    assert payloads_in("name,note\nTotal,\n") == [{"name": "Total", "note": ""}]


def test_a_title_with_a_date_is_not_taken_for_the_header(wording) -> None:
    table = "Exported on,2027-01-05\nto,name\nada@example.org,Ada\n"
    with pytest.raises(Refused) as raised:
        jobs_in(table)
    assert str(raised.value) == wording
    assert payloads_in(table, header=2) == [{"to": "ada@example.org", "name": "Ada"}]


@pytest.mark.parametrize(
    "name",
    [
        "ada@example.org",
        "Ada <ada@example.org>",
        "2027-01-05T09:30:00",
        "05.01.2027",
        "1/5/27",
        "5-Jan-27",
        "January 5 2027",
    ],
)
def test_a_header_that_may_be_data_has_to_be_confirmed(name: str) -> None:
    table = f"\n{name}\nx\n"
    with pytest.raises(Refused, match="--header-line 2"):
        jobs_in(table)
    assert payloads_in(table, header=2) == [{name: "x"}]


def test_the_name_of_a_file_with_tabs_decides_its_separator() -> None:
    """Commas in its header are text."""
    assert payloads_in("to, for whom\tn\nada\t1\n", "jobs.tsv") == [{"to, for whom": "ada", "n": "1"}]


def test_a_table_can_have_one_column() -> None:
    """If its text looks separated, the separator has to be named."""
    assert payloads_in("to\nada\nbo\n") == [{"to": "ada"}, {"to": "bo"}]
    assert payloads_in('text\nadd a; then b\n"then c, too"\n') == [{"text": "add a; then b"}, {"text": "then c, too"}]
    assert payloads_in("text\na;b\n", separator=",") == [{"text": "a;b"}]


def test_columns_named_exactly_like_fields_set_them() -> None:
    """An empty cell leaves the default."""
    table = (
        "queue,priority,tags,attributes,depends_on,unique_replace,n\nmail,3,a:1,l:de,'1,2',TRUE,12\n,,,,,,x\n".replace(
            "'", '"'
        )
    )
    assert jobs_in(table) == [
        {
            "queue": "mail",
            "priority": 3,
            "tags": {"a": "1"},
            "attributes": {"l": {"data_type": "String", "value": "de"}},
            "depends_on": [1, 2],
            "unique_replace": True,
            "payload": {"n": "12"},
        },
        {"payload": {"n": "x"}},
    ]


@pytest.mark.parametrize(
    ("column", "field"),
    [
        ("Run At", "run_at"),
        ("run-at", "run_at"),
        ("QUEUE", "queue"),
        ("Type", "type"),
        ("Payload", "payload"),
        ("delay seconds", "delay_seconds"),
        ("priorty", "priority"),
    ],
)
def test_a_column_named_nearly_like_a_field_is_refused(column: str, field: str, wording) -> None:
    """The message has the right name, and the option for a column of data."""
    with pytest.raises(Refused) as raised:
        jobs_in(f"to,{column}\na,b\n")
    assert str(raised.value) == wording
    assert payloads_in(f"to,{column}\na,b\n", as_payload=True) == [{"to": "a", column: "b"}]


@pytest.mark.parametrize(
    "column",
    ["types", "tag", "time", "queue 2", "key", "order", "naïve", "2027", "2027-01", "due 2027-01-05", "map@0.5"],
)
def test_other_columns_are_data(column: str) -> None:
    """Also if a part of their name is a field."""
    assert payloads_in(f"to,{column}\na,b\n") == [{"to": "a", column: "b"}]


@pytest.mark.parametrize(
    ("column", "options", "option"),
    [("queue", {"queue": "tickets"}, "--queue"), ("tags", {"tags": {"a": "b"}}, "--tag")],
)
def test_an_option_that_contradicts_a_column_is_refused(
    column: str, options: dict[str, Any], option: str, wording
) -> None:
    """The message has both ways out: the column, or the option with the whole row as payload."""
    table = f"id,{column}\n101,x:y\n"
    with pytest.raises(Refused) as raised:
        jobs_in(table, options=options)
    assert str(raised.value) == wording
    assert jobs_in(table, options=options, as_payload=True) == [{**options, "payload": {"id": "101", column: "x:y"}}]


def test_a_column_can_be_the_payload() -> None:
    """JSON objects and arrays are decoded, and other text stays text, except with --json-cells."""
    table = 'type,payload\nmail,"{""to"": ""ada""}"\ncall,12\nnone,\n'
    assert payloads_in(table) == [{"to": "ada"}, "12", None]
    assert payloads_in(table, json_cells=True) == [{"to": "ada"}, 12, None]


def test_cells_are_decoded_as_json_on_request() -> None:
    """Others stay text."""
    assert payloads_in("n,code,b\n12,007,true\n", json_cells=True) == [{"n": 12, "code": "007", "b": True}]


@pytest.mark.parametrize(
    ("field", "cell", "value"),
    [
        ("priority", "3", 3),
        ("priority", "3.0", 3),
        ("priority", "1e2", 100),
        ("delay_seconds", " 1.5 ", 1.5),
        ("run_at", "2030-01-31T09:00:00Z", "2030-01-31T09:00:00+00:00"),
        ("run_at", "2030-01-31 09:00+0100", "2030-01-31T09:00:00+01:00"),
        ("unique_replace", "False", False),
    ],
)
def test_numbers_times_and_flags_can_be_spelled_in_several_ways(field: str, cell: str, value: object) -> None:
    """As spreadsheets and programs write them."""
    assert jobs_in(f"n,{field}\n1,{cell}\n") == [{field: value, "payload": {"n": "1"}}]


@pytest.mark.parametrize(
    "content",
    [
        "a,a\n1,2\n",
        "a,b;c\n1,2\n",
        "People\n\na,b\n1,2\n",
        "People,\na,b\n1,2\n",
        "# People\n# 2026\na;b\n1;2\n",
        'a,b\n"1\n",2\n3\n',
        'a,b\n1,2\n3,"4\n',
        "type,payload,to\n1,2,3\n",
        "type,payload\n1,{'a': 1}\n",
        "a,priority\n1,high\n",
        "a,delay_seconds\n1,'1,5'\n".replace("'", '"'),
        "a,run_at\n1,31.01.2030\n",
        "a,run_at\n1,2030-01-31 09:00\n",
        "a,depends_on\n1,x\n",
        "a,unique_replace\n1,2\n",
        "to,tags\na,urgent\n",
        "a,b\n1,2\n3,é\n".encode("cp1252"),
        "é,b\n1,2\n".encode("cp1252"),
        "",
    ],
)
def test_an_ambiguous_or_invalid_table_is_refused(content: str | bytes, wording) -> None:
    """The message names the line and a way out."""
    with pytest.raises(Refused) as raised:
        jobs_in(content)
    assert str(raised.value) == wording
