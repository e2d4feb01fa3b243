"""Quotas limit the memory of the queues that match a pattern, and refusals delete nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import pytest

from cqueue.server.core.memory.job_memory import BASE_BYTES, RESERVED_FOR_NEW_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, V0_7, level_of
from cqueue.server.core.types.jobs import DependsOn, Options, Unique
from cqueue.server.core.types.operations import DropQuota, Enqueue, NewJob, SetBounds, SetQuota
from cqueue.server.core.types.queries import GetStats, ListJobs, ListQuotas
from cqueue.server.core.types.results import Accepted, Quotas, QuotaState
from tests.compatibility import replicated_texts
from tests.simulation.compared import Compared
from tools.simulation import invariants

QUOTA: Final = 12_000
at_level_7: Final = pytest.mark.parametrize("team", [V0_7], indirect=True)


@pytest.fixture
def team(request: pytest.FixtureRequest) -> Iterator[Compared]:
    """A cluster with a quota for `a*`, whose answers are compared with those of the model."""
    queue = Compared()
    queue.level = getattr(request, "param", queue.level)
    queue.perform(SetQuota("a*", QUOTA))
    yield queue
    queue.compare()
    assert invariants.check(queue.machine) == []


def new(size: int, queue: str = "a") -> NewJob:
    """A job with a payload of so many bytes."""
    return NewJob("mail", b"1" * size, queue)


def fill(queue: Compared, left: int = 0) -> int:
    """The id of a new job that leaves only so many bytes of the quota."""
    size = QUOTA - quotas(queue)[0].bytes - BASE_BYTES - RESERVED_FOR_NEW_BYTES - left
    [job_id] = queue.enqueue("mail", payload=b"1" * size, queue="a")
    return job_id


def held(queue: Compared, size: int = 1, name: str = "a") -> tuple[int, int]:
    """The id and lease token of a new job, which is leased."""
    queue.enqueue("held", payload=b"1" * size, queue=name)
    [job] = queue.dequeue(queues=(name,), types=("held",), lease_ms=600_000)
    return job.id, job.lease_token


def concluded(queue: Compared, size: int, name: str = "a") -> int:
    """The id of a new job that is concluded."""
    job_id, token = held(queue, size, name)
    queue.conclude(job_id, token)
    return job_id


def dead(queue: Compared, size: int, name: str = "a") -> int:
    """The id of a new job that is DEAD."""
    job_id, token = held(queue, size, name)
    queue.fail(job_id, token, retryable=False)
    return job_id


def quotas(queue: Compared, reach: ops.Reach | None = None) -> list[QuotaState]:
    """The quotas that a caller sees."""
    found = queue.machine.query(ListQuotas(reach))
    assert isinstance(found, Quotas)
    return found.quotas


def test_finished_jobs_of_the_quota_make_room_before_new_ones_are_refused(team: Compared, wording) -> None:
    """Successes go first. The refusal names the quota and deletes nothing, and other queues are untouched."""
    ids = dead(team, 2_000), concluded(team, 2_000, "a2"), concluded(team, 2_000, "b")
    [refusal] = team.perform(Enqueue([new(QUOTA)]))
    assert (refusal.code, refusal.detail) == ("queue_full", wording)
    assert team.statuses(*ids) == ["DEAD", "CONCLUDED", "CONCLUDED"]

    team.perform(Enqueue([new(900)]), Enqueue([new(900)]))
    assert team.statuses(*ids) == ["DEAD", "gone", "CONCLUDED"]
    team.perform(Enqueue([new(900)]))
    assert team.statuses(*ids) == ["gone", "gone", "CONCLUDED"]


def test_a_request_that_is_refused_at_the_limit_of_the_cluster_deletes_nothing(team: Compared) -> None:
    """Neither one that cannot fit, nor one that would fit but names an unknown parent."""
    ids = dead(team, 2_000, "b"), concluded(team, 2_000, "b")
    team.perform(SetBounds(9, 6_000))
    orphan = NewJob("mail", b"1" * 2_000, "c", Options(depends_on=DependsOn((99,))))

    refusals = team.perform(Enqueue([new(6_000, "c")]), Enqueue([orphan]))

    assert [each.code for each in refusals] == ["queue_full", "parent_not_found"]
    assert team.statuses(*ids) == ["DEAD", "CONCLUDED"]


def test_the_cluster_makes_room_where_the_bytes_are(team: Compared) -> None:
    """One large success goes, although another queue has more successes."""
    small, large = [concluded(team, 1, "b") for _ in range(3)], concluded(team, 5_000, "c")
    team.perform(SetBounds(9, team.machine.state.taken_bytes), Enqueue([new(1, "b")]))
    assert team.statuses(*small, large) == ["CONCLUDED"] * 3 + ["gone"]


REPORTS: Final[dict[str, Callable[[int, int, int], Any]]] = {
    "result": lambda job, token, size: ops.Conclude([ops.Conclusion(job, token, b"1" * size)]),
    "step": lambda job, token, size: ops.Progress([ops.Report(job, token, steps=(("s", b"1" * size),))]),
    "waits": lambda job, token, size: ops.Release(
        [ops.Held(job, token, waits=(ops.NewWait(tuple(map(str, range(size // 250))), 9_000),))]
    ),
    "next job": lambda job, token, size: ops.Spawn(
        [ops.Spawning(job, token, [new(size - RESERVED_FOR_NEW_BYTES)], conclusion=ops.Conclusion(job, token))]
    ),
}


@pytest.mark.parametrize("kind", REPORTS)
def test_a_report_may_use_the_margin_and_beyond_it_kills_its_job(team: Compared, kind: str) -> None:
    """The job's error names the quota. Later reports delete no DEAD job, and a repeated report needs no room."""
    first, second = held(team), held(team)
    fill(team)

    assert team.settle(REPORTS[kind](*first, 6_000)) == "lease_lost"
    error = replicated_texts.REPORT_TOO_LARGE.format(pattern="a*", max_bytes=QUOTA)
    assert (team.job(first[0]).status, team.details(first[0]).changes[-1].error) == ("DEAD", error)
    assert team.settle(REPORTS[kind](*second, 2_600)) != "lease_lost"
    team.settle(REPORTS[kind](*second, 2_600))
    assert [team.job(job_id).status == "DEAD" for job_id, _ in (first, second)] == [True, False]


def test_a_late_result_beyond_the_margin_leaves_its_job_alone(team: Compared) -> None:
    """Its consumer no longer holds the job."""
    team.set_queue("a", accept_late_conclude=True)
    job = held(team)
    team.end_lease(*job)
    assert (team.conclude(*job, b"1" * 2 * QUOTA), team.status(job[0])) == ("lease_lost", "QUEUED")


def test_beyond_the_margin_small_results_are_stored_and_failures_are_retried(team: Compared) -> None:
    """The quota was lowered. Successes are then deleted with the next entry, so that the backlog drains."""
    first, second, _ = held(team), held(team), fill(team)
    team.perform(SetQuota("a*", 1_000))

    assert team.conclude(*first, b"true") == "CONCLUDED"
    assert team.fail(*second, "e" * 9_000) == "SCHEDULED"

    assert team.statuses(first[0]) == ["gone"]
    assert len(team.details(second[0]).changes[-1].error or "") < 400


def test_log_lines_and_notes_are_dropped_at_the_quota(team: Compared) -> None:
    """The job goes on."""
    job, _ = held(team), fill(team)
    assert team.progress(*job, note="n" * 200, log=("line",)) == "IN_PROGRESS"
    log = team.details(job[0]).log
    assert (team.details(job[0]).note, log and (log.lines, log.forgotten)) == (None, ((), 1))


@at_level_7
def test_children_are_refused_until_their_parent_has_waited_for_a_minute(team: Compared) -> None:
    """So parents that fill the quota themselves get out."""
    spawn = ops.Spawn([ops.Spawning(*held(team, 7_000), [new(1)], "parts")])
    assert team.settle(spawn) == "queue_full"
    team.pass_time(constants.PARENT_WAIT_MS)
    assert team.settle(spawn) == "IN_PROGRESS"


@at_level_7
def test_one_family_at_a_time_starts_its_children_in_the_margin(team: Compared) -> None:
    """Its grandchildren count as the same family, also after a restart. Then the next family goes on."""
    first, second, _ = held(team), held(team), held(team, 50_000, "b")
    team.perform(SetQuota("*", 53_000), DropQuota("a*"))
    team.pass_time(constants.PARENT_WAIT_MS)

    def start_child(parent: tuple[int, int]) -> str:
        return team.settle(ops.Spawn([ops.Spawning(*parent, [new(1)], "parts")]))

    assert start_child(first) == "IN_PROGRESS"
    team.restart()
    [child] = team.dequeue(queues=("a",))
    assert (start_child(second), start_child((child.id, child.lease_token))) == ("queue_full", "IN_PROGRESS")
    team.conclude(child.id)
    team.cancel(child.id + 1)
    team.purge(child.id + 1)
    assert start_child(second) == "IN_PROGRESS"


def test_a_job_waits_if_its_next_jobs_do_not_fit_into_the_quota_of_other_queues(team: Compared) -> None:
    fill(team)
    job = held(team, name="b")
    spawn = ops.Spawn([ops.Spawning(*job, [new(QUOTA)], conclusion=ops.Conclusion(*job))])
    assert team.settle(spawn) == "queue_full"
    team.perform(SetQuota("a*", 3 * QUOTA))
    assert team.settle(spawn) == "CONCLUDED"


@at_level_7
def test_a_family_that_waits_for_an_answer_leaves_the_margin_to_the_next(team: Compared) -> None:
    """Otherwise one approval would stop all parents of the team."""
    first, second, _ = held(team), held(team), held(team, 50_000, "b")
    team.perform(SetQuota("*", 54_000), DropQuota("a*"))
    team.pass_time(constants.PARENT_WAIT_MS)
    spawns = [ops.Spawn([ops.Spawning(*parent, [new(1)], "parts")]) for parent in (first, second)]
    assert [team.settle(spawn) for spawn in spawns] == ["IN_PROGRESS", "queue_full"]
    [child] = team.dequeue(queues=("a",))
    team.settle(ops.Release([ops.Held(child.id, child.lease_token, 86_400_000, "approval")]))
    assert team.settle(spawns[1]) == "IN_PROGRESS"


@pytest.mark.parametrize("team", [V0_7, LEVEL], indirect=True)
def test_a_redrive_stays_within_the_extra_room(team: Compared) -> None:
    """A job that has ended reserves nothing, so a quota holds several times as many of these as can run."""
    ids = [dead(team, 1) for _ in range(QUOTA // 2_000)]
    outcomes = [team.settle(ops.Redrive([job_id])) for job_id in ids]
    assert (outcomes[0], outcomes[-1]) == ("QUEUED", "queue_full")
    assert QUOTA < quotas(team)[0].bytes <= QUOTA * constants.QUOTA_PARENTS_PERCENT // 100


def test_tiny_jobs_stay_within_their_quota_when_they_store_steps_and_fail(team: Compared) -> None:
    """They use the room that was reserved at their enqueue, also after the quota was lowered."""
    jobs = [held(team) for _ in range(QUOTA // (BASE_BYTES + RESERVED_FOR_NEW_BYTES))]
    [before] = quotas(team)
    team.perform(SetQuota("a*", 1_000))
    for job in jobs:
        assert team.progress(*job, charge=b"1") == "IN_PROGRESS"
    for _ in range(4):
        for job_id, _ in jobs:
            assert team.fail(job_id, error="e" * 2_000, retry_in_ms=0) == "QUEUED"
        team.dequeue(len(jobs), queues=("a",))

    [after] = quotas(team)
    assert (after.bytes, after.reserved_bytes < before.reserved_bytes) == (before.bytes, True)


def test_histories_stop_growing_while_the_quota_is_exceeded(team: Compared) -> None:
    """The oldest changes are dropped."""
    job_id = fill(team)
    team.perform(SetQuota("a*", QUOTA - 1))
    for _ in range(9):
        team.dequeue(queues=("a",))
        team.release(job_id)
    assert len(team.details(job_id).changes) == constants.QUOTA_CHANGES_KEPT_MAX


def test_whatever_else_adds_to_a_full_quota_is_refused(team: Compared) -> None:
    """A move within the quota adds nothing. A dead letter from outside that exceeds the margin stays in its queue."""
    inside, [outside] = fill(team), team.enqueue("mail", queue="b")
    team.set_queue("c", dead_letter_queue="a")
    schedule = ops.ScheduleSettings(ops.Rule(every_ms=60_000), new(1))
    refusals = team.perform(ops.SetQueue("a", labels={"team": "a" * 4_000}), ops.SetSchedule("s", schedule))

    assert {team.update(outside, queue="a"), team.answer(inside, "s", b"1"), *(each.code for each in refusals)} == {
        "queue_full"
    }
    assert team.update(inside, queue="a2") == "QUEUED"
    assert team.job(dead(team, 5_000, "c")).queue == "c"


def test_the_counts_follow_schedules_keys_and_snapshots(team: Compared) -> None:
    """Overlapping quotas each count the queue. A unique key counts for as long as it outlives its job."""
    team.enqueue("mail", queue="a", unique=Unique("k", "window", 5_000))
    for size in (900, 95):
        team.perform(ops.SetSchedule("s", ops.ScheduleSettings(ops.Rule(every_ms=60_000), new(size))))
    team.perform(SetQuota("*", 2 * QUOTA), SetQuota("b", 1))
    before = quotas(team)
    team.restart()

    assert quotas(team) == before
    assert [each.bytes for each in before] == [team.machine.state.taken_bytes + 400 + RESERVED_FOR_NEW_BYTES] * 2 + [0]
    assert [each.pattern for each in quotas(team, ("a*", "c"))] == ["a*"]
    team.update(1, queue="c")
    team.perform(ops.ChangeSchedule("s", "drop"))
    assert quotas(team, ("a*",))[0].bytes == 170
    team.pass_time(5_000)
    assert (quotas(team, ("a*",))[0].bytes, list(team.machine.state.accounts.by_queue)) == (0, ["c"])


def test_quotas_are_limited_and_can_be_deleted(team: Compared, limit: Callable[..., None]) -> None:
    """They need feature level 7."""
    limit(QUOTAS_MAX=1)
    too_many, unknown, dropped = team.perform(SetQuota("b", 1), DropQuota("b"), DropQuota("a*"))
    assert (too_many.code, unknown.code, dropped) == ("too_many_limits", "not_found", Accepted())
    assert (team.perform(Enqueue([new(2 * QUOTA)]))[0].ids, level_of(SetQuota("b", 1))) == ([1], V0_7)


def test_the_last_schedules_are_for_callers_that_have_few(team: Compared, limit: Callable[..., None]) -> None:
    """A caller with its share is refused at nine tenths of the limit."""
    limit(SCHEDULES_MAX=100)

    def add(name: str, queue: str) -> str:
        settings = ops.ScheduleSettings(ops.Rule(every_ms=60_000), new(1, queue))
        return getattr(team.perform(ops.SetSchedule(name, settings, (queue,)))[0], "code", "set")

    assert [add(str(number), "b") for number in range(91)] == ["set"] * 90 + ["too_many_schedules"]
    assert add("other", "c") == "set"


def test_enqueues_of_limited_callers_are_applied_together(team: Compared) -> None:
    """The results are the same for a new queue, for which they are applied one by one, and for a known queue."""
    scoped = [ops.Scoped(("a*",), Enqueue([new(1)]))] * 2
    assert [each.ids for _ in range(2) for each in team.perform(*scoped)] == [[1], [2], [3], [4]]


@pytest.mark.parametrize("team", [V0_7, LEVEL], indirect=True)
def test_transient_jobs_may_use_the_margin_and_are_no_backlog(team: Compared) -> None:
    """They are found by their unique key."""
    fill(team, left=1_000)
    options = Options(delay_ms=1_000, unique=Unique("key"))
    team.perform(Enqueue([NewJob("result", b"1", "a.transient", options)]))
    for key, count in (("key", team.level == LEVEL), ("other", 0)):
        assert (
            len(team.machine.query(ListJobs(queue="a.transient", statuses=("SCHEDULED",), unique_key=key)).jobs)
            == count
        )
    assert team.machine.query(GetStats()).counts["SCHEDULED"] == 0
