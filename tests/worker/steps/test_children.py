"""How a worker divides the children of a `gather`, compares them in a replay, and reports their failures."""

from __future__ import annotations

import pickle
from contextlib import nullcontext
from datetime import UTC, datetime

import pytest
from msgspec.json import encode

from cqueue import ChildFailed, ChildrenFailed, Parked
from cqueue.worker.children import TIMED_OUT, UNKNOWN, FailedPositions, reason_of
from cqueue.worker.link import made_up_job
from cqueue.worker.steps import children
from cqueue.worker.steps.child_pages import Child
from cqueue.worker.steps.children import Gathering, NewChildren
from tests.worker.steps.running import worker_of

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def child(job_id=2, **fields):
    return Child(job_id, made_up_job(id=job_id, type="part", **fields))


@pytest.mark.parametrize(
    ("second", "count"), [({"depends_on": [{"position": 0}]}, 3), ({"payload": {"depends_on": [1]}}, 2), ({}, 2)]
)
def test_only_children_that_depend_on_each_other_stay_in_one_request(second, count):
    wanted = Gathering("parts", [b"{}", encode(second), b"{}"], 0, must_read=False)
    assert len(wanted.part_from(0, 2, 1_000)) == count


@pytest.mark.parametrize(
    ("stored", "passed", "is_same"),
    [
        ({"a": 1, "old": 2}, {"a": 1, "new": 3}, True),
        ([{"a": 1}], [{"a": 1, "new": 3}], True),
        ({"a": 1}, {"a": 2}, False),
        ({"a": 1}, ["a"], False),
        (["a"], "a", False),
        ([1], [1, 2], False),
    ],
)
def test_a_child_stays_the_same_if_its_payload_only_gains_or_loses_fields(stored, passed, is_same):
    news = NewChildren([encode({"type": "part", "payload": passed})])
    with nullcontext() if is_same else pytest.raises(Parked):
        children.check_same("parts", news, [child(payload=stored)])


@pytest.mark.parametrize("fields", [{"status": "QUEUED"}, {"status": "CONCLUDED", "dead_letter_source": "default"}])
def test_a_child_that_runs_again_or_is_a_dead_letter_has_no_result(fields):
    """If the handler has got a result of that child before, a failure could send the handler down another path."""
    found = [child(result=5, **fields)]
    assert [type(each) for each in children.outcomes_so_far(found)] == [ChildFailed]
    with pytest.raises(Parked):
        children.outcomes_of("parts", found, None, None)


def test_equal_reasons_are_stored_once_and_those_beyond_the_room_are_unknown():
    found = [child(at, status=status) for at, status in enumerate(["DEAD", "CONCLUDED", "DEAD", "EXPIRED"])]
    with pytest.raises(FailedPositions) as failed:
        children.check_all(found, None, free_bytes=15)
    dead = reason_of(found[0].job)
    assert (failed.value.reasons, failed.value.by_position()) == ([dead, 0], {0: dead, 2: dead, 3: UNKNOWN})


def test_the_failed_positions_of_version_0_6_have_no_reasons():
    assert FailedPositions("", "5").by_position() == {0: "", 2: ""}


def test_each_way_to_end_without_a_result_has_its_reason(wording):
    later = NOW.replace(day=2)
    jobs = [
        made_up_job(status="CANCELLED", finished_at=later),
        made_up_job(status="QUEUED"),
        made_up_job(status="DEAD", finished_at=NOW.replace(year=2025)),
        made_up_job(status="QUEUED", queue="dead", dead_letter_source="default"),
        None,
    ]
    reasons = [reason_of(job, NOW) for job in jobs]
    assert (reasons[:2], reasons[2:], reason_of(jobs[1])) == ([TIMED_OUT] * 2, wording, UNKNOWN)


def test_the_errors_of_children_can_be_sent_to_another_process():
    error = ChildrenFailed("parts", [5, ChildFailed(3, 1, None, TIMED_OUT)])
    copied = pickle.loads(pickle.dumps(error))  # noqa: S301 - its own data
    assert (str(copied), copied.errors[0].timed_out, copied.results[0]) == (str(error), True, 5)


def parts(*numbers):
    return [{"type": "part", "queue": "parts", "payload": number} for number in numbers]


def begin_to_add(q, length, *numbers):
    """Do what a worker has done when it dies between two requests for a list of `length` children."""
    q.enqueue()
    job = q.dequeue()
    q.progress(job, steps={children.length_name("parts", length): length})
    q.progress(job, enqueue=parts(*numbers), children="parts")
    q.release(job)


@pytest.mark.slow
@pytest.mark.usefixtures("still_clock")
@pytest.mark.parametrize(("numbers", "added"), [((1, 2, 3), [1, 2, 3]), ((1, 9, 3), [1, 2]), ((1, 2, 3, 4), [1, 2])])
def test_a_begun_list_of_children_is_continued_only_if_it_has_not_changed(q, numbers, added):
    begin_to_add(q, 3, 1, 2)
    worker_of(q, lambda _, context: context.gather("parts", parts(*numbers))).run(until_empty=True)
    assert sorted(job.payload for job in q.iter_jobs(queue="parts")) == added
    assert (q.get(1).parked is None) == (len(added) == 3)


@pytest.mark.slow
@pytest.mark.usefixtures("still_clock")
def test_after_its_timeout_a_gather_has_the_results_so_far_although_a_child_still_runs(q):
    def handler(_job, context):
        results = context.gather("parts", parts(1, 2), timeout=60, return_errors=True)
        return [each.timed_out if isinstance(each, ChildFailed) else each for each in results]

    q.enqueue()
    worker = worker_of(q, handler)
    worker.run(until_empty=True)
    q.conclude(q.dequeue(queue="parts"), result="first")
    q.dequeue(queue="parts", lease_seconds=3_600)
    q.advance(60)
    worker.run(until_empty=True)
    assert (q.get(1).result, q.log(1).lines) == (["first", True], ())
