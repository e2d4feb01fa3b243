"""Writes a generated program as the Python source that its author would have typed, with threads or with asyncio.

The source defines `main(context, world)`. Each statement appends what it has seen to the trace of its block.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from textwrap import dedent, indent
from typing import Any, Final

from pydantic import ValidationError

from cqueue import ChildFailed, ChildrenFailed, Retry
from tests.worker.generated_handlers.programs import TOGETHER, WAIT_S, Declined, HttpError, Program

_IMPORTED: Final = (asyncio, time, ThreadPoolExecutor, ValidationError, ChildFailed, ChildrenFailed, Retry)
_CAUGHT: Final = {"timeout": "TimeoutError", "invalid": "ValidationError", "group": "ExceptionGroup"}

_IN_TASKS: Final = {
    "gather": "traces = await asyncio.gather(*[branch() for branch in branches])",
    "group": """
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(branch()) for branch in branches]
        traces = [task.result() for task in tasks]""",
    "limited": """
        async def limited(branch, semaphore=asyncio.Semaphore(2)):
            async with semaphore:
                return await branch()
        traces = await asyncio.gather(*map(limited, branches))""",
    "settled": """
        outcomes = await asyncio.gather(*[branch() for branch in branches], return_exceptions=True)
        if errors := [each for each in outcomes if isinstance(each, Exception)]:
            raise errors[0]
        traces = [list(each) for each in outcomes]""",
    "completed": """
        tasks = [asyncio.create_task(branch()) for branch in branches]
        decision = [(await each)[-1] for each in asyncio.as_completed(tasks)]
        traces = [task.result() for task in tasks]""",
}
_IN_THREADS: Final = """
    with ThreadPoolExecutor({threads}) as pool:
        futures = [pool.submit(branch) for branch in branches]
        traces = [future.result() for future in futures]"""
_QUEUED_TASKS: Final = """
    async def limited(branch, semaphore=asyncio.Semaphore({slots})):
        async with semaphore:
            return await branch()
    branches = [lambda branch=branch: limited(branch) for branch in branches]"""

_FIRST: Final = """
    tasks = [asyncio.ensure_future(each) for each in ({0}, {1})]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    decision = [task.done() for task in tasks]
    for task in tasks:
        task.cancel()"""
_SIGNAL: Final = f"context.wait_for_async(name + ' stop', {WAIT_S})"
_LISTENER: Final = f"""
    stop = asyncio.create_task({_SIGNAL})
    for decision in range(3):
        if stop.done():
            break
        await context.step_async(name + ' ' + str(decision), world.answer_async, name + ' stop')
    stop.cancel()"""
_RACES: Final = {
    "signal": _FIRST.format(_SIGNAL, "context.step_async(name, world.answer_async, name + ' stop')"),
    "failing": """
    async def failing():
        try:
            await context.step_async(name, world.answer_async, name + ' stop', fails=True)
        except Declined:
            pass"""
    + _FIRST.format(_SIGNAL, "failing()"),
    "timer": _FIRST.format(
        f"context.sleep_async(name + ' stop', {WAIT_S})", "context.step_async(name, asyncio.sleep, 0.02)"
    ),
    "listener": _LISTENER,
    "reader": """
    decision = []
    async def one(part, read_s, step_s):
        await asyncio.sleep(read_s)
        await context.step_async(name + part, asyncio.sleep, step_s)
        decision.append(part)
    await asyncio.gather(one(' a', 0.05, 0), one(' b', 0, 0.2))""",
}


def source_of(program: Program, *, is_async: bool) -> str:
    """The source of a program."""
    text = _Writer(is_async=is_async).function("main(context, world, rounds='', caught=())", program)
    return text if is_async else text.replace("async ", "").replace("await ", "").replace("_async", "")


def compiled(program: Program, *, is_async: bool) -> Callable[[Any, Any], Any]:
    """The function `main` of a program."""
    return _main_in(source_of(program, is_async=is_async))


@lru_cache(2 * TOGETHER)
def _main_in(source: str) -> Callable[[Any, Any], Any]:
    names: dict[str, Any] = {each.__name__: each for each in (*_IMPORTED, Declined, HttpError)}
    exec(source, names)  # noqa: S102 - the test's own code
    return names["main"]


def _step(name: str, kind: str, of: str = "context") -> str:
    return f"await {of}.step_async({name}, world.work_async, {name}, {kind}, caught)"


class _Writer:
    """Has a method for each kind of statement, which returns the statement's pieces of source."""

    def __init__(self, *, is_async: bool) -> None:
        self._is_async = is_async

    def function(self, signature: str, block: Program) -> str:
        pieces = [piece for verb, *rest in block for piece in getattr(self, f"_{verb}")(*rest)]
        body = "\n".join(dedent(piece).strip("\n") for piece in ["trace = []", *pieces, "return trace"])
        return f"async def {signature}:\n{indent(body, '    ')}"

    def _step(self, name, kind):
        steps = {
            "retried": f"context.retrying(2, backoff=dict(seconds={WAIT_S}, jitter=0))",
            "spent": "context.retrying(2, backoff=dict(seconds=0))",
        }
        yield f"trace.append({_step(f'{name!r} + rounds', repr(kind), steps.get(kind, 'context'))})"

    def _removed(self, name):
        yield f"context.optional({name!r} + rounds)"
        yield f"if world.has_never_waited:\n    {_step(f'{name!r} + rounds', repr('removed'))}"
        yield "trace.append(None)"

    def _try(self, body, handler, catches):
        yield self.function("body()", body)
        yield self.function("handler(caught)", handler)
        yield f"""
            try:
                trace.append(await body())
            except {"Declined" if catches == "declined" else "Exception"} as error:
                failed = getattr(error, 'step', 'another')
                trace.append(['caught', failed, await handler((*caught, failed))])"""

    def _finally(self, name, body):
        yield self.function("body()", body)
        yield f"try:\n    trace.append(await body())\nfinally:\n    {_step(f'{name!r} + rounds', repr('plain'))}"

    def _except(self, name, kind):
        yield f"""
            try:
                {_step(f"{name!r} + rounds", repr(kind))}
            except {_CAUGHT[kind]}:
                trace.append({kind!r})
            except Exception:
                trace.append('another')"""

    def _saga(self, name, kind):
        yield f"""
            try:
                trace.append({_step(f"{name!r} + rounds", "'down'")})
            except Exception:
                {_step(f"{name!r} + rounds + ' undo'", repr(kind))}
                raise"""

    def _again(self, name, statuses):
        yield f"""
            trace.append([])
            for kind in {[*statuses, "again"]}:
                try:
                    {_step(f"{name!r} + rounds", "kind")}
                except HttpError as error:
                    trace[-1].append(error.status)"""

    def _read(self):
        yield f"trace.append({'await asyncio' if self._is_async else 'time'}.sleep(0.05))"

    def _loop(self, times, body):
        yield self.function("body(rounds)", body)
        yield f"trace.append([await body(f'{{rounds}}/{{at}}') for at in range({times})])"

    def _branches(self, branches):
        for at, branch in enumerate(branches):
            yield self.function(f"branch_{at}()", branch)
        yield f"branches = [{', '.join(f'branch_{at}' for at in range(len(branches)))}]"

    def _queued(self, branches, slots):
        yield from self._branches(branches)
        if self._is_async:
            yield _QUEUED_TASKS.format(slots=slots)
            yield _IN_TASKS["group" if len(branches) % 2 else "gather"]
        else:
            yield _IN_THREADS.format(threads=slots)
        yield "trace.append(traces)"

    def _all(self, branches, how, name):
        yield from self._branches(branches)
        yield _IN_TASKS[how] if self._is_async else _IN_THREADS.format(threads=2 if how == "limited" else 3)
        yield "trace.append(traces)"
        if how == "completed" and self._is_async:  # Which thread continues first is up to the operating system.
            yield self._decided(name)

    def _race(self, name, how):
        if self._is_async:
            yield from (f"name = {name!r} + rounds", _RACES[how], self._decided(name))
        yield "trace.append(None)"

    @staticmethod
    def _decided(name):
        return f"world.compare(decision, await context.step_async('{name} decided' + rounds, lambda: decision))"

    def _sleep(self, name):
        yield f"trace.append(await context.sleep_async({name!r}, {WAIT_S}))"

    def _wait(self, name, answered, over):
        yield self.function("answered()", answered)
        yield self.function("over()", over)
        yield f"answer = await context.wait_for_async({name!r}, {WAIT_S})"
        yield "trace.append([answer, await (answered() if answer else over())])"

    def _first(self, names):
        yield f"answer = await context.wait_for_any_async([name + rounds for name in {names}], {WAIT_S})"
        yield "trace.append(answer and list(answer))"

    def _messages(self, name, values):
        yield f"""
            name = {name!r} + rounds
            await context.step_async(name + ' sent', world.send_async, name, {values})
            trace.append([await context.wait_for_async(name, {WAIT_S}) for _ in range({len(values) + 1})])"""

    def _gather(self, name, fail, returns):
        yield f"""
            name = {name!r} + rounds
            jobs = [dict(type='child', payload=[f'{{name}}:{{at}}', fails]) for at, fails in enumerate({fail})]
            try:
                results = await context.gather_async(name, jobs, return_errors={returns})
            except ChildrenFailed as error:
                results = error.results
            trace.append(['failed' if isinstance(each, ChildFailed) else each for each in results])"""

    def _varied(self, old, new, run):
        yield self.function("old()", old)
        yield self.function("new()", new)
        yield f"await (new() if world.has_changed({run}) else old())"
        yield "trace.append(None)"

    def _optional(self, names):
        yield f"trace.append(context.optional(*{names}))"

    def _guard(self, run):
        yield f"if world.has_changed({run}):\n    return 'too early'"
        yield "trace.append(None)"

    def _undone(self, name, how):
        step = _step(f"{name!r} + rounds", "'down'" if how == "retry" else "'plain'")
        undo = _step(f"{name!r} + rounds + ' undo'", "'plain'")
        read = "pass" if how == "retry" else f"world.read({name!r})"
        yield f"try:\n    {read}\n    {step}"
        yield {
            "except": f"except ConnectionError:\n    {undo}\n    raise",
            "finally": f"finally:\n    {undo}",
            "retry": f"except Declined as error:\n    {undo}\n    raise Retry from error",
        }[how]

    def _changed(self, old, new, is_patched):
        marker = " and await context.patched_async('change')" if is_patched else ""
        for condition, work in ((f"if world.code not in (None, 'old'){marker}", new), ("elif world.code", old)):
            name = f"{work[1]!r} + rounds" if work else ""
            done = f"{self._work(work[0], name, work[2])}\n    world.seen.append({name})" if work else "pass"
            yield f"{condition}:\n    {done}"
        yield "trace.append(None)"

    @staticmethod
    def _work(what, name, kind):
        return {
            "child": f"await context.gather_async({name}, [dict(type='part of {kind}', payload={name})])",
            "wait": f"await context.wait_for_as_async({name}, {kind})",
            "step": f"await context.step_as_async({name}, {kind}, world.work_async, {name}, {kind!r}, ())",
        }[what]
