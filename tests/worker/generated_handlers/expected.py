"""Runs the source of a program as plain Python: once, with nothing stored, and on a clock that skips all pauses."""

from __future__ import annotations

import asyncio
import selectors
from collections import Counter, defaultdict
from contextlib import suppress
from inspect import isawaitable

from cqueue import ChildFailed
from tests.worker.generated_handlers.programs import WAIT_S, Declined, Program, answer_to, result_of
from tests.worker.generated_handlers.source import compiled


class _Clock(selectors.SelectSelector):
    now_s = 0.0

    def select(self, timeout=None):
        self.now_s += timeout
        return []


class Expected:
    """What a program does with the answers of a seed. This object is both the context and the world of the program.

    trace: its result, or None if it raises.
    kinds, hours: for each step that it runs, the kind and the hour. children: their names.
    """

    code = None
    has_never_waited = True

    def __init__(self, seed: int, program: Program) -> None:
        self._seed, self._clock = seed, _Clock()
        self._waited = Counter()
        self._messages = defaultdict(list)
        self.kinds, self.hours, self.children = {}, {}, []
        self.trace = None
        ends = [Declined] if "saga" in str(program) or "spent" in str(program) else []
        loop = asyncio.SelectorEventLoop(self._clock)
        loop.time = lambda: self._clock.now_s
        with asyncio.Runner(loop_factory=lambda: loop) as runner, suppress(*ends):
            self.trace = runner.run(compiled(program, is_async=True)(self, self))

    # -- the context

    def retrying(self, *_arguments, **_options):
        return self

    def optional(self, *_names):
        pass

    async def step_async(self, _name, function, *arguments, **options):
        result = function(*arguments, **options)
        return await result if isawaitable(result) else result

    async def sleep_async(self, _name, seconds):
        await asyncio.sleep(seconds)

    async def wait_for_async(self, name, seconds):
        if self._messages[name]:
            return self._messages[name].pop(0)
        answer = await self.wait_for_any_async([name], seconds)
        return answer and answer[1]

    async def wait_for_any_async(self, names, seconds):
        self._waited[names[0]] += 1
        return answer_to(self._seed, names, self._waited[names[0]]) or await asyncio.sleep(seconds)

    async def gather_async(self, _name, jobs, **_options):
        payloads = [job["payload"] for job in jobs]
        self.children += [name for name, _ in payloads]
        return [ChildFailed(0, 0, None) if fails else name for name, fails in payloads]

    # -- the world

    async def work_async(self, name, kind, _caught):
        await asyncio.sleep(WAIT_S if kind == "retried" else 0)
        self.kinds[name], self.hours[name] = kind, self._clock.now_s // WAIT_S
        return result_of(name, kind)

    async def answer_async(self, name, *, fails=False):
        if fails:
            raise Declined(step=name)

    async def send_async(self, name, values):
        self._messages[name] += values

    def has_changed(self, _run):
        return False

    def compare(self, _decision, _stored):
        pass
