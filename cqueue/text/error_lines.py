"""Finds the main line of an error text or stack trace, and groups errors that differ only in their values.

Error texts are what consumers send with `fail`: a message, a stack trace of any language, or the end of a command's
output. Every function here takes time in proportion to the length of the text, at most.

The replicated state stores these lines and group ids, so all nodes must compute the same ones. Therefore all non-ASCII
characters count as letters, because versions of Python disagree on which are letters. Changing these rules changes the
format of the log (`log_entry.FORMAT`).
"""

import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

LINE_CHARS_MAX: Final = 500
"""A longer main line is cut to this length, keeping its start."""
_PART_CHARS: Final = 4_096
_PART_LINES: Final = 100
"""In a text without a Python traceback, only this many lines at the start and at the end are read."""

_TRACEBACK: Final = "Traceback (most recent call last)"
_BELOW_FRAMES: Final = re.compile(r"\n(?=[^\s+|│╰])")
_BELOW_FRAMES_IN_GROUP: Final = re.compile(r"\n[ |│]*+(?:(?<=[|│])|(?<=[|│] ))(?=[^\s+╰])")
"""The lines of an exception group of Python begin with bars, and at most one space after the last of them."""

_FRAME: Final = re.compile(r"\n[ \t]+(?:at|from) [^\n]*[(:]|\n\t[^\n]*(\.go:)")
"""Matches a stack frame of Java, JavaScript, .NET, Ruby or Go. Group 1 is set for Go."""
_NOT_INDENTED: Final = re.compile(r"\n([^\s…][^\n]*)")
"""Matches a line without indentation, unless an ellipsis at its start shows that the line was cut."""
_TRACE: Final = ("#0 ", "Stack trace:", "stack backtrace:", "note: run with `RUST_BACKTRACE", "goroutine ")
"""The beginnings of unindented lines that start a stack trace in PHP, Rust and Go."""
_PART_OF_TRACE: Final = ("Caused by: ", "Suppressed: ", "--- ", "}")
_RUBY_FRAME: Final = re.compile(r"\S+:[0-9]+:in [`'][^`']+'")
_RUBY_PLACE: Final = re.compile(r"\S+:[0-9]+:in [`'][^`']+': ")

_EXCEPTION: Final = re.compile(
    r"(?:Uncaught |Unhandled exception\. |(?:PHP )?Fatal error: {1,2}Uncaught |Exception in thread \"[^\"]*\" |Next )?"
    r"(?:[A-Za-z_$][\w.$\\:]*)?(?:Error|Exception|Failure)\b"
    r"|(?:\*\* )?\([A-Za-z_][\w.]*\) "
    r"|panic: |fatal error: |thread '[^']*' panicked ",
    re.ASCII,
)
"""The start of a line with the class of an exception."""
_FAILURE: Final = re.compile(
    r"\b(?:error|exception|fatal|panic|fail(?:ed|ure)?|cannot|unable)\b", re.ASCII | re.IGNORECASE
)

_LETTER: Final = r"[^\x00-@\[-`{-\x7f]"
_ALNUM: Final = r"[^\x00-/:-@\[-`{-\x7f]"
"""Both classes list the ASCII characters that they exclude: a range of all others would take 20 ms to compile."""
_NUMBERS: Final = re.compile(
    rf"(?<!{_ALNUM})(?:"
    r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"  # a UUID
    rf"|({_LETTER}*)[0-9]+({_ALNUM}*))"
)
_HEX: Final = re.compile(r"[0-9a-fA-F]{7,}")
_ID_CHARS_MIN: Final = 16
"""A word with digits and at least this long is a random id."""
_CODE: Final = re.compile(
    r"(?:error |(?:code|errno|exit|http(?:/[0-9.]+)?|signal|sqlstate|status)[ =:(\[]{1,3})$", re.IGNORECASE
)
"""Matches the words before a status code, such as "HTTP ". Such a number identifies the error, so it is kept."""
_CODE_DIGITS_MAX: Final = 3

_QUOTED: Final = re.compile(
    r"(?<![\w.$-])'(?![A-Za-z_][\w.$-]*')[^']*'(?!\w)"
    r"|(?<![\w.$-])(?<!\":)(?<!\": )\"(?![A-Za-z_][\w.$-]*\")[^\"]*\"(?!\w)",
    re.ASCII,
)
"""Quoted text, except the names of fields, classes and functions, and the strings in a JSON object."""
_OTHERS: Final = (
    ("{'", re.compile(r"\{'[^{}]*\}")),  # a dictionary of Python
    ("'", _QUOTED),
    ('"', _QUOTED),
    ("?", re.compile(r"(?<=\?)[\w.%-]+=\S*", re.ASCII)),  # the query of a URL
    ("@", re.compile(r"(?<![\w.+-])[\w.+-]+@[\w.-]+", re.ASCII)),  # an e-mail address
)
"""Patterns for values other than numbers, each with a substring that is checked first because that is faster."""
_SEVERAL: Final = re.compile(r"(?:(?<!\w)[-+])?#(?:(?:, ?|[-.:/+ ])?[-+]?#)*", re.ASCII)
"""Matches a run of `#` placeholders that form one value: a time, an IP address with its port, a list of ids."""
_ADDRESS: Final = re.compile(r"(?:://|url: /|host=')[^\s'\"]*", re.ASCII)
"""Matches a URL after its scheme, and a path or a host that the error names as such."""
_STATUS: Final = re.compile(r"[345][0-9][0-9](?<![\w./-]...)(?![\w-]|\.[0-9])", re.ASCII)
_BEFORE_STATUS: Final = re.compile(
    r"(?:(?:http|status|code|respon[sd]|returned)[a-z_]*(?: with)?\W{1,4}|error ['\"])$", re.ASCII | re.IGNORECASE
)
"""Matches the words that make a number from 300 to 599 an HTTP status. Without such words, the number may be an id."""
_UNNAMED: Final = re.compile(r"(?:^|(?<=\w: ))[0-9]{3}(?=[,:]? )|(?<=[(\[])(?<!\S.)[0-9]{3}(?=[)\],])", re.ASCII)
"""Matches a number that no word names, as "order" would: the number opens a message or a bracket."""
_ERROR_STATUSES: Final = frozenset(map(str, (*range(400, 432), 451, *range(500, 512))))
"""An unnamed number counts only in these ranges of HTTP, so that ids in such a place make few groups."""


def last_line(error: str) -> str:
    """Return the line of an error text that names the error, without indentation, or "" if the text is empty.

    In a stack trace that is the line with the exception, wherever the language prints it. Otherwise it is the last line
    that reports a failure, or else the last line. If it ends in a colon, the next line is added.
    """
    at = error.rfind(_TRACEBACK)
    if at >= 0:
        before = error[error.rfind("\n", 0, at) + 1 : at]
        below = _BELOW_FRAMES_IN_GROUP if "|" in before or "+" in before else _BELOW_FRAMES
        found = below.search(error, at)
        start = found.end() if found else _last_start(error)
    else:
        if len(error) > 2 * _PART_CHARS:
            error = f"{error[:_PART_CHARS]}\n…{error[-_PART_CHARS:]}"
        if error.count("\n") > 2 * _PART_LINES:
            lines = error.split("\n")
            error = "\n".join(lines[:_PART_LINES] + lines[-_PART_LINES:])
        start = _start_above_frames(error)
    return first_line(error[start : start + _PART_CHARS])


def first_line(text: str) -> str:
    """The main line of a text that starts with that line."""
    line, _, rest = text[:_PART_CHARS].partition("\n")
    line = " ".join(line.split())
    if line.endswith(":"):
        following = " ".join(rest.lstrip().partition("\n")[0].split())
        line = f"{line} {following}" if following and not following.startswith("at ") else line
    located = _RUBY_PLACE.match(line)
    if located is not None:
        line = line[located.end() :]
    return line if len(line) <= LINE_CHARS_MAX else f"{line[: LINE_CHARS_MAX - 1]}…"


def folded(line: str) -> str:
    """The line with `#` for ids, numbers, quoted values and addresses: `order 4711` and `order 12` become `order #`."""
    line = line[:LINE_CHARS_MAX]
    for part, pattern in _OTHERS:
        if part in line:
            line = pattern.sub("#", line)
    line = _NUMBERS.sub(_fold_number, line)
    return _SEVERAL.sub("#", line) if "#" in line else line


def _fold_number(found: re.Match[str]) -> str:
    letters, rest = found.groups()
    word = found[0]
    if letters is None or rest or len(word) >= _ID_CHARS_MIN or _HEX.fullmatch(word):
        return "#"
    start = found.start()
    if len(word) <= _CODE_DIGITS_MAX and not letters and _CODE.search(found.string[max(start - 16, 0) : start]):
        return word
    return f"{letters}#"


def failure_id(kind: str, error: str | None) -> str:
    """The id of the group to which a failure of a job of the type `kind` belongs: 16 hexadecimal digits.

    `error` is the whole error text, or None if the lease expired or the consumer sent no text.
    """
    return id_of_line(kind, last_line(error or ""))


def id_of_line(kind: str, line: str, *, by_status: bool = True) -> str:
    """The `failure_id` of an error whose `last_line` is `line`.

    by_status: HTTP statuses make errors distinct, and URLs do not. False gives the id of feature levels up to 12. For
    most errors, both ids are the same.
    """
    text = _folded_with_statuses(line) if by_status else folded(line)
    return blake2b(f"{kind}\n{text}".encode(), digest_size=8).hexdigest()


def _folded_with_statuses(line: str) -> str:
    if "/" in line or "host=" in line:  # faster than the pattern
        line = _ADDRESS.sub(lambda found: "host='#" if found[0].startswith("host") else "#", line)
    text = folded(line)
    for found in _STATUS.finditer(line):
        before = line[max(found.start() - 24, 0) : found.start()]
        is_unnamed_status = found[0] in _ERROR_STATUSES and _UNNAMED.match(line, found.start())
        if found[0] not in text and (is_unnamed_status or _BEFORE_STATUS.search(before)):
            text += f"\n{found[0]}"
    return text


def _start_above_frames(error: str) -> int:
    """Return the offset of the exception line above the last stack trace, or else of the likeliest error line."""
    error = f"\n{error}"
    heading: list[int] = []  # lines without indentation since the last frame
    above: list[int] = []  # lines without indentation directly above the last stack trace
    end = 0
    for found in _NOT_INDENTED.finditer(error):
        line, start = found[1], found.start()
        frame = _FRAME.search(error, end, start + 1) if end < start and heading else None
        if frame is not None:
            above, heading = heading, []
            if frame[1]:
                break  # functions of Go are not indented
        end = found.end()
        if line.startswith(_TRACE) or (line.endswith("'") and _RUBY_FRAME.fullmatch(line)):
            above, heading = heading or above, []
            if line.startswith("goroutine "):
                break
        elif not above or not line.startswith(_PART_OF_TRACE):
            heading.append(start)
    else:
        if heading and _FRAME.search(error, end):
            above = heading
    if above:
        return _last(_EXCEPTION.match, error, above, above[0])
    if heading:
        return _last(_EXCEPTION.match, error, heading, _last(_FAILURE.search, error, heading, heading[-1]))
    return _last_start(error[1:])


def _last(is_found: Callable[[str], object], error: str, starts: list[int], otherwise: int) -> int:
    """Return the last offset in `starts` whose line satisfies `is_found`, or `otherwise` if no line does."""
    lines = ((start, error[start + 1 : start + LINE_CHARS_MAX].partition("\n")[0]) for start in reversed(starts))
    return next((start for start, line in lines if is_found(line)), otherwise)


def _last_start(error: str) -> int:
    return error.rstrip().rfind("\n") + 1


def shortened(error: str, chars_max: int) -> str:
    """Cut an error to at most `chars_max` characters, so that its main line, which names the exception, stays.

    The cut is at the start if possible. With a long message it is in the middle, and with many frames, too, the main
    line is repeated at the top.
    """
    if len(error) <= chars_max:
        return error
    line = last_line(error)
    starts = "", error[: chars_max // 2], f"{line}\n"
    cuts = [f"{start}…{error[len(start) + 1 - chars_max :]}" for start in starts]
    return next((cut for cut in cuts if last_line(cut) == line), cuts[-1])
