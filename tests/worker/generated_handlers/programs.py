"""Generates programs of steps as JSON, each with a few idioms. source.py writes them as Python.

A program is a list of statements. It returns its trace: what each statement has seen, and which branch it took.

    ["step", name, kind]              see `KINDS`
    ["removed", name]                 an optional step that the program has only until its first wait has ended
    ["try", body, handler, catches]   catches: "declined", or "all"
    ["loop", count, body]             steps get the number of the round in their names; waits keep their names
    ["finally", name, body]           a step in `finally`
    ["except", name, kind]            a step that raises an error of a library, and an `except` clause for its class
    ["again", name, statuses]         a loop that calls one step until it no longer raises these statuses of HTTP
    ["saga", name, kind]              a step that is down, and an undoing of this kind, after which the error continues
    ["read"]                          spends time outside of steps
    ["all", branches, how, name]      side by side; see `SIDE_BY_SIDE`
    ["queued", branches, slots]       more branches than slots of a semaphore or pool
    ["race", name, how]               see `RACES`; a step stores the decision, which each replay has to repeat
    ["messages", name, values]        a step sends these messages to its own job, which waits once more than needed
    ["sleep", name]
    ["wait", name, answered, over]    the statements after an answer, and those after a timeout
    ["first", names]                  waits for the first of several names
    ["gather", name, fail, returns]   has a child for each item of `fail`; returns: it gets errors, and catches none
    ["changed", old, new, is_patched] a place that a deployment has changed; see changes.py
    ["varied", old, new, run]         other statements from the `run`-th run that comes here; see detours.py
    ["optional", names]               names the steps that may come or go
    ["guard", run]                    returns from that run on
    ["undone", name, how]             an undoing in `except`, in `finally` or before `Retry`, whose cause then passes
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from copy import deepcopy
from itertools import count
from typing import Any, Final
from zlib import crc32

from pydantic import TypeAdapter

Program = list[list[Any]]

KINDS: Final = {
    "plain": "returns its name",
    "slow": "the same, after some milliseconds",
    "late": "the same, but its first run ends only when a second has begun; only in the program for rule 4",
    "declined": "always raises Declined",
    "flaky": "raises another error the first time, which ends the attempt",
    "retried": "the same, but the step has a retry of its own",
    "shaky": "raises that error in its first four runs; only with `has_tries`",
    "down": "raises Declined until its undoing has begun, and would then succeed; only with `has_tries`",
    "spent": "always raises Declined, and has two tries from `retrying`; only with `has_tries`",
}
SIDE_BY_SIDE: Final = ("gather", "group", "limited", "settled", "completed")
RACES: Final = ("signal", "failing", "timer", "listener", "reader")
NESTING: Final = ("try", "finally", "loop", "wait", *SIDE_BY_SIDE)
BASIC: Final = ("sleep", "first", "children", "try", "loop", "wait", "gather", "group", "flaky", "retried")
"""The idioms of the programs that deployments change."""
IDIOMS: Final = tuple(dict.fromkeys((*BASIC, *NESTING, "removed", "except", "again", "read", "race", "messages")))
WAIT_S: Final = 3_600
DEPTH_MAX: Final = 3
TOGETHER: Final = 500
"""Programs that share a queue and its workers."""
TYPES: Final = [f"{'tasks' if number % 3 else 'threads'} {number}" for number in range(TOGETHER)]
"""A type for each of these programs, so that each finding of `cqueue check` is about one job."""
FLAKY_BRANCHES_MAX: Final = 2
"""Flaky steps side by side. Each may cost an attempt before the next result is stored."""


_NEEDS_RULE: Final[dict[int, Program]] = {
    1: [["try", [["step", "s0", "declined"]], [["step", "s1", "plain"]], "declined"]],
    2: [["loop", 26, [["step", "s0", "flaky"]]]],
    3: [["removed", "s0"], ["sleep", "sleep"], ["step", "s1", "plain"]],
    4: [["all", [[["step", "s0", "late"]], [["step", "s1", "flaky"]]], "gather", "s2"]],
    5: [["loop", 20, [["try", [["step", "s0", "plain"]], [], "all"]]]],
    6: [["loop", 3, [["wait", "wait", [], []]]]],
}


def seeds_for(rule: int) -> range:
    """Seeds with the smallest program that goes wrong without a rule of docs/workflows/steps.md.

    Their answers differ.
    """
    if rule == 2:
        return range(-201, -199)  # The program is long, because it has to outlast 25 attempts.
    if rule == 4:
        return range(-401, -400)  # Only `asyncio.gather` leaves a branch behind, and this seed runs in tasks.
    return range(-100 * rule - 39, -100 * rule + 1)


def generate(seed: int, idioms: Sequence[str] = (), *, has_tries: bool = False, has_limit: bool = False) -> Program:
    """The program of a seed, by default with a few of all idioms. The seeds of `seeds_for` have fixed programs.

    has_tries: whether the program has sagas, and steps that need several tries. Such a program may end with an error.
    has_limit: whether the program also has a statement `queued`, which needs `has_tries`.
    """
    if seed < 0:
        return _NEEDS_RULE[-seed // 100]
    chance = random.Random(seed)  # noqa: S311 - not for cryptography
    idioms = idioms or chance.sample(IDIOMS, chance.randint(3, 6))
    kinds = {"plain", "slow"} | {"flaky", "retried"}.intersection(idioms)
    others = [idiom for idiom in idioms if idiom not in kinds]
    if has_tries:
        generator = _Generator(chance, [*others, "saga"], has_flaky=False, has_tries=True)
        kinds |= {"flaky", "shaky"}
    else:
        generator = _Generator(chance, others, has_flaky="flaky" in kinds)
    block = generator.block(0, "", kinds)
    if has_limit:
        block.insert(chance.randint(0, len(block)), generator.queued())
    if has_tries and chance.random() < 0.4:
        block.insert(chance.randint(0, len(block)), generator.spent())
    return [*block, ["sleep", "sleep"]]  # The sleep makes the worker replay all of it.


class _Generator:
    def __init__(
        self, chance: random.Random, idioms: Sequence[str], *, has_flaky: bool, has_tries: bool = False
    ) -> None:
        self._chance, self._idioms, self._numbers = chance, idioms, count()
        self._has_flaky = has_flaky
        """Whether a step may run again after its error has reached the handler."""
        self._has_tries = has_tries
        self._flaky_branches = 0

    def block(self, depth: int, branch: str, kinds: set[str]) -> Program:
        """Some statements. branch: makes the names of its waits differ from those beside it. kinds: of its steps."""
        return [self._statement(depth, branch, kinds) for _ in range(self._chance.randint(1, 2 if depth else 4))]

    def queued(self) -> list[Any]:
        """A limited fan-out. A branch skips a step that always fails; the other steps recover within their tries."""
        chance = self._chance
        length_max = chance.randint(1, 2)
        branches = [[self._item() for _ in range(chance.randint(1, length_max))] for _ in range(chance.randint(3, 5))]
        return ["queued", branches, chance.randint(1, 3)]

    def spent(self) -> list[Any]:
        """A step that uses up the tries of `retrying`. Its error ends the job, or is caught, also in a branch."""
        name = f"s{next(self._numbers)}"
        step = ["step", name, "spent"]
        caught = ["try", [step], [], "declined"]
        beside = ["all", [[caught], [["step", f"{name} beside", "shaky"]]], "gather", f"{name} all"]
        return self._chance.choice((step, step, caught, beside, ["finally", f"{name} last", [step]]))

    def _item(self) -> list[Any]:
        kind = self._chance.choice(("plain", "slow", "shaky", "shaky", "declined"))
        step = ["step", f"s{next(self._numbers)}", kind]
        return ["try", [step], [], "declined"] if kind == "declined" else step

    def _statement(self, depth: int, branch: str, kinds: set[str]) -> list[Any]:
        chance, name = self._chance, f"s{next(self._numbers)}"
        may_nest = chance.randrange(DEPTH_MAX) >= depth
        idiom = chance.choice(["step"] * 3 + [each for each in self._idioms if may_nest or each not in NESTING])
        if idiom in NESTING:
            return self._nested(idiom, name, depth + 1, branch, kinds)
        if idiom == "saga":
            return self._saga(name, branch, kinds)
        if idiom == "step":
            return ["step", name, self._kind(kinds, is_beside=bool(branch))]
        fail = [chance.random() < 0.3 for _ in range(chance.randint(0, 3))]
        return {
            "children": ["gather", name, fail, chance.random() < 0.5],
            "removed": ["removed", name],
            "sleep": ["sleep", f"sleep{branch}"],
            "first": ["first", [f"a{name}", f"b{name}"]],
            "except": ["except", name, chance.choice(("timeout", "invalid", "group"))],
            "again": ["again", name, chance.choices((401, 500, 503), k=chance.randint(1, 3))],
            "read": ["read"],
            "race": ["race", name, self._race(is_beside=bool(branch))],
            "messages": ["messages", name, chance.choices(("yes", "no"), k=chance.randint(1, 3))],
        }[idiom]

    def _saga(self, name: str, branch: str, kinds: set[str]) -> list[Any]:
        """Outside of branches, the error may end the job. Beside other branches, it would cut them short by chance."""
        saga = ["saga", name, self._chance.choice(("plain", "flaky", "shaky"))]
        may_end_job = not branch and self._chance.random() < 0.4
        return saga if may_end_job or "declined" in kinds else ["try", [saga], [], "declined"]

    def _nested(self, idiom: str, name: str, depth: int, branch: str, kinds: set[str]) -> list[Any]:
        chance = self._chance
        match idiom:
            case "try":
                catches = chance.choice(("declined", "all"))
                would_be_caught = {"flaky"} if catches == "all" and not self._has_tries else set()
                body = self.block(depth, branch, kinds - would_be_caught | {"declined"})
                return ["try", body, self.block(depth, branch, kinds) if chance.random() < 0.6 else [], catches]
            case "finally":
                return ["finally", name, self.block(depth, branch, kinds)]
            case "loop":
                return ["loop", chance.randint(2, 3), self.block(depth, branch, kinds)]
            case "wait":
                return ["wait", f"wait{branch}", *(self.block(depth, branch, kinds) for _ in range(2))]
        # Which of two errors leaves the branches first is chance, so each branch catches its own.
        branches = [self.block(depth, f"{branch}.{at}", kinds - {"declined"}) for at in range(chance.randint(2, 3))]
        if idiom == "completed":  # Only outcomes have an order, so each branch ends with a step.
            branches = [[*each, ["step", f"s{next(self._numbers)}", "plain"]] for each in branches]
            if self._has_flaky:  # The reason is that of `_race`.
                _remove_reads(branches)
        return ["all", branches, idiom, name]

    def _race(self, *, is_beside: bool) -> str:
        """A branch that reads data may lose its order if a new attempt retries another branch."""
        race = self._chance.choice(RACES)
        may_lose_order = race == "reader" and is_beside and self._has_flaky
        return "timer" if may_lose_order else race

    def _kind(self, kinds: set[str], *, is_beside: bool) -> str:
        kind = self._chance.choice(sorted(kinds) + ["declined"] * 2 * ("declined" in kinds))
        self._flaky_branches += kind == "flaky" and is_beside and not self._has_tries
        return "slow" if kind == "flaky" and is_beside and self._flaky_branches > FLAKY_BRANCHES_MAX else kind


def _remove_reads(branches: list[Program]) -> None:
    for branch in branches:
        for block in blocks_of(branch):
            block[:] = [statement for statement in block if statement != ["read"]]


def answer_to(seed: int, names: list[str], number: int) -> tuple[str, str] | None:
    """The name and the value with which the `number`-th wait for these names is answered; None: it is not."""
    draw = crc32(f"{seed} {names[0]} {number}".encode()) >> 8
    if not names[0].startswith(("wait", "a")) or draw % 3 == 0:
        return None
    return names[draw % len(names)], f"answer {number}"


def inner_blocks(statement: list[Any]) -> list[Program]:
    """The blocks directly within a statement."""
    if statement[0] in {"all", "queued"}:
        return statement[1]
    return statement[1:3] if statement[0] == "try" else statement[2:] * (statement[0] in {"finally", "loop", "wait"})


def blocks_of(block: Program) -> Iterator[Program]:
    """Yield a block, and all blocks within it."""
    yield block
    for statement in block:
        for inner in inner_blocks(statement):
            yield from blocks_of(inner)


def smaller(program: Program) -> Iterator[Program]:
    """Yield the programs in which one statement is left out, or is replaced by one of its blocks."""
    for block in blocks_of(program):
        whole = block.copy()
        for at, statement in enumerate(whole):
            for replacement in ([], *inner_blocks(statement)):
                block[at : at + 1] = replacement
                variant = deepcopy(program)
                block[:] = whole
                yield variant


class Declined(Exception):
    """step: the name of the step."""

    SAVED = ("step",)

    def __init__(self, *, step: str) -> None:
        super().__init__("no funds")
        self.step = step


class HttpError(Exception):
    """All statuses have the same class and text."""

    def __init__(self, status: int) -> None:
        super().__init__("refused")
        self.status = status


def result_of(name: str, kind: str | int) -> Any:
    """What the function of a step returns or raises in the end."""
    match kind:
        case "declined" | "down" | "spent":
            raise Declined(step=name)
        case "timeout":
            raise TimeoutError
        case "invalid":
            TypeAdapter(list[int]).validate_python(["x"] * 100)
        case "group":
            raise ExceptionGroup("uploads", [OSError("x" * 100) for _ in range(200)])
        case int(status):
            raise HttpError(status)
    return len(name) if kind == "int" else name
