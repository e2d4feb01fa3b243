"""The naive model finds each old rule for jobs that comes back, in a few steps and in a random run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest

from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import (
    ChangeSchedule,
    Dequeue,
    NewJob,
    Options,
    Outage,
    Purge,
    Redrive,
    Rule,
    ScheduleSettings,
    SetQueue,
    SetSchedule,
)
from tests.simulation.compared import Compared
from tools.simulation import mutations
from tools.simulation.runner import run

MINUTE_MS: Final = 60_000
ONE: Final = Unique("k", "queued")


def delay(queue: Compared) -> None:
    """A job becomes ready later than it was added."""
    queue.enqueue("mail", delay_ms=500)
    queue.pass_time(500)


def age(queue: Compared) -> None:
    """A job that was delayed for long meets a more urgent one."""
    queue.set_queue(ageing_ms=1_000)
    queue.enqueue("mail", priority=900, delay_ms=60 * MINUTE_MS)
    queue.pass_time(60 * MINUTE_MS)
    queue.enqueue("mail", priority=0)
    queue.dequeue()


def debounce_twice(queue: Compared) -> None:
    """Newer requests replace a job that waits after a failure."""
    queue.enqueue("mail", unique=Unique("k"))
    queue.dequeue()
    queue.fail(1, retry_in_ms=MINUTE_MS)
    for _ in range(2):
        queue.enqueue("mail", unique=Unique("k"), debounce_ms=0)


def run_schedule(queue: Compared) -> None:
    """A client has added the job of a schedule already."""
    job = NewJob("mail", b"1", options=Options(unique=Unique("k")))
    queue.enqueue("mail", unique=Unique("k"))
    settings = ScheduleSettings(Rule(every_ms=MINUTE_MS), job)
    queue.perform(SetSchedule("s", settings), ChangeSchedule("s", "run"), SetSchedule("s", settings))


def return_late(queue: Compared) -> None:
    """A job returns from its consumer after the time in which it had to find one."""
    queue.set_queue(expires_in_ms=1_000)
    queue.enqueue("mail")
    queue.dequeue()
    queue.pass_time(2_000)
    queue.release(1)
    queue.pass_time(2_000)


def free_key(queue: Compared) -> None:
    """A deleted job holds its key until the window ends."""
    queue.set_queue(retention_jobs=1)
    queue.enqueue("mail", unique=Unique("k", "window", MINUTE_MS))
    queue.enqueue("mail")
    for job in queue.dequeue(2):
        queue.conclude(job.id)
    queue.perform(Purge([1]))


def search(queue: Compared) -> None:
    """The only job with a tag is behind many others."""
    queue.enqueue(*["mail"] * 5)
    queue.enqueue("mail", tags={"to": "ann"})
    queue.dequeue(tags={"to": "ann"})


def push_out_error(queue: Compared) -> None:
    """A job is changed very often after a failure."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.fail(1, error="broken", retry_in_ms=0)
    for priority in range(50):
        queue.update(1, priority=priority)


def return_letter(queue: Compared) -> None:
    """A job goes back to the queue in which it has failed."""
    queue.set_queue(dead_letter_queue="dead")
    queue.enqueue("mail")
    queue.dequeue()
    queue.fail(1, retryable=False)
    queue.perform(Redrive([1]))


def move(queue: Compared) -> None:
    """A job arrives in another queue."""
    queue.enqueue("mail")
    queue.update(1, queue="a")


def repeat_older(queue: Compared) -> None:
    """A request fails after a newer one."""
    queue.enqueue("mail", unique=ONE)
    queue.dequeue()
    queue.enqueue("mail", unique=ONE)
    queue.fail(1)


def close_circle(queue: Compared) -> None:
    """Two queues would send their dead letters to each other."""
    queue.perform(SetQueue("a", dead_letter_queue="b"), SetQueue("b", dead_letter_queue="a"))


def raise_attempts(queue: Compared) -> None:
    """A queue gets other settings than when its job was added."""
    queue.enqueue("mail")
    queue.set_queue(max_attempts=9, lease_ms=MINUTE_MS)
    queue.perform(Dequeue(1))


def pause(queue: Compared) -> None:
    """A queue is paused for longer than its jobs may wait."""
    queue.set_queue(expires_in_ms=1_000)
    queue.enqueue("mail")
    queue.set_queue(paused=True)
    queue.pass_time(2_000)


def succeed(queue: Compared) -> None:
    """More jobs succeed than a queue keeps, after one has failed."""
    queue.set_queue(retention_jobs=2)
    queue.enqueue(*["mail"] * 4)
    queue.dequeue(4)
    queue.fail(1, retryable=False)
    for job_id in (2, 3, 4):
        queue.conclude(job_id)


def redrive_cancelled(queue: Compared) -> None:
    """An operator has cancelled a job by mistake."""
    queue.enqueue("mail")
    queue.cancel(1)
    queue.redrive(1)


def outlast(queue: Compared) -> None:
    """The cluster is down for longer than a lease."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.now_ms += 2 * MINUTE_MS
    queue.perform(Outage(queue.now_ms, 2 * MINUTE_MS))
    queue.conclude(1)


STORIES: Final[dict[str, Callable[[Compared], None]]] = {
    "age-since-ready": delay,
    "ageing-since-ready": age,
    "backoff-despite-debounce": debounce_twice,
    "duplicates-are-not-owned": run_schedule,
    "errors-stay": push_out_error,
    "expired-before-taken": return_late,
    "forgotten-keys-are-freed": free_key,
    "found-anywhere": search,
    "letters-return": return_letter,
    "moves-are-counted": move,
    "newest-request-counts": repeat_older,
    "no-circles": close_circle,
    "own-values-only": raise_attempts,
    "pauses-stop-expiry": pause,
    "successes-go-first": succeed,
    "time-to-renew": outlast,
    "whatever-stopped-returns": redrive_cancelled,
}


def tell(rule: str) -> None:
    """The story of a rule."""
    queue = Compared()
    STORIES[rule](queue)
    queue.compare()


@pytest.mark.parametrize("rule", mutations.RULES)
def test_the_model_finds_an_old_rule_in_a_few_steps(rule: str) -> None:
    """It agrees with the new one."""
    tell(rule)
    with mutations.without(rule), pytest.raises(AssertionError, match="the queue and the model differ"):
        tell(rule)


FIRST_SEEDS: Final = {
    "ageing-since-ready": 20,
    "duplicates-are-not-owned": 5,
    "forgotten-keys-are-freed": 5,
    "found-anywhere": 14,
    "letters-return": 10,
    "newest-request-counts": 1,
    "no-circles": 5,
    "pauses-stop-expiry": 1,
    # The rule is older than answers. Without it, an answer can evict its own cancelled job, and seed 1 never ends.
    "successes-go-first": 5,
}
"""For rules that few seeds reveal, the search begins at one that did. A stale entry only makes the search longer."""


@pytest.mark.long
@pytest.mark.parametrize("rule", sorted({*mutations.RULES} - {"backoff-despite-debounce"}))
def test_the_model_finds_an_old_rule_in_random_runs(rule: str) -> None:
    """In one of a few seeds, with one node: a rule needs no others. Two debounces during one backoff are too rare."""
    first = FIRST_SEEDS.get(rule, 0)
    assert any(
        run(seed, nodes=1, without=rule, with_children=False).violations for seed in [*range(first, 40), *range(first)]
    )
