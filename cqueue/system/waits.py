"""Reads from the frames of a thread whether the thread sleeps, or waits for the end of a program.

Programs are found only on Linux, like those of `cqueue.system.programs`.
"""

import dis
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from inspect import getattr_static
from itertools import takewhile
from multiprocessing.process import BaseProcess
from types import FrameType
from typing import Final, NamedTuple

from cqueue.system.process_calls import read_file

_WAITS: Final = (subprocess.Popen.wait.__code__, subprocess.Popen.communicate.__code__, BaseProcess.join.__code__)


class AwaitedProgram(NamedTuple):
    """A program for which a thread waits. callers: the frames that have called the standard library for that."""

    pid: int
    callers: Sequence[FrameType]


def awaited_program(stack: Sequence[FrameType], native_id: int) -> AwaitedProgram | None:
    """The program for which a thread waits, unless it has its own Unix session. stack: outermost first."""
    if sys.platform != "linux" or not stack:
        return None
    with suppress(OSError, LookupError, ValueError):  # The wait has just ended.
        program = _program_in(stack, native_id)
        if program is not None and os.getsid(program.pid) == os.getsid(0):
            return program
    return None


def _program_in(stack: Sequence[FrameType], native_id: int) -> AwaitedProgram | None:
    wait = next((frame for frame in stack if frame.f_code in _WAITS), None)
    if wait is not None:
        callers = takewhile(lambda frame: frame.f_globals is not wait.f_globals, stack)
        return AwaitedProgram(wait.f_locals["self"].pid, list(callers))
    if _called_by(stack[-1]) is os.system:
        youngest = read_file(f"/proc/self/task/{native_id}/children").split()[-1]
        return AwaitedProgram(int(youngest), stack)
    return None


def is_asleep(frame: FrameType) -> bool:
    """Whether a frame waits in `time.sleep`."""
    return _called_by(frame) is time.sleep


def _called_by(frame: FrameType) -> object:
    """The function that a frame calls, if a global name leads to it. A function in C has no frame that would tell."""
    *earlier, call = takewhile(lambda each: each.offset <= frame.f_lasti, dis.get_instructions(frame.f_code))
    function = None
    for instruction in earlier:
        if _start_of(instruction) != _start_of(call):
            continue
        if instruction.opname == "LOAD_GLOBAL":
            function = frame.f_globals.get(instruction.argval)
        elif instruction.opname in {"LOAD_ATTR", "LOAD_METHOD"}:
            function = getattr_static(function, instruction.argval, None)
    return function


def _start_of(instruction: dis.Instruction) -> object:
    """The line and the column of an instruction. A call starts where the name of its function does."""
    return instruction.positions and (instruction.positions.lineno, instruction.positions.col_offset)
