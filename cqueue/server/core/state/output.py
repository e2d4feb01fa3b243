"""`Output`: the chunks that the consumers of one job have written, and what a reader has not seen of them.

The chunks are kept as lines of JSON in one buffer, so that a token of a language model takes about as many bytes as it
has letters. The buffer changes only at its end: lines are appended, or all lines from some offset on are dropped. To
remove or insert lines in the middle, the later lines are dropped and appended again. So a reader needs nothing but a
list, and its `Position` is two numbers. `cqueue.server.core.lifecycle.job_output` says when output changes.
"""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import pairwise
from typing import Final

from msgspec import Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import Written
from cqueue.server.core.types.queries import Position

OUTPUT_BYTES: Final = 1_000
"""The bytes of memory counted for a job with output, besides its lines."""
RUN_BYTES: Final = 150
"""The bytes counted whenever output goes on in another step than before, plus the length of the step's name."""
DROPS_MAX: Final = 8
"""How many drops are remembered. A reader that has missed more drops more lines than necessary, and gets them again."""


class Output(Struct, array_like=True):
    """The output of the job `id`.

    drops: (number, offset) of the times that lines were dropped; both rise. The numbers follow log time, so that they
        also rise when a cluster starts from a backup.
    runs: (offset, step) wherever the lines begin to belong to another step; "" stands for the job outside of steps.
    written: the offset at which the current lease writes. The lines behind that offset are from earlier leases.
    number: the number of the last report of the current lease.
    receives: `Job.receives` of the last lease, which rises only after a failure.
    is_cut: chunks are missing. is_full: the current lease may write no more chunks.
    due_ms: when the lines are deleted; 0 while the job has not ended. is_gone: whether that has happened.
    """

    id: int
    drops: list[tuple[int, int]]
    receives: int
    lines: bytearray = bytearray()
    runs: list[tuple[int, str]] = []
    written: int = 0
    number: int = 0
    is_cut: bool = False
    is_full: bool = False
    due_ms: int = 0
    is_gone: bool = False

    def write(self, parts: Iterable[Written], bytes_max: int, now_ms: int) -> None:
        """Add what the current lease has written. If the lines would exceed `bytes_max`, the last ones are cut off.

        A handler that is called again repeats its output outside of steps, and passes its stored steps. The old lines
        of these steps stay. The other old lines stay for as long as the handler repeats them. New lines come before
        the old lines that the handler has not reached yet.
        """
        old, new = deque(self._between(self.written, len(self.lines))), []
        left = Counter([part.step for part in old])
        for part in parts:
            if part.step:
                while left[part.step]:
                    passed = old.popleft()
                    left[passed.step] -= 1
                    new += [passed] if passed.step else []
            elif old and not old[0].step and old[0].lines.startswith(part.lines):
                rest = old.popleft().lines[len(part.lines) :]
                old.extendleft([Written("", rest)] if rest else [])
            elif part.lines and left.pop("", 0):
                old = deque([each for each in old if each.step])
            new.append(part)
        self._replace(self.written, new, old, bytes_max, now_ms)

    def keep(self, keeps_step: Callable[[str], bool], now_ms: int, start: int = 0) -> None:
        """From the offset `start` on, keep only the lines of the steps for which `keeps_step` is true."""
        new, old = self._between(start, self.written), self._between(self.written, len(self.lines))
        kept_new = [part for part in new if keeps_step(part.step)]
        kept_old = [part for part in old if keeps_step(part.step)]
        if len(kept_new + kept_old) < len(new + old):
            self._replace(start, kept_new, kept_old, len(self.lines), now_ms)

    def _between(self, start: int, end: int) -> list[Written]:
        first = max(bisect_left(self.runs, (start + 1, "")) - 1, 0)
        runs = pairwise([*self.runs[first:], (len(self.lines), "")])
        spans = [(step, max(begins, start), min(ends, end)) for (begins, step), (ends, _) in runs]
        return [Written(step, bytes(self.lines[begins:ends])) for step, begins, ends in spans if begins < ends]

    def _replace(self, start: int, new: list[Written], old: Iterable[Written], bytes_max: int, now_ms: int) -> None:
        """Replace the lines from `start` on by `new`, which the current lease has passed, followed by `old`."""
        runs, lines = self.runs, bytearray()
        del runs[bisect_left(runs, (start, "")) :]
        for part in (*new, *old):
            if part.lines and (not runs or runs[-1][1] != part.step):
                runs.append((start + len(lines), part.step))
            lines += part.lines
        if len(runs) > constants.OUTPUT_RUNS_MAX:
            bytes_max = min(bytes_max, runs[constants.OUTPUT_RUNS_MAX][0])
        if start + len(lines) > bytes_max:
            del lines[lines.rfind(b"\n", 0, bytes_max - start) + 1 :]
            del runs[bisect_left(runs, (start + len(lines), "")) :]
            self.is_cut = self.is_full = True
        same = start + _equal_lines(self.lines[start:], lines)
        if same < len(self.lines):
            self._note_drop(same, now_ms)
        self.lines[start:] = lines
        self.written = min(start + sum([len(part.lines) for part in new]), len(self.lines))

    def _note_drop(self, offset: int, now_ms: int) -> None:
        drops = [drop for drop in self.drops if drop[1] < offset] + [(max(self.drops[-1][0] + 1, now_ms), offset)]
        self.drops = drops if len(drops) <= DROPS_MAX else [(drops[1][0], drops[0][1]), *drops[2:]]

    def valid_bytes(self, position: Position) -> int:
        """How many bytes of the lines that a reader has got up to `position` are still a part of the output."""
        offset = min([position.offset, *(offset for number, offset in self.drops if number > position.drop)])
        return self.lines.rfind(b"\n", 0, offset) + 1

    @property
    def memory_bytes(self) -> int:
        """The memory that is counted for the output."""
        return OUTPUT_BYTES + len(self.lines) + sum([RUN_BYTES + len(step) for _, step in self.runs])


def _equal_lines(one: bytearray, other: bytearray) -> int:
    """The length of the whole lines with which both buffers begin."""
    lengths = range(1, min(len(one), len(other)) + 1)
    equal_bytes = bisect_left(lengths, x=True, key=lambda length: one[:length] != other[:length])
    return one.rfind(b"\n", 0, equal_bytes) + 1
