"""Reads from the bytecode of a function where an exception may be raised without cutting a clean-up short.

Python compiles a `finally` block and the exit of a `with` twice: once for the normal way, and once as a handler of
exceptions. Both copies have the same lines. So the lines of all handlers are those of all clean-ups.
Source: InternalDocs/exception_handling.md of CPython.
"""

import dis
from collections import ChainMap
from collections.abc import Iterator
from functools import lru_cache
from inspect import getattr_static
from itertools import pairwise
from types import CodeType, FrameType, ModuleType
from typing import Any, Final, NamedTuple

from cqueue.worker.outcomes import Cancelled

_BEGIN_A_STATEMENT: Final = ("LOAD_", "PUSH_NULL", "BUILD_", "FOR_ITER")
"""A line can begin with other instructions, too, but a surrounding `try` or `with` does not always cover those."""
_END_A_STATEMENT: Final = ("POP_TOP", "POP_JUMP_", "STORE_")
PREPARING_LINES: Final = 4
"""Code takes a lock shortly before the `try` whose `finally` frees it. This number includes the line of the `try`."""


class SafePoints(NamedTuple):
    """The places of one function.

    cleanup_lines: the lines of `except` and `finally` blocks, and those that enter and leave a `with`.
    offsets: the instructions on other lines that begin a line or another round of a loop, or end the body of a `with`.
    handlers: for each instruction within a `try` or `with`, the offset of its innermost handler.
    block_ends: the last instructions of the bodies of `try` blocks. They are safe only before an `except Cancelled`.
    last_calls: the lines of calls that no instruction of their `try` follows, as in `return fetch()`.
    clauses: for each handler that is an `except`, the dotted names in each of its clauses.
    """

    cleanup_lines: frozenset[int | None]
    offsets: frozenset[int]
    handlers: dict[int, int]
    block_ends: frozenset[int]
    last_calls: frozenset[int | None]
    clauses: dict[int, list[list[str]]]


def is_at_safe_point(frame: FrameType) -> bool:
    """Whether `Cancelled` may be raised at the next instruction of a frame.

    After a call that has returned late, an `except Cancelled` has to learn of the stop. The end of any other `try` is
    no safe point, because an `except Exception` would swallow the stop there.
    """
    points = safe_points_of(frame.f_code)
    return frame.f_lasti in points.offsets or (frame.f_lasti in points.block_ends and _expects_stop(frame))


def is_in_last_call(frame: FrameType) -> bool:
    """Whether a frame would leave a `try` with an `except Cancelled` before its next safe point."""
    return frame.f_lineno in safe_points_of(frame.f_code).last_calls and _expects_stop(frame)


def _expects_stop(frame: FrameType) -> bool:
    """Whether the first `except` clause of the frame that would catch `Cancelled` here names that very class."""
    points, offset, seen = safe_points_of(frame.f_code), frame.f_lasti, set()
    while offset in points.handlers and offset not in seen:
        seen.add(offset)
        offset = points.handlers[offset]
        for names in points.clauses.get(offset, ()):
            classes = [each for name in names for each in _classes_named(name, frame)]
            if not names or any(each in Cancelled.__mro__ for each in classes):
                return Cancelled in classes
    return False


def _classes_named(dotted_name: str, frame: FrameType) -> list[type]:
    """The classes that a name in an `except` clause stands for. No code of the program's objects runs."""
    first, *attributes = dotted_name.split(".")
    value: Any = ChainMap(frame.f_locals, frame.f_globals, frame.f_builtins).get(first)
    for name in attributes:
        value = getattr(value, name, None) if type(value) is ModuleType else getattr_static(value, name, None)
    candidates = value if type(value) is tuple else [value]
    return [each for each in candidates if issubclass(type(each), type)]


@lru_cache(1_000)
def safe_points_of(code: CodeType) -> SafePoints:
    """Find the places of a function."""
    bytecode = _Bytecode(code)
    lines = bytecode.lines
    cleanup_lines = frozenset(lines[offset] for offset in bytecode.instructions if bytecode.is_in_handler(offset))
    outside = [offset for offset in bytecode.instructions if lines[offset] not in cleanup_lines]
    preparations = set(bytecode.preparations())
    offsets = frozenset(filter(bytecode.is_safe, outside)).difference(preparations)
    ends = {offset: bytecode.instructions[offset].opname for offset in filter(bytecode.ends_block, outside)}
    block_ends = frozenset(offset for offset, name in ends.items() if name.startswith(_END_A_STATEMENT))
    last_calls = frozenset(lines[offset] for offset, name in ends.items() if name.startswith("CALL"))
    clauses = {handler: list(bytecode.clauses_of(handler)) for handler in set(bytecode.handlers.values())}
    return SafePoints(cleanup_lines, offsets, bytecode.handlers, block_ends - preparations, last_calls, clauses)


class _Bytecode:
    """The instructions of a function, their lines, and the handlers of their exceptions, each by offset."""

    def __init__(self, code: CodeType) -> None:
        self._code, bytecode = code, dis.Bytecode(code)
        self.instructions = {each.offset: each for each in bytecode}
        self.lines = {offset: line for start, end, line in code.co_lines() for offset in range(start, end, 2)}
        self._previous = {offset: previous for previous, offset in pairwise(self.instructions)}
        self._next = dict(pairwise(self.instructions))
        entries = bytecode.exception_entries  # type: ignore[attr-defined] # missing in the stubs
        self.handlers = {offset: each.target for each in entries for offset in range(each.start, each.end, 2)}

    def is_in_handler(self, offset: int) -> bool:
        """Follow an exception from this instruction outwards: does it leave a handler that it has not entered?"""
        depth, seen = 0, set()
        while offset in self.handlers and offset not in seen and depth >= 0:
            seen.add(offset)
            offset = self.handlers[offset]
            if self._name_at(offset) == "PUSH_EXC_INFO":
                depth += 1
            elif (self._name_at(offset), self._name_at(offset + 2)) == ("COPY", "POP_EXCEPT"):
                depth -= 1
        return depth < 0

    def preparations(self) -> Iterator[int]:
        """The instructions that lead straight into a `try` with a `finally`, within `PREPARING_LINES`."""
        targets = set(dis.findlabels(self._code.co_code))  # type: ignore[arg-type] # wrong in the stubs
        for start in self._starts_of_try_finally():
            offset, lines = start, set()
            while offset in self._previous and offset not in targets:
                offset = self._previous[offset]
                lines.add(self.lines[offset])
                if len(lines) > PREPARING_LINES:
                    break
                yield offset

    def _starts_of_try_finally(self) -> set[int]:
        usual_lines = {self.lines[offset] for offset in self.instructions if self._begins_usual_code(offset)}
        starts: dict[int, int] = {}
        for start in self.instructions:
            offset = start
            while offset in self.handlers and self.handlers[offset] not in starts:
                offset = self.handlers[offset]
                starts[offset] = start
        blocks = [handler for handler in starts if self._name_at(handler + 2).startswith(_BEGIN_A_STATEMENT)]
        return {starts[handler] for handler in blocks if self.lines[handler + 2] in usual_lines}

    def _begins_usual_code(self, offset: int) -> bool:
        return self._name_at(offset).startswith(_BEGIN_A_STATEMENT) and not self.is_in_handler(offset)

    def is_safe(self, offset: int) -> bool:
        """Whether the surrounding `try` and `with` blocks would get an exception that is raised at this instruction."""
        instruction = self.instructions[offset]
        if instruction.opname == "JUMP_BACKWARD":
            return self.handlers.get(offset) == self.handlers.get(instruction.argval)
        if instruction.opname in {"POP_TOP", "STORE_FAST"}:
            return self._ends_body_of_with(offset)
        if instruction.opname != "FOR_ITER" and self._only_passes_value_on(offset):
            return False
        previous = self._previous.get(offset, offset)
        is_first = self.lines[offset] != self.lines[previous] or self._name_at(previous) == "RESUME"
        return (is_first or instruction.is_jump_target) and instruction.opname.startswith(_BEGIN_A_STATEMENT)

    def ends_block(self, offset: int) -> bool:
        """Whether the instruction is within a `try` or `with`, and the next one may be outside of that block."""
        instruction, handler = self.instructions[offset], self.handlers.get(offset)
        following = [self._next.get(offset, offset)]
        if instruction.opname.startswith("POP_JUMP_"):
            following.append(instruction.argval)
        return handler is not None and any(self.handlers.get(each) != handler for each in following)

    def clauses_of(self, handler: int) -> Iterator[list[str]]:
        """The dotted names in each `except` clause of a handler. A bare `except` has no names."""
        if self._name_at(handler) != "PUSH_EXC_INFO":
            return
        offset: int = self._next[handler]
        names: list[str] = []
        while True:
            name, argument = self._name_at(offset), self.instructions[offset].argval
            if name == "LOAD_ATTR" and names:
                names[-1] += f".{argument}"
            elif name.startswith(("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FAST", "LOAD_DEREF")):
                names += [argument] if isinstance(argument, str) else argument
            elif name == "CHECK_EXC_MATCH":
                yield names
                while not self._name_at(offset).startswith("POP_JUMP_"):
                    offset = self._next[offset]
                offset, names = self.instructions[offset].argval, []  # the next clause
                continue
            elif name not in {"BUILD_TUPLE", "EXTENDED_ARG"}:
                if name == "POP_TOP" and not names:
                    yield []
                return
            offset = self._next[offset]

    def _ends_body_of_with(self, offset: int) -> bool:
        """A transaction has to roll back if the stop came during its last statement, because the job runs again."""
        handler = self.handlers.get(offset)
        is_in_with = handler is not None and self._name_at(handler + 2) == "WITH_EXCEPT_START"
        return is_in_with and self.handlers.get(offset + 2) != handler

    def _only_passes_value_on(self, offset: int) -> bool:
        """A line such as `is_locked = True` or `return lock` may tell a clean-up what the line before has taken."""
        following = self._name_at(offset + 2)
        return following == "STORE_FAST" or (following == "RETURN_VALUE" and offset not in self.handlers)

    def _name_at(self, offset: int) -> str:
        return self.instructions[offset].opname if offset in self.instructions else ""
