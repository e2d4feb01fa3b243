"""Which locations a node accepts, and how long it keeps them."""

import pytest

from cqueue import Client, Refused
from cqueue.client.requests.request import Request
from cqueue.client.values.values import encode
from cqueue.server.replica import locations
from tests.server.web.callers import Callers

FRAMES = '  File "tasks.py", line 3, in charge'


def locate(client, job, **fields):
    item = {"id": job.id, "lease_token": job.lease_token, "frames": FRAMES, "held_seconds": 0} | fields
    client.run(Request("POST", "/consumers/check-in", bytes, encode({"jobs": [item]})))


def leased(client, queue="default"):
    client.enqueue({}, queue=queue)
    return client.dequeue(queues=[queue], lease_seconds=600)


@pytest.mark.usefixtures("still_clock")
def test_a_location_ages_from_the_time_at_which_it_was_read_and_not_from_its_arrival(q):
    job = leased(q)
    q.advance(100)
    locate(q, job, held_seconds=30)
    assert (q.explain(job).location.frames, q.explain(job).location.age_seconds) == (FRAMES, 70)
    q.advance(locations.KEPT_S)
    assert q.explain(job).location is None


def test_a_location_belongs_to_one_run(q):
    first = leased(q)
    locate(q, first)
    q.release(first)
    assert q.explain(first).location is None
    second = q.dequeue()
    assert q.explain(second).location is None
    locate(q, second, frames="new")
    locate(q, first)
    locate(q, first, id=99)
    assert q.explain(second).location.frames == "new"


def test_the_oldest_locations_make_room(q, monkeypatch):
    monkeypatch.setattr(locations, "BYTES_MAX", 25_000)
    jobs = [leased(q) for _ in range(3)]
    for job in (jobs[0], jobs[1], jobs[0], jobs[2]):
        locate(q, job, frames="x" * 10_000)
    assert [q.explain(job).location is not None for job in jobs] == [True, False, True]
    with pytest.raises(Refused, match="frames"):
        locate(q, jobs[0], frames="x" * 10_001)


def test_a_token_locates_only_the_jobs_of_its_queues(start_node, tmp_path):
    callers = Callers(tmp_path)
    admin, mailer = callers.add("admin", "admin"), callers.add("mailer", "consumer", queues=("mail",))
    url = start_node(tokens=str(callers.path)).url
    with Client(url, token=admin) as operator, Client(url, token=mailer) as worker:
        own, other = leased(operator, "mail"), leased(operator)
        locate(worker, own)
        locate(worker, other)
        assert (worker.explain(own).location.frames, operator.explain(other).location) == (FRAMES, None)
