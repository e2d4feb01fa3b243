"""The model's balances of cost and pauses, of which each queue, limit key and shared limit has one."""

from __future__ import annotations

from fractions import Fraction
from math import ceil
from typing import NamedTuple

from cqueue.server.core.types import constants


class Balance(NamedTuple):
    """What a limit had spent below its burst at `at_ms`, and the end of its pause, or 0."""

    at_ms: int = 0
    spent: Fraction = Fraction(0)
    paused_ms: int = 0


class Rate(NamedTuple):
    """The settings of a limit on cost."""

    milli: int
    burst: int

    @property
    def size(self) -> int:
        """The highest balance."""
        return self.burst or max(1, self.milli // 1_000)


def pay(balance: Balance, rate: Rate, now_ms: int, cost: int = 0, paid: int = 0, *, is_whole: bool = False) -> Balance:
    """Bring a balance up to now, and replace a payment of `paid` by one of `cost`. A whole refund exceeds the burst."""
    hour = Fraction(rate.milli * constants.DEBT_MS_MAX, 1_000_000)
    passed = Fraction((now_ms - balance.at_ms) * rate.milli, 1_000_000)
    spent = balance.spent - min(max(balance.spent, -passed), passed)
    least = -hour if is_whole else max(min(spent, Fraction(0)), -hour)
    spent = min(max(spent + min(Fraction(cost), hour) - min(Fraction(paid), hour), least), rate.size + hour)
    return Balance(now_ms, spent if rate.milli else Fraction(0), balance.paused_ms if balance.paused_ms > now_ms else 0)


def pause(balance: Balance, pause_ms: int) -> Balance:
    """Pause a limit from the time of its balance on."""
    return balance._replace(paused_ms=max(balance.paused_ms, balance.at_ms + min(pause_ms, constants.PAUSE_MS_MAX)))


def down_to_ms(balance: Balance, rate: Rate, spent: int) -> int:
    """When no more than `spent` is spent; 0 if that was so at the time of the balance."""
    return balance.at_ms + ceil((balance.spent - spent) * 1_000_000 / rate.milli) if balance.spent > spent else 0


def opens_ms(balance: Balance, rate: Rate) -> int:
    """When the limit is neither in debt nor paused; 0 if that was so at the time of the balance."""
    return max(down_to_ms(balance, rate, rate.size), balance.paused_ms)


def reasons(balance: Balance, rate: Rate, prefix: str, now_ms: int) -> list[tuple[str, int]]:
    """Why the limit holds jobs back at `now_ms`, and until when."""
    ends = [("cost_limit", down_to_ms(balance, rate, rate.size)), ("throttled", balance.paused_ms)]
    return [(prefix + reason, end_ms) for reason, end_ms in ends if end_ms > now_ms]
