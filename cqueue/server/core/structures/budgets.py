"""`Budget`: the balance of a limit on cost, and the pause of a limit after one of its jobs was throttled.

A job may start while the balance is not in debt. It then pays its whole cost, so the gate need not know that cost, and
an expensive job cannot starve. Queues, limit keys and shared limits each have a budget, or None if they have neither a
rate of cost nor a pause.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.types import constants

PARTS: Final = 1_000_000
"""Balances count in parts, this many for one unit. At n units in 1,000 s, each ms of log time adds n parts."""


class Budget(Struct, array_like=True, frozen=True, gc=False):
    """A balance in log time, with integer arithmetic, as it was at `at_ms`.

    rate_milli: the cost that is allowed in 1,000 s; 0: any.
    burst: the highest balance that time saves up; 0: the rate of one second, at least 1.
    spent: by how many parts the balance is below the burst. A refund can make this negative; such a surplus shrinks
    at the rate, so that it is not saved up.
    paused_ms: when the pause ends; 0: there is none.
    """

    rate_milli: int
    burst: int
    spent: int
    at_ms: int
    paused_ms: int = 0

    @property
    def _burst_parts(self) -> int:
        return (self.burst or max(1, self.rate_milli // 1_000)) * PARTS

    @property
    def repaid_ms(self) -> int:
        """When the debt is repaid, if no report changes the balance before; 0 if there was no debt at `at_ms`."""
        debt = self.spent - self._burst_parts
        return self.at_ms + -(-debt // self.rate_milli) if debt > 0 else 0

    @property
    def opens_ms(self) -> int:
        """When jobs may start again; 0 if they could at `at_ms`."""
        return max(self.repaid_ms, self.paused_ms)

    @property
    def full_ms(self) -> int:
        """When the balance is at the burst again; 0 if it was at `at_ms`."""
        return self.at_ms + -(-abs(self.spent) // self.rate_milli) if self.spent else 0

    def at(self, now_ms: int) -> Budget:
        """The budget at a later time."""
        left = max(abs(self.spent) - (now_ms - self.at_ms) * self.rate_milli, 0)
        spent = left if self.spent > 0 else -left
        return Budget(self.rate_milli, self.burst, spent, now_ms, self.paused_ms * (self.paused_ms > now_ms))

    def pay(self, cost: int, paid: int, now_ms: int, *, is_whole: bool = False) -> Budget:
        """The budget after a job's payment has changed from `paid` to `cost`. Each counts up to the highest debt.

        is_whole: a refund may raise the balance above the burst.
        """
        now, debt_max = self.at(now_ms), self.rate_milli * constants.DEBT_MS_MAX
        spent = now.spent + min(cost * PARTS, debt_max) - min(paid * PARTS, debt_max)
        spent = spent if is_whole else max(spent, min(now.spent, 0))
        return replace(now, spent=min(max(spent, -debt_max), self._burst_parts + debt_max))

    def jobs_between(self, now_ms: int, end_ms: int, cost: int) -> int:
        """How many jobs with this cost, which is not 0, may start until `end_ms`, if each goes as soon as it may."""
        parts = self._burst_parts - self.at(now_ms).spent + (end_ms - now_ms) * self.rate_milli
        return parts // (cost * PARTS) + 1

    def reasons(self, prefix: str, now_ms: int) -> list[tuple[str, int]]:
        """The reasons why the budget holds jobs back, each with its end. prefix: begins the names of the reasons."""
        ends = {"cost_limit": self.repaid_ms, "throttled": self.paused_ms}
        return [(prefix + reason, end_ms) for reason, end_ms in ends.items() if end_ms > now_ms]


def budget_for(rate_milli: int, burst: int, before: Budget | None, now_ms: int) -> Budget | None:
    """The budget for these settings. What was spent of the budget `before` stays spent, and its pause goes on."""
    if before is None:
        return Budget(rate_milli, burst, 0, now_ms) if rate_milli else None
    now = before.at(now_ms)
    budget = Budget(rate_milli, burst, now.spent if rate_milli else 0, now_ms, now.paused_ms).pay(0, 0, now_ms)
    return budget if rate_milli or budget.paused_ms else None


def paused(budget: Budget | None, pause_ms: int, now_ms: int) -> Budget:
    """The budget with a pause from now on. A pause that ends later goes on."""
    now = Budget(0, 0, 0, now_ms) if budget is None else budget.at(now_ms)
    return replace(now, paused_ms=max(now.paused_ms, now_ms + min(pause_ms, constants.PAUSE_MS_MAX)))


def resumed(budget: Budget | None) -> Budget | None:
    """The budget without its pause."""
    return replace(budget, paused_ms=0) if budget is not None and budget.rate_milli else None
