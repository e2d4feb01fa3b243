"""Handling of terminals and the standard streams that differs between Linux, macOS and Windows."""

import errno
import io
import os
import select
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_TYPED_BYTES_MAX: Final = 1_024
_KEY_CHECK_S: Final = 0.02
_SPECIAL_KEYS: Final = {"H": "\x1b[A", "P": "\x1b[B", "I": "\x1b[5~", "Q": "\x1b[6~", "G": "\x1b[H", "O": "\x1b[F"}
"""Maps the Windows codes of Up, Down, Page Up, Page Down, Home and End to the escape sequences of Unix terminals."""


def use_utf8() -> None:
    """On Windows, read and write pipes and files as UTF-8, unless `PYTHONIOENCODING` names an encoding.

    Python would use a code page there, which lacks most characters. A byte order mark at the start of the input is
    skipped. Source: Python, `sys.stdin`.
    """
    if sys.platform == "win32" and not os.environ.get("PYTHONIOENCODING"):
        for stream, encoding in ((sys.stdin, "utf-8-sig"), (sys.stdout, "utf-8"), (sys.stderr, "utf-8")):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding=encoding, errors=stream.errors)


def utf8_variables() -> dict[str, str]:
    """The variables that make a child in Python use UTF-8 for its pipes. Only Windows has another default."""
    return {"PYTHONIOENCODING": "utf-8"} if sys.platform == "win32" else {}


def is_closed_pipe(error: OSError) -> bool:
    """Whether a write has failed because the reader of a pipe has left. Windows may report that as EINVAL."""
    if sys.platform == "win32" and error.errno == errno.EINVAL and error.filename is None:
        return not sys.stdout.isatty()
    return isinstance(error, BrokenPipeError)


@contextmanager
def single_keys() -> Iterator[None]:
    """Make the terminal deliver each key at once and without an echo, for `read_keys`. Windows needs no change."""
    if sys.platform == "win32":
        yield
        return
    import termios  # noqa: PLC0415 - only Unix has them
    import tty  # noqa: PLC0415

    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


def read_keys(timeout_s: float) -> str | None:
    """Return the next typed keys, None if no key came within `timeout_s`, or "" if the input has ended.

    Arrows and similar keys come as escape sequences. Windows is polled, because its `select` takes only sockets.
    Source: Python, `select` and `msvcrt`.
    """
    if sys.platform == "win32":
        import msvcrt  # noqa: PLC0415 - only Windows has it

        until_s = time.monotonic() + timeout_s
        while not msvcrt.kbhit():
            if time.monotonic() >= until_s:
                return None
            time.sleep(_KEY_CHECK_S)
        key = msvcrt.getch()
        return _SPECIAL_KEYS.get(chr(msvcrt.getch()[0]), "\0") if key in b"\0\xe0" else chr(key[0])
    if not select.select([sys.stdin], [], [], timeout_s)[0]:
        return None
    # Not through `sys.stdin`, whose buffer `select` does not see.
    return os.read(sys.stdin.fileno(), _TYPED_BYTES_MAX).decode(errors="replace")
