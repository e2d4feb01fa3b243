"""Converts files of jobs to NDJSON: JSON in any form, CSV and its relatives, workbooks, gzip and other encodings.

Files are read in chunks. The module `tables` turns the rows of tables into jobs. If a format is ambiguous, the error
names the option that decides it.
"""

import codecs
import csv
import json
import re
import warnings
import zlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import partial
from gzip import GzipFile
from importlib import import_module
from io import BufferedReader, BytesIO, IOBase, RawIOBase, StringIO
from itertools import chain
from typing import Any, BinaryIO, Final, Literal, NamedTuple
from zipfile import ZipFile

from cqueue.cli.producers.tables import HEADER_LINE_MAX, Reading, Row, Table
from cqueue.client import extras
from cqueue.errors import CqueueError, Refused

_CHUNK_BYTES: Final = 1 << 18
_BLANK: Final = " \t\r\n"
_LINE_END: Final = re.compile(r"[\r\n]").split
_WITH_TABS: Final = (".tsv", ".tab")
_MARKUP: Final = ("<!DOCTYPE", "<!doctype", "<html", "<?xml", "```")
"""How a web page and a Markdown code fence begin. Their lines would pass for a table with one column."""
_GZIP: Final = b"\x1f\x8b"
_ZIP: Final = b"PK\x03\x04"


class Records(NamedTuple):
    """The jobs in a file, as a stream of NDJSON lines.

    unit: the word for a line in error messages: "line", "row" or "item".
    table: the table that the lines were converted from, or None if the file is JSON.
    """

    lines: IOBase
    unit: str
    table: Table | None = None


class _Converted(IOBase):
    """Wraps an iterator of converted lines as a file that supports `readline`, but cannot seek."""

    def __init__(self, lines: Iterable[str]) -> None:
        self._lines = (line.rstrip("\r\n").encode() + b"\n" for line in lines)

    def readline(self, _size: int | None = -1, /) -> bytes:
        """The next line with its line end; empty at the end of the input."""
        return next(self._lines, b"")


class _Unpacked(RawIOBase):
    """The decompressed content of a gzip file, as a stream that cannot seek."""

    def __init__(self, name: str, file: BinaryIO) -> None:
        self._name = name
        self._unpack = GzipFile(fileobj=file)

    def readable(self) -> bool:
        """Return True: the stream can always be read."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Read up to the size of `buffer`."""
        try:
            return self._unpack.readinto(buffer)
        except (EOFError, OSError, zlib.error) as error:
            raise Refused(f"{self._name}: damaged or incomplete gzip file: {error}") from error


def read(name: str, file: BinaryIO, how: Reading, options: Collection[str] = ()) -> Records:
    """Detect the format of a file and convert it to NDJSON. options: fields that the command sets for every job.

    Raises:
        Refused: the file cannot be converted; also raised while the result is read. The error names the line and a fix.
    """
    source = file if isinstance(file, BufferedReader) else BufferedReader(file)  # type: ignore[type-var]
    kind = name.lower()
    if source.peek(len(_GZIP)).startswith(_GZIP):
        source = BufferedReader(_Unpacked(name, source), _CHUNK_BYTES)
        kind = kind.removesuffix(".gz")
    head = source.peek(_CHUNK_BYTES)
    if head.startswith(_ZIP):
        table = Table(name, "row", workbook_rows(name, source, how), how, options)
        return Records(_Converted(table), "row", table)
    encoding = how.encoding or "utf-8"
    # The start only decides the format. Invalid bytes are refused later, when their line is read.
    start = next(_decode(name, [head], encoding, errors="replace")).lstrip(_BLANK)
    form = _form_of(name, kind, start, how)
    if form == "lines" and _is_ndjson_already(head, encoding):
        return Records(source, "line")
    text = _decode(name, iter(partial(source.read, _CHUNK_BYTES), b""), encoding)
    if form == "items":
        return Records(_Converted(json_items(name, text)), "item")
    if form == "lines":
        return Records(_Converted(_lines_of(text)), "line")
    if how.separator is None and kind.endswith(_WITH_TABS) and "\t" in start.partition("\n")[0]:
        how = how._replace(separator="\t")
    table = Table(name, "line", text_rows(name, _lines_of(text), how), how, options)
    return Records(_Converted(table), "line", table)


def _form_of(name: str, kind: str, text: str, how: Reading) -> Literal["table", "items", "lines"]:
    """Detect a file's format from its first characters, `text`, and from `kind`, its name in lower case.

    "items" means a JSON array or JSON values that span lines, and "lines" means one JSON value per line.
    """
    first = _LINE_END(text, 1)[0]
    if first.startswith(_MARKUP):
        raise Refused(f"{name}: the file begins with HTML, XML or a code fence: save only the data, as CSV or JSON")
    if how.separator is not None or kind.endswith((".csv", ".xls", ".xlsx", *_WITH_TABS)):
        return "table"
    if text[:1] in {"{", "["} or kind.endswith((".json", ".jsonl", ".ndjson")):
        # A JSON object ends on its line, unless it is written on several, as by `jq`.
        is_open = text.startswith("{") and first != text and not first.rstrip().endswith("}")
        return "items" if text.startswith("[") or is_open else "lines"
    if any(each in first for each in SEPARATORS):
        return "table"
    if text and not how.as_payload:
        raise Refused(
            f"{name}: the file is neither JSON nor a table with several columns; for a single-column table, set "
            "--separator ','"
        )
    return "lines"


def _is_ndjson_already(head: bytes, encoding: str) -> bool:
    """Whether JSON lines that begin with `head` need no conversion, which is faster and lets a resumed import seek."""
    ends_lines_with_cr = b"\r" in head and b"\n" not in head
    return encoding == "utf-8" and head[:1].isascii() and not ends_lines_with_cr


def _decode(name: str, chunks: Iterable[bytes], encoding: str, errors: str = "strict") -> Iterator[str]:
    """Yield the text of each chunk. A byte order mark of UTF-8 or UTF-16 overrides `encoding`, a codec of Python."""
    import webencodings  # noqa: PLC0415 - only --file needs it

    codec = codecs.lookup(encoding)
    decoder = webencodings.IncrementalDecoder(webencodings.Encoding(codec.name, codec), errors)
    if codec.name.startswith("utf-32"):
        # webencodings would take the byte order mark of UTF-32 for that of UTF-16, with which it begins.
        decoder = codec.incrementaldecoder(errors)
    line = 1
    try:
        for number, chunk in enumerate(chunks):
            text = decoder.decode(chunk)
            if number == 0:  # A codec with a fixed byte order, such as utf-32-be, keeps the mark.
                text = text.removeprefix("\ufeff")
            line += _count_line_ends(text)
            yield text
        yield decoder.decode(b"", final=True)
    except UnicodeError as error:
        if isinstance(error, UnicodeDecodeError):
            line += _count_line_ends(error.object[: error.start].decode(error.encoding, "replace"))
        raise Refused(
            f"{name}, line {line}: cannot be decoded: save the file as CSV or JSON in UTF-8, or specify its encoding, "
            "such as --encoding cp1252"
        ) from error


def _count_line_ends(text: str) -> int:
    return text.count("\n") or text.count("\r")


def _lines_of(text: Iterable[str]) -> Iterator[str]:
    """Split chunks of text into lines, which keep their line ends."""
    last = ""
    for chunk in filter(None, text):
        # The last line may continue in the next chunk.
        *lines, last = StringIO(last + chunk, newline="")
        yield from lines
    if last:
        yield last


# -- JSON ------------------------------------------------------------------------------------------

ITEM_CHARS_MAX: Final = 16_000_000
"""Maximum length of one JSON value in a file, in characters. A longer value indicates an unclosed bracket."""
_NEXT: Final = re.compile(r"[^ \t\r\n\ufeff]").search
# Used only to find the end of each value, so numbers need no conversion.
_find_end: Final = json.JSONDecoder(parse_int=str, parse_float=str).raw_decode


class _Values:
    """Reads consecutive JSON values from a text stream. `take` and the caller advance `at`, the buffer position."""

    def __init__(self, text: Iterator[str]) -> None:
        self._text = filter(None, text)
        self._buffer = ""
        self.at = 0

    def sign(self) -> str:
        """Skip blanks and return the next character; empty at the end."""
        while (found := _NEXT(self._buffer, self.at)) is None:
            self.at = len(self._buffer)
            if not self._read_more():
                return ""
        self.at = found.start()
        return found[0]

    def take(self) -> str:
        """Consume the next JSON value, and return its original text.

        Raises:
            ValueError: no valid JSON value follows.
        """
        while True:
            try:
                _, end = _find_end(self._buffer, self.at)
            except (ValueError, RecursionError) as error:
                if len(self._buffer) - self.at < ITEM_CHARS_MAX and self._read_more():
                    continue
                raise ValueError(getattr(error, "msg", "the JSON is nested too deeply")) from error
            # A number at the end of the buffer may go on in the next chunk.
            if end < len(self._buffer) or not self._read_more():
                value, self.at = self._buffer[self.at : end], end
                return value

    def _read_more(self) -> bool:
        more = next(self._text, "")
        if more:
            self._buffer, self.at = self._buffer[self.at :] + more, 0
        return bool(more)


def json_items(name: str, text: Iterator[str]) -> Iterator[str]:
    """Yield each item of a JSON array, or each of several JSON values, as one line. Errors call the file `name`."""
    values = _Values(text)
    is_array = values.sign() == "["
    values.at += is_array
    number = 0
    while (sign := values.sign()) and not (is_array and sign == "]"):
        if is_array and number:
            if sign != ",":
                raise Refused(f"{name}, item {number}: expected a comma after this item")
            values.at += 1
            if values.sign() == "]":
                raise Refused(f"{name}, item {number}: the array has a trailing comma: remove it")
        number += 1
        try:
            # Safe, because JSON strings cannot contain line breaks.
            yield values.take().replace("\r", " ").replace("\n", " ")
        except ValueError as error:
            raise Refused(f"{name}, item {number}: invalid JSON, or the file is truncated: {error}") from error
    if not is_array:
        return
    if not sign:
        raise Refused(f"{name}: unexpected end of file: the closing ] is missing after item {number}")
    values.at += 1
    if values.sign():
        raise Refused(f"{name}: unexpected data after the JSON array, which ends after item {number}")


# -- text with separators --------------------------------------------------------------------------

CELL_CHARS_MAX: Final = 16_000_000
"""Limit for a cell, in characters. Longer ones indicate an unclosed quote."""
SEPARATORS: Final = (",", ";", "\t", "|")
_SEPARATOR_IN_TEXT: Final = re.compile(r"[;\t|](?=\S)").search
"""Finds a likely column separator in a cell. One that white space follows is ignored, as in a sentence."""
_EMPTY: Final = " \t\r\n,;|"
"""A line that has only these characters, white space and separators, counts as an empty row."""


def text_rows(name: str, text: Iterator[str], how: Reading) -> Iterator[Row]:
    """Read the header and the rows of a table with separators."""
    number = 0
    header = ""
    separator = how.separator
    after = how.first_line
    while number < after or not header.strip(_EMPTY):
        if number:
            yield Row(number, number, ())
        header = next(text, "")
        if not header:
            raise Refused(f"{name}: no header: the first line must contain the column names")
        number += 1
        _check_no_zero(f"{name}, line {number}", header)
        if number == 1 and header.lower().startswith("sep=") and separator is None:
            # A first line `sep=;` is a convention of spreadsheets.
            separator, header, after = header[4:5], "", max(after, 2)
    found = separator or _separator_of(f"{name}, line {number}", header)
    separator = found or ","
    # In a header such as "name, city", the space after the separator is not part of a cell.
    is_spaced = f"{separator} " in header and all(cell[:1] == " " for cell in header.split(separator)[1:])
    csv.field_size_limit(CELL_CHARS_MAX)
    before = number - 1
    reader = csv.reader(chain([header], text), delimiter=separator, strict=True, skipinitialspace=is_spaced)
    while True:
        first = before + reader.line_num + 1
        try:
            cells = next(reader, None)
        except csv.Error as error:
            raise Refused(f"{name}, line {first}: cannot be read: {error}; check for an unclosed quote") from error
        if cells is None:
            return
        if found is None and number < first <= HEADER_LINE_MAX:
            _check_single(f"{name}, line {first}", cells, f"--header-line {first}")
        yield Row(first, before + reader.line_num, cells)


def _check_no_zero(where: str, header: str) -> None:
    """Raise `Refused` for a zero byte. It is valid UTF-8, so UTF-16 without a byte order mark would pass for text."""
    if "\0" in header:
        raise Refused(
            f"{where}: contains a zero byte: save the file as CSV in UTF-8, or specify its encoding, such as "
            "--encoding utf-16-le or utf-32"
        )


def _check_single(where: str, cells: list[str], option: str) -> None:
    """Raise `Refused` if a row of a one-column table seems to have several columns: the header may be just a title."""
    other = next(filter(None, map(_SEPARATOR_IN_TEXT, cells)), None)
    if other is not None:
        raise Refused(
            f"{where}: this line contains the separator {other[0]!r}, but the header has only one column. If this "
            f"line is the header, set {option}; if the table has a single column, set --separator ','"
        )


def _separator_of(where: str, header: str) -> str | None:
    quoted_left_out = "".join(header.split('"')[::2])
    found = [each for each in SEPARATORS if each in quoted_left_out]
    if len(found) > 1:
        raise Refused(
            f"{where}: ambiguous column separator, found {' and '.join(map(repr, found))}: choose one with --separator"
        )
    return found[0] if found else None


# -- workbooks -------------------------------------------------------------------------------------

_CONTENT: Final = "xl/workbook.xml"
_HAS_FIXED_DIGITS: Final = re.compile(r"0(?:[- ]?0)+").fullmatch
"""Formats that show a fixed number of digits, such as 00000 or 000-00-0000."""
_ESCAPED: Final = re.compile("(?:_x[0-9A-Fa-f]{4}_)+").sub
_IS_DURATION: Final = re.compile(r"\[(hh?|mm?|ss?)\]", re.IGNORECASE).match
_HAS_TIME: Final = re.compile("[hs]", re.IGNORECASE).search
_DIGITS: Final = 15
"""Significant digits that spreadsheets keep."""


def workbook_rows(name: str, file: BinaryIO, how: Reading) -> Iterator[Row]:
    """Read the rows of a sheet with openpyxl, with cells spelled as in a CSV file. Errors call the file `name`.

    Dates and times are in ISO 8601, and numbers have the leading zeros that their format shows, as in postcodes. A
    workbook stores the results of its formulas; one that a program wrote may lack them, and is refused.

    Raises:
        NotInstalled: openpyxl is missing or too old.
        Refused: the file is no workbook, several sheets may be meant, or a formula has no result.
    """
    extras.require("openpyxl", "reading .xlsx files", "cli")
    # openpyxl warns about styles and extensions, which do not matter here.
    warnings.filterwarnings("ignore", module="openpyxl")
    try:
        with extras.explain_old("openpyxl", "reading .xlsx files"):
            yield from _rows_of_sheet(name, file if file.seekable() else BytesIO(file.read()), how)
    except CqueueError, extras.TooOld:
        raise
    except Exception as error:  # openpyxl raises whatever a malformed file leads to
        raise Refused(f"{name}: damaged or incomplete workbook: {error}") from error


def _rows_of_sheet(name: str, source: BinaryIO, how: Reading) -> Iterator[Row]:
    from openpyxl import load_workbook  # noqa: PLC0415 - optional

    with ZipFile(source) as archive:
        if _CONTENT not in archive.namelist():
            raise Refused(
                f"{name}: this zip file is not an .xlsx workbook: unpack it, or save the table as .xlsx or CSV"
            )
    sheet = _sheet_of(name, load_workbook(source, read_only=True, data_only=True), how.sheet)
    formulas: Iterator[tuple[int, Any]] | None = None
    width = 0
    for number, cells in enumerate(sheet.iter_rows(), 1):
        empty = [cell for cell in cells if cell.value is None]
        if any(cell.data_type == "n" and hasattr(cell, "row") for cell in empty):
            # These cells are empty, or have a formula without a result: only reading the formulas tells which.
            if formulas is None:
                again = load_workbook(source, read_only=True)[sheet.title]
                again.reset_dimensions()
                formulas = enumerate(again.iter_rows(), 1)
            _check_results(f"{name}, row {number}", cells, next(row for at, row in formulas if at == number))
        width = max(width, len(cells))
        texts = [_text(cell) for cell in cells] + [""] * (width - len(cells))
        yield Row(number, number, texts if number >= how.first_line else ())


def _sheet_of(name: str, book: Any, title: str | None) -> Any:
    """The named sheet, or else the only visible one that is not empty."""
    sheets = {sheet.title: sheet for sheet in book.worksheets}
    for sheet in sheets.values():
        sheet.reset_dimensions()  # some programs write wrong ones, which would hide cells
    if title is None:
        visible = [sheet for sheet in sheets.values() if sheet.sheet_state == "visible"]
        found = list(filter(_has_values, visible))
        if len(found) == 1:
            return found[0]
        sheets = {sheet.title: sheet for sheet in found}
    elif title in sheets:
        return sheets[title]
    if not sheets:
        raise Refused(f"{name}: no header: the first row must contain the column names")
    names = ", ".join(map(repr, sheets))
    raise Refused(f"{name}: {f'has no sheet {title!r}' if title else 'has several sheets'}: set --sheet to {names}")


def _has_values(sheet: Any) -> bool:
    return any(value is not None for row in sheet.iter_rows(values_only=True) for value in row)


def _check_results(where: str, cells: Sequence[Any], formulas: Sequence[Any]) -> None:
    for cell, formula in zip(cells, formulas, strict=False):
        if cell.value is None and cell.data_type == "n" and formula.data_type == "f":
            raise Refused(
                f"{where}: the formula in {formula.coordinate} has no result: open the workbook in a spreadsheet "
                "program and save it"
            )


def _text(cell: Any) -> str:
    value = cell.value
    if isinstance(value, str):
        # Workbooks escape characters as units of UTF-16, such as _x000D_.
        return _ESCAPED(_unescape, value)
    if value is None or isinstance(value, bool):
        return "" if value is None else str(value).lower()
    if isinstance(value, int | float):
        return _number(value, cell.number_format)
    if not isinstance(value, timedelta) and _IS_DURATION(cell.number_format):  # openpyxl 3.1.0 reads it as a date
        value = timedelta(days=import_module("openpyxl.utils.datetime").to_excel(value, cell.parent.parent.epoch))
    if isinstance(value, timedelta):
        minutes, seconds = divmod(round(value.total_seconds()), 60)
        return f"{minutes // 60}:{minutes % 60:02}:{seconds:02}"
    is_date = isinstance(value, datetime) and value.time() == time() and not _HAS_TIME(cell.number_format)
    return str((value.date() if is_date else value).isoformat())


def _unescape(found: re.Match[str]) -> str:
    digits = found[0].replace("_", "").replace("x", "")
    return bytes.fromhex(digits).decode("utf-16-be")


def _number(number: float, shown_as: str) -> str:
    if number != int(number):
        return f"{number:.{_DIGITS}g}"
    digits = str(int(Decimal(str(number))))  # For a large float, `int` alone would add digits that no cell shows.
    shown_as = shown_as.replace("\\", "")
    if number < 0 or not _HAS_FIXED_DIGITS(shown_as):
        return digits
    left = list(digits.zfill(shown_as.count("0")))
    shown = [left.pop() if sign == "0" else sign for sign in reversed(shown_as)]
    return "".join(left + shown[::-1])
