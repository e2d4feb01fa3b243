"""Converts the rows of a table, such as a CSV file, to jobs for `cqueue enqueue --file`.

A column named exactly like a field of a job sets that field; other columns become text fields of the payload. Ambiguous
input is refused, with the column name or option that resolves it. `cqueue.cli.producers.file_formats` reads the rows.
"""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from datetime import datetime
from difflib import get_close_matches
from functools import partial
from typing import Any, Final, NamedTuple, get_type_hints

import msgspec

from cqueue.client.job_fields import NewJob
from cqueue.client.requests.request import Seconds, WholeSeconds
from cqueue.errors import Refused
from cqueue.text.decoding import UnreadableText, parse_json

_FIELDS: Final = NewJob.__annotations__.keys() - {"backoff"}
_NUMBERS: Final = {name for name, kind in get_type_hints(NewJob).items() if kind in {int, Seconds, WholeSeconds}}
_OPTIONS: Final = {"tags": "--tag", "attributes": "--attribute"}
"""The job fields whose `cqueue enqueue` option has a different name, each with that option."""
_LETTERS: Final = partial(re.compile(r"[\W_]").sub, "")
"""Removes spaces, underscores and punctuation from a column name, so that spelling variants compare equal."""
_SIMILARITY_MIN: Final = 0.92
"""The `difflib` similarity from which a column name counts as a misspelled job field: about one letter in seven."""
_MONTH: Final = r"(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.?"
_DATES: Final = (
    r"\d{4}[-/.]\d\d?[-/.]\d\d?",
    r"\d\d?[-/.]\d\d?[-/.](\d\d|\d{4})",
    rf"\d\d?\.?[- ]{_MONTH}[- ](\d\d|\d{{4}})",
    rf"{_MONTH} \d\d?,? \d{{4}}",
)
_ADDRESS: Final = r"[^@\s]+@[^@\s]+\.[^\W\d_]{2,}"
_UNLIKELY_NAMES: Final = {
    "a date": rf"({'|'.join(_DATES)})([T ]\d\d?:\d\d.*)?",
    "a mail address": rf"{_ADDRESS}|[^<]*<{_ADDRESS}>",
}
"""Patterns of whole cells that are usual in a title or in data, but rare in a header."""
HEADER_LINE_MAX: Final = 20
"""Up to this line number, an error about a row that does not fit the header suggests that row as `--header-line`."""
_COLUMNS_SHOWN_MAX: Final = 20
_encode: Final = msgspec.json.Encoder().encode
_number: Final = msgspec.json.Decoder(float).decode
_ids: Final = msgspec.json.Decoder(list[int]).decode
_any: Final = msgspec.json.Decoder(msgspec.Raw).decode
_EXPECTED: Final = {
    "unique_replace": "true or false",
    "run_at": "a time with its offset from UTC, such as 2030-01-31T09:00:00+01:00",
    "depends_on": "ids",
    "tags": "name:value,name:value",
    "attributes": "name:value,name:value",
}
"""For error messages: the expected format of each job field that is neither a number nor plain text."""


class Reading(NamedTuple):
    """Options for parsing a file. A `separator` or `sheet` that is None is detected from the file.

    encoding: the codec of a file without a byte order mark; None means UTF-8.
    header: the number of the line with the column names; None means the first line that is not empty.
    as_payload: whether the file holds only payloads instead of whole jobs.
    """

    encoding: str | None = None
    separator: str | None = None
    header: int | None = None
    json_cells: bool = False
    as_payload: bool = False
    sheet: str | None = None

    @property
    def first_line(self) -> int:
        """The number of the first line that is read; earlier lines are titles."""
        return self.header or 1


class Row(NamedTuple):
    """A table row, and the first and last line number that it spans in the file. A row without cells is skipped."""

    first: int
    last: int
    cells: Sequence[str]


class Table:
    """Converts table rows to JSON lines, one for each line of the file: a job, a payload, or an empty line.

    name, unit: what error messages call the file and one of its lines, such as "row".
    options: the names of the job fields that command-line options set for every job.
    """

    def __init__(self, name: str, unit: str, rows: Iterator[Row], how: Reading, options: Collection[str]) -> None:
        self._place = f"{name}, {unit}"
        self._rows = rows
        self._how = how
        self._options = options
        self._names: list[str] = []
        self._fields: Collection[str] = ()
        self.columns = ""
        """A message that says which columns set job fields and which form the payload. Empty before the header."""

    def __iter__(self) -> Iterator[str]:
        """Yield one string per line of the file: the JSON of the data row that begins on the line, or else ""."""
        for row in self._rows:
            where = f"{self._place} {row.first}"
            if not any(map(str.strip, row.cells)):
                yield ""
            elif not self._names:
                if row.first != self._how.header:
                    _check_is_header(where, row)
                self._read_header(where, row.cells)
                yield ""
            else:
                hint = f"; if this is the header, set --header-line {row.first}, which skips all lines before it"
                yield self._job_of(where, row.cells, hint if row.first <= HEADER_LINE_MAX else "")
            yield from [""] * (row.last - row.first)

    def _read_header(self, where: str, cells: Sequence[str]) -> None:
        names = [cell.strip() for cell in cells]
        named = list(filter(None, names))
        twice = next((each for at, each in enumerate(named) if each in named[:at]), None)
        if twice is not None:
            raise Refused(f"{where}: two columns are called {twice!r}: rename one")
        self._names = names
        self._fields = () if self._how.as_payload else _fields_in(where, names, self._options)
        of_payload = [name for name in named if name not in self._fields]
        for_job, for_payload = _listed(self._fields), _listed(of_payload)
        self.columns = f"columns that set fields of the job: {for_job}; columns of the payload: {for_payload}"

    def _job_of(self, where: str, cells: Sequence[str], hint: str) -> str:
        """Convert a row to a job or a payload in JSON."""
        names, fields, json_cells = self._names, self._fields, self._how.json_cells
        if len(cells) < len(names) or any(map(str.strip, cells[len(names) :])):
            raise Refused(f"{where}: the row has {len(cells)} cells, but the header has {len(names)}{hint}")
        job: dict[str, Any] = {}
        payload: dict[str, Any] = {}
        for at, (column, cell) in enumerate(zip(names, cells, strict=False), 1):
            if column in fields:
                if cell.strip():
                    job[column] = _field(where, column, cell.strip(), json_cells=json_cells)
            elif column:
                payload[column] = _value(cell) if json_cells else cell
            elif cell.strip():
                raise Refused(f"{where}: column {at} has a value, but no name in the header{hint}")
        if self._how.as_payload:
            return _encode(payload).decode()
        if "payload" not in fields:
            job["payload"] = payload
        return _encode(job).decode()


def _check_is_header(where: str, row: Row) -> None:
    """Raise `Refused` if the first row of a table may be a title or data, which would silently give wrong jobs."""
    for name in map(str.strip, row.cells):
        for what, pattern in _UNLIKELY_NAMES.items():
            if re.fullmatch(pattern, name, re.IGNORECASE):
                raise Refused(
                    f"{where}: the column name {name[:60]!r} looks like {what}, so this may not be the header. If it "
                    f"is, set --header-line {row.first}; otherwise set --header-line to the line with the column "
                    "names, or add such a line"
                )


def _fields_in(where: str, names: list[str], options: Collection[str]) -> list[str]:
    """Return the column names that are job fields. Raises `Refused` for a misspelled or conflicting column."""
    for name in names:
        field = _nearly(name)
        if field is not None:
            raise Refused(
                f"{where}: the column {name!r} looks like the job field {field!r}: rename it to {field} to set the "
                "field, or set --as-payload to take all columns as data"
            )
        if name in _FIELDS and name in options:
            option = _OPTIONS.get(name, f"--{name.replace('_', '-')}")
            raise Refused(
                f"{where}: the column {name!r} and {option} set the same field: leave out {option} to use the column, "
                "or set --as-payload to take all columns as data"
            )
    fields = [name for name in names if name in _FIELDS]
    data = next((name for name in filter(None, names) if name not in _FIELDS), None)
    if "payload" in fields and data is not None:
        raise Refused(
            f"{where}: the column 'payload' already sets the whole payload, so the column {data!r} cannot be added to "
            "it: remove one of the two columns, or set --as-payload to take all columns as data"
        )
    return fields


def _nearly(name: str) -> str | None:
    """The job field that `name` resembles, such as `run_at` for `Run At`; None for an exact match or no match."""
    if name in _FIELDS:
        return None
    letters = {_LETTERS(field): field for field in _FIELDS}
    near = get_close_matches(_LETTERS(name.lower()), letters, 1, _SIMILARITY_MIN)
    return letters[near[0]] if near else None


def _listed(names: Collection[str]) -> str:
    shown = ", ".join(list(names)[:_COLUMNS_SHOWN_MAX]) or "none"
    return shown if len(names) <= _COLUMNS_SHOWN_MAX else f"{shown} and {len(names) - _COLUMNS_SHOWN_MAX:,} more"


def _field(row: str, column: str, cell: str, *, json_cells: bool) -> Any:
    """Convert a cell that is not empty to the value of a field."""
    value: Any = cell
    match column:
        case "payload":
            value = _json(row, cell) if cell[0] in "{[" else _value(cell) if json_cells else cell
        case "tags" | "attributes":
            value = _pairs(cell)
            if value and column == "attributes":
                value = {name: {"data_type": "String", "value": text} for name, text in value.items()}
        case "unique_replace":
            value = {"true": True, "false": False}.get(cell.lower())
        case "run_at":
            value = _time(cell)
        case "depends_on":
            value = _decoded(f"[{cell}]", _ids)
        case _ if column in _NUMBERS:
            value = _decoded(cell, _number)
            # Spreadsheets and data frames write 3 as 3.0 if another cell of the column is empty.
            value = int(value) if value is not None and value.is_integer() else value
    if value is None:
        raise Refused(f"{row}: {column} must be {_EXPECTED.get(column, 'a number')}, not {cell[:60]!r}")
    return value


def _json(row: str, cell: str) -> msgspec.Raw:
    try:
        return parse_json(cell.encode(), _any).copy()
    except UnreadableText as error:
        raise Refused(f"{row}: payload {error}; if the cell is plain text, set --as-payload") from error


def _pairs(cell: str) -> dict[str, str] | None:
    pairs = [each.partition(":") for each in cell.split(",")]
    if not all(colon for _, colon, _ in pairs):
        return None
    return {name.strip(): text.strip() for name, _, text in pairs}


def _time(cell: str) -> str | None:
    try:
        time = datetime.fromisoformat(cell.upper())
    except ValueError:
        return None
    return None if time.tzinfo is None else time.isoformat()


def _decoded(cell: str, decode: Callable[[str], Any]) -> Any:
    try:
        return decode(cell)
    except msgspec.DecodeError, UnicodeEncodeError:
        return None


def _value(cell: str) -> Any:
    """The cell as raw JSON if it is valid JSON, else as text."""
    value = _decoded(cell, _any)
    return cell if value is None else value.copy()
