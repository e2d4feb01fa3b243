"""A report may bring new jobs, and a job can wait for those. The naive model has to agree with every result."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from typing import Any

import msgspec
import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_5, V0_6, V0_7, fingerprint, level_of
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Options, Origin, Unique
from cqueue.server.core.types.queries import GetChildren, GetGraph, ListJobs
from cqueue.server.core.types.results import Refusal, Tally
from tests.server.core.driver import word
from tests.simulation.compared import Compared
from tools.simulation import invariants

PARENT = 1
YEAR_MS = constants.DELAY_MS_MAX


class Family(Compared):
    """Parents are in the default queue, and children in the queue `parts`."""

    def bring(
        self,
        count: int = 3,
        step: str = "s",
        *,
        then: str = "wait",
        job_id: int = PARENT,
        offset: int = 0,
        queue: str = "parts",
        token: int = 0,
        **options: Any,
    ) -> list[int] | str:
        """Report on a leased job with new jobs. Returns their ids, or the code of the refusal."""
        token = token or self.job(job_id).lease_token
        news = [ops.NewJob("part", b"1", queue, Options(**options) if options else None)] * count
        ends: dict[str, Any] = {
            "wait": {"held": ops.Held(job_id, token, YEAR_MS, step)},
            "release": {"held": ops.Held(job_id, token)},
            "conclude": {"conclusion": ops.Conclusion(job_id, token, b"7")},
            "go on": {},
        }
        [settled] = self.perform(ops.Spawn([ops.Spawning(job_id, token, news, step, offset, **ends[then])]))
        [outcome] = settled.outcomes
        return word(outcome) if isinstance(outcome, Refusal) else list(outcome.enqueued)

    def work(self, *failing: int, count: int = 100) -> None:
        """Run the ready children. Those with these ids fail for good."""
        for job in self.dequeue(count, queues=("parts",)):
            self.fail(job.id, retryable=False) if job.id in failing else self.conclude(job.id, result=b"2")

    def catch_up(self) -> None:
        """Apply entries until all children have followed their parent."""
        while self.machine.state.is_behind:
            self.pass_time(0)


@pytest.fixture
def family() -> Iterator[Family]:
    """A queue with a leased job. In the end, the invariants have to hold, also after a restart."""
    queue = Family()
    queue.enqueue("whole")
    queue.dequeue()
    yield queue
    for _ in range(2):
        assert invariants.check(queue.machine) == []
        queue.compare()
        queue.restart()


# -- one rule: both, or neither --------------------------------------------------------------------


def test_a_conclusion_adds_the_next_stage_once(family: Family) -> None:
    """A repeated report succeeds and adds nothing. A stale one is refused."""
    assert family.bring(step="", then="conclude", token=99) == "lease_lost"
    assert family.bring(step="", then="conclude") == [2, 3, 4]
    assert family.bring(step="", then="conclude") == []
    assert (family.job(PARENT).result, family.stats("parts")) == (b"7", {"QUEUED": 3})
    assert family.job(2).origin is None


def test_a_release_adds_its_jobs_once(family: Family) -> None:
    """The lease is over after the first report."""
    assert family.bring(1, "", then="release") == [2]
    assert family.bring(1, "", then="release") == "lease_lost"


def test_a_late_conclusion_brings_no_jobs(family: Family) -> None:
    """Not even if the queue accepts late conclusions."""
    family.set_queue(accept_late_conclude=True)
    family.end_lease(PARENT)
    assert (family.bring(step="", then="conclude"), family.has_queue("parts")) == ("lease_lost", False)


def test_a_report_whose_jobs_are_refused_does_nothing(family: Family) -> None:
    """The consumer keeps its lease. What could never fit is refused for good."""
    family.set_queue("parts", max_depth=2)
    family.enqueue("other", queue="parts")
    assert [family.bring(count, "", then="conclude") for count in (2, 3)] == ["queue_full", "invalid_field"]
    family.perform(ops.SetBounds(100, 2_500))
    assert family.bring() == "queue_full"
    assert (family.status(PARENT), family.steps(PARENT), family.stats("parts")) == ("IN_PROGRESS", {}, {"QUEUED": 1})


@pytest.mark.parametrize("then", ["wait", "conclude"])
def test_a_job_that_is_to_be_cancelled_brings_no_jobs(family: Family, then: str) -> None:
    """The report ends the job, as any other report would."""
    family.cancel(PARENT)
    assert (family.bring(then=then), family.status(PARENT)) == ([], "CANCELLED")


@pytest.mark.parametrize(("unique", "added"), [(Unique("k"), 3), (Unique("k", "window", 9_000), 2)])
def test_the_next_stage_takes_over_the_unique_key_unless_that_has_a_window(
    family: Family, unique: Unique, added: int
) -> None:
    """So a job can add its own successor."""
    [job_id] = family.enqueue("poll", unique=unique)
    family.dequeue()
    assert family.bring(1, "", then="conclude", job_id=job_id, queue="default", unique=unique) == [added]


def test_the_next_stage_may_depend_on_the_job_that_brings_it(family: Family) -> None:
    """It can then read the result of that job."""
    assert family.bring(1, "", then="conclude", depends_on=DependsOn((PARENT,))) == [2]
    assert family.statuses(1, 2) == ["CONCLUDED", "QUEUED"]


def test_both_operations_list_their_new_jobs_under_one_name() -> None:
    """A node checks the queues of both in the same way."""
    news = [ops.NewJob("part", b"1")]
    assert ops.Spawn([ops.Spawning(PARENT, 1, news)]).new_jobs == ops.Enqueue(news).new_jobs == news


def test_it_needs_level_6() -> None:
    """A new leader may still write a few entries of level 5."""
    queue = Family()
    queue.level = V0_5
    queue.enqueue("whole")
    queue.dequeue()
    assert (queue.bring(), level_of(ops.Spawn([]))) == ("not_upgraded", V0_6)


# -- waiting ---------------------------------------------------------------------------------------


def test_a_parent_goes_on_when_all_children_have_ended(family: Family) -> None:
    """Whether they have succeeded or not. The wait costs no attempt."""
    assert (family.bring(), family.steps(PARENT)) == ([2, 3, 4], {"s": b"[[2,4]]"})
    family.work(3, count=2)
    why = family.explain(PARENT)
    assert (why.reasons, why.until_ms, why.children) == (["children"], 0, Tally(3, 1, 1, 1, [3]))
    family.restart()
    family.work()
    assert [(job.id, job.attempt) for job in family.dequeue()] == [(PARENT, 1)]
    assert family.release(PARENT, None, YEAR_MS, "s") == "QUEUED"
    assert (family.job(PARENT).parents, family.job(2).parents) == (None, None)


def test_a_wait_that_is_ended_early_leaves_no_timeout_and_takes_no_answer(family: Family) -> None:
    """The next consumer sees that children are left, and waits again."""
    family.bring()
    assert family.answer(PARENT, "s", b"1") == "step_exists"
    family.update(PARENT, delay_ms=0)
    family.dequeue()
    assert (list(family.steps(PARENT)), family.release(PARENT, None, YEAR_MS, "s")) == (["s"], "SCHEDULED")


def test_children_that_end_while_their_parent_runs_end_its_wait(family: Family) -> None:
    """Another wait has woken the parent before."""
    family.bring(then="go on")
    family.settle(ops.Release([ops.Held(PARENT, waits=(ops.NewWait(("s",), YEAR_MS), ops.NewWait(("nap",), 5)))]))
    family.pass_time(5)
    family.dequeue()
    family.work()
    assert (family.status(PARENT), family.details(PARENT).waits) == ("IN_PROGRESS", ())


def test_children_come_in_parts_and_each_part_once(family: Family, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if a later attempt repeats a part."""
    monkeypatch.setattr(constants, "CHILDREN_MAX", 7)
    assert family.bring(2, then="go on") == [2, 3]
    assert family.bring(2, then="go on", offset=2) == [4, 5]
    family.end_lease(PARENT)
    family.enqueue("other", queue="other")
    family.dequeue()
    assert family.bring(2, then="go on", offset=2) == [4, 5]
    assert [family.bring(2, offset=offset) for offset in (3, 5)] == ["step_exists"] * 2
    assert family.bring(4, offset=4) == "steps_full"
    assert family.bring(2, offset=4) == [7, 8]
    assert family.steps(PARENT) == {"s": b"[[2,5],[7,8]]"}


def test_children_need_a_free_step_and_room_for_the_wait(family: Family, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise they would be added, and the release would be refused."""
    monkeypatch.setattr(constants, "STEPS_MAX", 2)
    family.progress(PARENT, taken=b"1")
    assert [family.bring(step="taken"), family.bring(), family.has_queue("parts")] == [
        "step_exists",
        "steps_full",
        False,
    ]


def test_children_are_read_in_pages(family: Family) -> None:
    """A purged child is named, and does not keep its parent waiting."""
    family.bring(2, "t", then="go on")
    family.bring()
    family.purge(5)
    pages = [family.machine.query(GetChildren(PARENT, "s", after, 2)) for after in (0, 5)]
    assert [([job.id for job in page.jobs], page.gone, page.next, page.unfinished) for page in pages] == [
        ([4], [5], 5, 2),
        ([6], [], None, 2),
    ]
    assert [job.id for job in family.machine.query(GetChildren(PARENT)).jobs] == [2, 3, 4, 6]
    assert family.machine.query(GetChildren(PARENT, "u")).code == "step_not_found"
    family.settle(ops.Purge([4]))
    family.settle(ops.Purge([6]))
    assert family.status(PARENT) == "QUEUED"


def test_a_graph_links_parents_and_children(family: Family) -> None:
    """From any of them."""
    family.bring(1)
    family.dequeue(queues=("parts",))
    family.bring(2, job_id=2)
    nodes = family.machine.query(GetGraph(4)).jobs
    assert [(node.id, node.parent_id, node.children and node.children.total) for node in nodes] == [
        (1, 0, 1),
        (2, 1, 2),
        (3, 2, None),
        (4, 2, None),
    ]


# -- children follow their parent ------------------------------------------------------------------


@pytest.mark.parametrize("end", ["cancel", "expire", "purge", "forget"])
def test_children_are_cancelled_when_their_parent_no_longer_waits_for_them(
    family: Family, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    """At all levels, and over several entries. A running child is asked to stop."""
    monkeypatch.setattr(constants, "DUE_JOBS_MAX", 2)
    family.bring(4)
    family.work(count=1)
    family.dequeue(2, queues=("parts",))
    family.bring(2, job_id=3)
    changes = {"expire": {"expires_in_ms": 5}, "forget": {"from_step": "s"}}
    family.update(PARENT, **changes[end]) if end in changes else getattr(family, end)(PARENT)
    family.pass_time(5)
    family.restart()
    family.catch_up()
    assert family.statuses(2, 3, 4, 5, 6, 7) == ["CONCLUDED", "CANCELLED", "IN_PROGRESS", *["CANCELLED"] * 3]
    assert family.job(4).cancel_requested


def test_a_redrive_runs_the_failed_children_again(family: Family, monkeypatch: pytest.MonkeyPatch) -> None:
    """The parent waits for them, also for those that the redrive has not reached yet."""
    monkeypatch.setattr(constants, "DUE_JOBS_MAX", 1)
    family.bring(5)
    family.work(5, 6)
    family.dequeue()
    family.fail(PARENT, retryable=False)
    family.redrive(PARENT)
    family.restart()
    family.dequeue()
    assert family.release(PARENT, None, YEAR_MS, "s") == "SCHEDULED"
    assert family.explain(PARENT).children == Tally(5, 3, 0, 2, [])
    family.catch_up()
    assert family.stats("parts") == {"CONCLUDED": 3, "QUEUED": 2}
    family.work()
    assert family.status(PARENT) == "QUEUED"


def test_a_second_redrive_waits_for_the_first(family: Family, monkeypatch: pytest.MonkeyPatch) -> None:
    """Children follow a redrive, a cancel and another redrive in this order. A purged child is left out."""
    monkeypatch.setattr(constants, "DUE_JOBS_MAX", 1)
    family.bring(5)
    family.purge(3)
    for verb in (family.cancel, family.redrive) * 2:
        verb(PARENT)
    family.catch_up()
    assert family.stats("parts") == {"QUEUED": 4}


def test_a_redrive_takes_back_the_request_to_stop_a_running_child(family: Family) -> None:
    """Otherwise the child would end as CANCELLED after the redrive, and its parent would fail again."""
    family.bring(1)
    family.dequeue(queues=("parts",))
    family.cancel(PARENT)
    family.redrive(PARENT)
    assert family.release(2) == "QUEUED"


def test_a_redrive_leaves_failures_alone_that_the_parent_has_dealt_with(family: Family) -> None:
    """The parent has to take the same branch again."""
    family.bring()
    family.work(3)
    family.dequeue()
    family.progress(PARENT, **{"s#gathered": b"null"})
    family.fail(PARENT, retryable=False)
    assert (family.redrive(PARENT), family.status(3)) == ("QUEUED", "DEAD")


def test_dead_letters_have_failed_and_come_back_with_their_parent(family: Family) -> None:
    """Unless a consumer of the dead-letter queue has finished with them."""
    for name in ("default", "parts"):
        family.set_queue(name, dead_letter_queue="letters", max_depth=1)
    family.bring()
    family.work(2, 3, 4)
    family.conclude(*family.dequeue_ids(queues=("letters",)))
    family.dequeue()
    family.fail(PARENT, retryable=False)
    assert family.explain(PARENT).children == Tally(3, 0, 3, 0, [2, 3, 4])
    family.redrive(PARENT)
    assert [family.job(job_id).queue for job_id in (1, 2, 3, 4)] == ["default", "letters", "parts", "parts"]


def test_children_are_kept_until_their_parent_is_concluded(family: Family) -> None:
    """Against retention and the deletion of their queue, and also while the parent is DEAD."""
    family.set_queue("parts", retention_jobs=1, retention_ms=1_000)
    family.bring()
    family.work()
    family.dequeue()
    family.fail(PARENT, retryable=False)
    family.pass_time(60_000)
    assert family.perform(ops.DropQueue("parts"))[0].code == "queue_not_empty"
    family.redrive(PARENT)
    family.dequeue()
    assert family.stats("parts") == {"CONCLUDED": 3}
    family.conclude(PARENT)
    family.pass_time(0)
    assert (family.stats("parts"), family.explain(PARENT).children) == ({}, Tally(3, 0, 0, 0, []))


def test_children_go_on_if_their_parent_is_concluded_without_waiting(family: Family) -> None:
    """They are accepted jobs."""
    family.bring(then="go on")
    family.conclude(PARENT)
    family.purge(PARENT)
    assert family.stats("parts") == {"QUEUED": 3}


# -- no deadlocks ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "options", [{"unique": Unique("k")}, {"order_key": "k"}, {"depends_on": DependsOn((PARENT,))}], ids=str
)
def test_a_child_waits_for_no_other_jobs_than_its_siblings(family: Family, options: dict[str, Any]) -> None:
    """Such a job could be waiting for the parent."""
    assert family.bring(**options) == "invalid_field"


def test_the_jobs_that_a_child_brings_may_exceed_the_depth_of_their_queue(family: Family) -> None:
    """Its siblings may have filled the queue, and none of them could be concluded."""
    family.set_queue("parts", max_depth=1)
    family.bring()
    family.dequeue(queues=("parts",))
    assert family.bring(2, "", then="conclude", job_id=2) == [5, 6]


def test_a_waiting_parent_holds_its_order_key_and_no_place_in_a_limit(family: Family) -> None:
    """And children may exceed `max_depth`."""
    keys = GroupKeys(limit="k")
    family.set_queue("parts", max_in_progress=1, key_max_in_progress=1, max_depth=2)
    first, second = family.enqueue("whole", "whole", queue="parts", order_key="o", group_keys=keys)
    family.dequeue(queues=("parts",))
    children = family.bring(job_id=first, group_keys=keys)
    for _ in children:
        family.work()
    assert family.statuses(first, second, *children) == ["QUEUED", "BLOCKED", *["CONCLUDED"] * 3]


# -- timeouts, repairs and retention ---------------------------------------------------------------


def wait_with_timeout(family: Family, timeout_ms: int = 1_000) -> None:
    """Let the leased parent wait for its children under the step `s`, for a limited time."""
    wait = ops.NewWait(("s", "s#timeout"), timeout_ms)
    family.perform(ops.Release([ops.Held(PARENT, family.job(PARENT).lease_token, waits=(wait,))]))


def go_on_despite_failures(family: Family) -> None:
    """Hand out the parent, which stores that it has seen failed children."""
    [job] = family.dequeue(queues=("default",))
    family.perform(
        ops.Progress([ops.Report(job.id, job.lease_token, step_errors=(ops.StepError("s#gathered", b"1"),))])
    )


def outcome_of(family: Family, operation: ops.PerJob) -> list[str]:
    """The status or the code of the refusal for each job of an operation."""
    return [word(outcome) for outcome in family.perform(operation)[0].outcomes]


def test_a_timeout_cancels_the_unfinished_children_and_a_redrive_forgets_it(family: Family) -> None:
    """The parent can then wait for the same children again."""
    family.bring(then="go on")
    wait_with_timeout(family)
    assert family.explain(PARENT).until_ms == family.job(PARENT).due_ms
    family.work(count=1)
    family.pass_time(1_000)
    assert [family.status(job_id) for job_id in (1, 2, 3, 4)] == ["QUEUED", "CONCLUDED", "CANCELLED", "CANCELLED"]
    assert list(family.steps(PARENT)) == ["s", "s#timeout"]
    assert outcome_of(family, ops.Redrive([PARENT])) == ["QUEUED"]
    assert (list(family.steps(PARENT)), family.stats("parts")) == (["s"], {"CONCLUDED": 1, "QUEUED": 2})


def test_children_that_beat_their_timeout_leave_no_wait(family: Family) -> None:
    """So the parent cannot fall asleep again."""
    family.bring(then="go on")
    wait_with_timeout(family)
    family.work()
    assert (family.status(PARENT), family.job(PARENT).with_details().waits) == ("QUEUED", ())


@pytest.mark.parametrize("name", ["s", "s#2", "s#gathered", "s#timeout"])
def test_a_step_with_children_takes_no_answer(family: Family, name: str) -> None:
    """An early answer under another name is stored."""
    family.bring()
    assert outcome_of(family, ops.AnswerStep([PARENT], name, b"true")) == ["step_exists"]
    assert outcome_of(family, ops.AnswerStep([PARENT], "review", b"true")) == ["SCHEDULED"]


def test_an_answer_that_came_before_the_children_does_not_end_the_wait_for_them(family: Family) -> None:
    """Otherwise the parent would be handed out again and again."""
    family.perform(ops.AnswerStep([PARENT], "s#2", b"true"))
    family.bring()
    assert family.status(PARENT) == "SCHEDULED"


def test_a_redrive_of_a_waiting_parent_runs_its_failed_children(family: Family) -> None:
    """Without failed children, there is nothing to redrive."""
    family.bring()
    assert outcome_of(family, ops.Redrive([PARENT, 2])) == ["not_dead", "not_dead"]
    family.work(2, count=1)
    assert outcome_of(family, ops.Redrive([PARENT])) == ["SCHEDULED"]
    assert family.stats("parts") == {"QUEUED": 3}


@pytest.mark.parametrize("has_gone_on", [False, True])
@pytest.mark.parametrize(
    "repair", [ops.Redrive([PARENT], "s#gathered"), ops.Update([PARENT], ops.Changes(from_step="s#gathered"))]
)
def test_a_waiting_parent_runs_its_children_again(family: Family, repair: ops.PerJob, *, has_gone_on: bool) -> None:
    """The failed child runs again, whether or not the parent has seen it."""
    family.bring()
    family.work(3)
    if has_gone_on:
        go_on_despite_failures(family)
        family.perform(ops.Release([ops.Held(PARENT, family.job(PARENT).lease_token, YEAR_MS, "review")]))
    assert outcome_of(family, repair) == ["QUEUED"]
    assert (list(family.steps(PARENT)), family.status(3)) == (["s"], "QUEUED")


def test_a_child_remembers_that_its_payload_was_updated(family: Family) -> None:
    """Other changes leave the payload for the parent to compare."""
    family.bring()
    family.perform(ops.Update([2], ops.Changes(payload=b"5")), ops.Update([3], ops.Changes(priority=1)))
    assert [family.job(job_id).origin for job_id in (2, 3)] == [Origin(PARENT, 2, is_updated=True), Origin(PARENT, 2)]


def test_a_purge_by_filter_leaves_children_while_their_parent_is_there(family: Family) -> None:
    """A purge by id takes them, and so does a filter that takes the parent, too."""
    family.bring()
    assert level_of(ops.Purge([2], by_filter=True)) == V0_7
    assert outcome_of(family, ops.Purge([2], by_filter=True)) == ["needed_by_parent"]
    family.perform(ops.Purge([2]))
    family.perform(ops.Purge([PARENT, 3, 4], by_filter=True))
    assert len(family.machine.state.jobs) == 0


@pytest.mark.parametrize("status", ["CONCLUDED", "DEAD"])
def test_retention_deletes_children_before_their_parent(family: Family, status: str) -> None:
    """Also if the children have failed, and if the node restarts while it lets them go."""
    family.set_queue(retention_jobs=2)
    children = family.bring(5, queue="default")
    for job in family.dequeue(len(children)):
        family.conclude(job.id) if status == "CONCLUDED" else family.fail(job.id, retryable=False)
    family.dequeue() if status == "CONCLUDED" else go_on_despite_failures(family)
    family.conclude(PARENT)
    family.restart()
    family.catch_up()
    assert [job.id for job in family.machine.state.jobs] == [PARENT, children[-1]]


def test_a_parent_can_be_purged_while_its_children_are_let_go(family: Family) -> None:
    """Nothing is left of the parent."""
    family.bring(then="go on")
    family.perform(ops.Conclude([ops.Conclusion(PARENT, family.job(PARENT).lease_token)]), ops.Purge([PARENT]))
    family.catch_up()
    assert not family.machine.state.children.retiring


def test_the_upgrade_moves_a_parent_behind_its_failed_children() -> None:
    """Feature level 6 has listed the parent among the concluded jobs."""
    family = Family()
    family.level = V0_6
    family.enqueue("whole")
    family.dequeue()
    family.bring(1, queue="default")
    family.fail(family.dequeue()[0].id, retryable=False)
    go_on_despite_failures(family)
    family.conclude(PARENT)
    family.level = V0_7
    family.set_queue(retention_jobs=1)
    family.pass_time(0)
    assert ([job.id for job in family.machine.state.jobs], invariants.check(family.machine)) == ([PARENT], [])


def test_an_explanation_has_each_step_and_the_paused_queues(family: Family) -> None:
    """A list can select the children of a job, or of one of its steps."""
    family.bring(2, "t", then="go on", queue="other")
    family.bring()
    family.set_queue("parts", paused=True)
    explanation = family.explain(PARENT)
    assert explanation.gathers == {"t": Tally(2, 0, 0, 2, []), "s": Tally(3, 0, 0, 3, [])}
    assert explanation.paused_queues == ("parts",)
    pages = [family.machine.query(ListJobs(parent_id=PARENT, gather=name)) for name in ("", "t", "none")]
    assert [[job.id for job in page.jobs] for page in pages] == [[2, 3, 4, 5, 6], [2, 3], []]
    assert [job.id for job in family.machine.query(ListJobs(5, parent_id=PARENT, newest_first=True)).jobs] == [4, 3, 2]


def test_up_to_level_6_an_update_does_not_run_children_again() -> None:
    """Old logs have to give the same state."""
    family = Family()
    family.level = V0_6
    family.enqueue("whole")
    family.dequeue()
    family.bring()
    family.work(3)
    go_on_despite_failures(family)
    family.release(PARENT)
    assert outcome_of(family, ops.Update([PARENT], ops.Changes(from_step="s#gathered"))) == ["QUEUED"]
    assert family.status(3) == "DEAD"


def test_a_purge_by_id_has_the_fingerprint_of_version_0_6() -> None:
    """A client may repeat it with the same key at a node of that version."""
    assert fingerprint(ops.Purge([1], force=True)) == sha256(msgspec.msgpack.encode([11, [1], True])).digest()
    assert fingerprint(ops.Purge([1], force=True, by_filter=True)) != fingerprint(ops.Purge([1], force=True))


def test_a_redrive_keeps_children_under_the_name_of_a_timeout(queue):
    queue.enqueue("order")
    [job] = queue.dequeue()
    for step in ("parts", "parts#timeout"):
        queue.settle(ops.Spawn([ops.Spawning(1, job.lease_token, [ops.NewJob("page", b"1")], step)]))
    queue.fail(1, job.lease_token, retryable=False)

    queue.redrive(1)

    assert list(queue.details(1).steps) == ["parts", "parts#timeout"]
