"""What the dashboard reads: the jobs of a period, why a job is SCHEDULED, the trends of tasks, and the time."""

from datetime import timedelta

import pytest

HOUR_S = 3_600


@pytest.mark.parametrize("order", ["oldest", "newest"])
def test_a_period_selects_the_jobs_that_changed_or_failed_in_it(q, order):
    names = ("ended before", "waits", "fails", "failed before", "begins", "ends", "cancelled")
    ids = {name: q.enqueue(queue=name.replace(" ", "-"), backoff={"seconds": 9 * HOUR_S}).id for name in names}

    def take(name):
        return q.dequeue(queue=name.replace(" ", "-"), lease_seconds=9 * HOUR_S)

    q.conclude(take("ended before"))
    q.fail(take("failed before"), error="old")
    ends = take("ends")
    q.advance(600)
    period = {"changed_from": q.now - timedelta(seconds=60), "changed_before": q.now + timedelta(seconds=60)}
    q.fail(take("fails"), error="new")
    take("begins")
    q.conclude(ends)
    q.cancel(ids["cancelled"])
    ids["added"] = q.enqueue().id
    q.advance(600)
    q.purge(q.enqueue_many([{}] * 5)[2].id)

    changed = {job.id for job in q.iter_jobs(**period, order=order, limit=2)}
    assert {name for name in ids if ids[name] in changed} == {"fails", "begins", "ends", "cancelled", "added"}
    assert len(changed) == 5
    assert [job.id for job in q.iter_jobs(**period, failed=True)] == [ids["fails"]]
    assert q.count_jobs(failed=True) == 2
    assert q.cancel_where(**period, failed=True).matched == 1


def test_lists_without_payloads_and_graphs_say_why_a_job_is_scheduled(q):
    q.enqueue(delay_seconds=HOUR_S)
    q.enqueue_many([{"backoff": {"seconds": HOUR_S}}] * 5)
    retrying, asleep, parent, parked, done = q.dequeue_many(5)
    q.fail(retrying)
    q.release(asleep, wait_for="approval", delay_seconds=HOUR_S)
    q.release(parent, children="parts", enqueue=[{}])
    q.advance(2)
    q.release(parked, parked="the key is missing", delay_seconds=HOUR_S)
    q.conclude(done)

    jobs = q.list_jobs(payload=False).jobs
    assert [job.reason for job in jobs] == ["delayed", "backing_off", "asleep", "children", "parked", None, None]
    assert [job.id for job in jobs if job.started_at] == [done.id]
    assert jobs[5].finished_at - jobs[5].started_at >= timedelta(seconds=2)
    assert [node.reason for node in q.graph(parent).jobs] == ["children", None]
    assert {job.reason for job in q.list_jobs().jobs} == {None}


def test_a_trend_has_each_bucket_of_a_type_over_all_its_queues(q):
    q.enqueue_many([{"queue": queue, "type": "mail"} for queue in "aab"])
    first, second, third = q.dequeue_many(3, queues=["a", "b"], lease_seconds=HOUR_S)
    q.fail(first, retryable=False)
    q.advance(120)
    q.conclude_many([second, third])

    history = q.queue_history(by="type", trend=True)
    [trend] = [series.trend for series in history.series]
    assert trend.failed == tuple(bucket.failed for bucket in history.buckets)
    assert trend.concluded == tuple(bucket.concluded for bucket in history.buckets)
    assert (sum(trend.failed), max(trend.concluded)) == (1, 2)
    assert trend.run_seconds[trend.concluded.index(2)] == pytest.approx(120, rel=0.25)
    assert q.queue_history(by="type").series[0].trend is None


def test_the_cluster_tells_the_time_of_its_jobs(q):
    q.advance(timedelta(days=7))
    before = q.get(q.enqueue()).created_at
    time = q.cluster().time
    assert before <= time <= q.get(q.enqueue()).created_at
