"""Workers, push targets and schedules of two clusters. The program that uses them knows only the node of north."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from cqueue import AsyncClient, Client, Context, Job, Worker
from cqueue.server.core.types.id_ranges import number_of
from tests.client.wire import Wire, in_loop
from tests.harness.https import request
from tests.harness.processes import Ports
from tests.server.web.clusters.two_clusters import OLD_FILE, Two
from tests.server.web.push.receiver import HOST, Receiver
from tests.support import eventually
from tests.worker.running import running


@pytest.fixture
def two(subprocesses: None, ports: Ports, cleanup: ExitStack, tmp_path: Path) -> Two:
    """Both nodes, connected with each other. The queues `moving-*` are in north."""
    nodes = Two(tmp_path, ports, push_hosts=HOST)
    nodes.file.write_text(nodes.file.read_text().replace('"moving-*" = "south"', '"moving-*" = "north"'))
    for node in (nodes.north, nodes.south):
        cleanup.callback(node.close)
    nodes.start_ready()
    return nodes


def test_large_jobs_of_both_clusters_are_passed_on_and_merged_whole(two):
    large = {queue: f'"{queue}" é' * 50_000 for queue in ("a", "south-a")}
    for queue in [*large, *large]:
        assert two.ask("PUT", "/jobs/enqueue", {"queue": queue, "payload": large[queue]})[0] == 201
    assert [job["payload"] for job in two.ask("GET", "/jobs?queue=south-a")[1]["jobs"]] == [large["south-a"]] * 2
    first = two.ask("POST", "/jobs/dequeue", {"queue": "south-a"})[1]
    body = {"lease_token": first["lease_token"], "next": {"queues": list(large), "count": 3}}
    both = two.ask("POST", f"/jobs/{first['id']}/conclude", body)[1]
    assert [job["payload"] for job in (*both["next"], both["job"])] == [large["a"]] * 2 + [large["south-a"]] * 2


def test_the_status_reads_the_large_response_of_another_cluster(two):
    for number in range(600):
        schedule = {"cron": "0 3 1 1 *", "job": {"queue": "south-a"}}
        assert two.south.ask("PUT", f"/schedules/{number:0120}", schedule, OLD_FILE).status < 300
    assert two.ask("GET", "/status")[0] == 200


@pytest.mark.realtime
def test_a_worker_empties_queues_of_several_clusters(two: Two) -> None:
    """It keeps the leases of both while a handler takes longer than one."""
    worker = Worker(two.north.url, queues=["south-a", "a"], concurrency=4, lease_seconds=1)
    seen: list[int] = []

    @worker.job
    def handle(job: Job, context: Context) -> dict[str, int]:
        if job.payload == "slow":
            time.sleep(3)
        context.progress(50)
        seen.append(job.id)
        return {"attempt": job.attempt}

    with Client(two.north.url) as client:
        ids = [
            client.enqueue(queue=queue, payload=payload).id
            for payload in ("slow", *range(20))
            for queue in ("a", "south-a")
        ]
        worker.run(until_empty=True)
        assert sorted(seen) == sorted(ids)
        assert {number_of(job_id) for job_id in ids} == {0, 1}
        assert {(job.status, job.result["attempt"]) for job in map(client.get, ids)} == {("CONCLUDED", 1)}


def test_a_worker_takes_no_queue_of_another_cluster_for_mistyped(two: Two, caplog: pytest.LogCaptureFixture) -> None:
    """Although the list of queues has only those of one."""
    caplog.set_level("WARNING", "cqueue.worker")
    for queue in ("south-mail", "souths-mail"):
        two.ask("PUT", "/jobs/enqueue", {"queue": queue})
    worker = Worker(two.north.url, queues=["south-mail", "souths-mails"])
    worker.job(lambda _job, _context: None)
    with running(worker):
        eventually(lambda: "queue_without_jobs" in caplog.text)
    assert "queue=south-mail " not in caplog.text


def test_a_cluster_that_hangs_holds_back_no_jobs_of_others(two: Two) -> None:
    """Its own jobs are handed out when it answers again, and none stays with a request that went on without it."""
    held = two.ask("PUT", "/jobs/enqueue", {"queue": "south-a"})[1]["id"]
    ids = two.ask("PUT", "/jobs/enqueue", [{"queue": "a"}] * 2)[1]["ids"]
    wanted = {"queues": ["south-a", "a"]}
    two.south.pause()
    try:
        assert [two.ask("POST", "/jobs/dequeue", {**wanted, "wait": 0})[1]["id"] for _ in ids] == ids
    finally:
        two.south.resume()
    job = eventually(lambda: two.ask("POST", "/jobs/dequeue", {**wanted, "wait": 5})[1])
    assert (job["id"], job["attempt"]) == (held, 1)


@pytest.mark.parametrize("what", ["node", "replica"])
def test_a_consumer_of_a_cluster_that_hangs_learns_so_soon(two: Two, what: str, wording) -> None:
    """However long it wants to wait, whatever it asks, and from the first request on. It loses no job."""
    held = two.ask("PUT", "/jobs/enqueue", {"queue": "south-a"})[1]["id"]
    if what == "node":
        two.south.pause()
    else:
        os.kill(two.south.replica_pid, signal.SIGSTOP)
    try:
        for path, body in (("/jobs/dequeue", {"queue": "south-a", "wait": 60}), (f"/jobs/{held}?wait=60", None)):
            begun_s = time.monotonic()
            status, problem = two.ask("GET" if body is None else "POST", path, body)
            assert (status, problem["detail"]) == (503, wording)
            assert time.monotonic() < begun_s + 30
    finally:
        two.south.resume()
    wanted = {"queue": "south-a", "wait": 5}
    assert eventually(lambda: two.ask("POST", "/jobs/dequeue", wanted)[1].get("attempt")) == 1


@pytest.mark.realtime
def test_a_job_that_comes_when_its_consumer_has_left_is_returned(two: Two) -> None:
    """Although the cluster that has it has sent it already."""
    with socket.create_connection((HOST, two.north.port)) as consumer:
        consumer.sendall(request("POST", "/jobs/dequeue", {"queue": "south-a", "wait": 20}))
        eventually(lambda: two.south.ask("GET", "/cluster").body["consumers_waiting"])
        two.north.pause()
        job_id = two.south.ask("PUT", "/jobs/enqueue", {"queue": "south-a"}).body["id"]
        eventually(lambda: two.south.ask("GET", f"/jobs/{job_id}").body["status"] == "IN_PROGRESS")
    two.north.resume()
    eventually(lambda: two.south.ask("GET", f"/jobs/{job_id}").body["status"] == "QUEUED")


@pytest.mark.realtime
def test_a_worker_goes_on_with_the_jobs_of_one_cluster_while_the_other_is_down(two: Two) -> None:
    """It keeps their leases and reports them. The outcomes of the others are reported when their cluster is back."""
    worker = Worker(two.north.url, queues=["south-a", "a"], concurrency=4, lease_seconds=3)
    begun, is_down = threading.Semaphore(0), threading.Event()
    runs: list[int] = []

    @worker.job
    def handle(job: Job, _: Context) -> None:
        runs.append(job.id)
        if job.payload is not None:
            begun.release()
            is_down.wait()
            time.sleep(job.payload)

    def are_concluded(ids: list[int]) -> bool:
        return all(two.ask("GET", f"/jobs/{job_id}")[1]["status"] == "CONCLUDED" for job_id in ids)

    with running(worker):
        held = [two.ask("PUT", "/jobs/enqueue", {"queue": "south-a", "payload": 0})[1]["id"]]
        ids = [two.ask("PUT", "/jobs/enqueue", {"queue": "a", "payload": seconds})[1]["id"] for seconds in (0, 8)]
        for _ in range(3):
            begun.acquire()
        two.south.kill()
        is_down.set()
        ids += two.ask("PUT", "/jobs/enqueue", [{"queue": "a"}] * 20)[1]["ids"]
        eventually(lambda: are_concluded(ids))
        two.south.start_ready()
        eventually(lambda: are_concluded(held), ignoring=KeyError)
    assert [runs.count(job_id) for job_id in ids] == [1] * len(ids)


def test_a_worker_names_the_cluster_that_is_down(two: Two, caplog: pytest.LogCaptureFixture, wording) -> None:
    """Its own node can be reached."""
    caplog.set_level("WARNING", "cqueue.worker")
    worker = Worker(two.north.url, queue="south-a")
    worker.job(lambda _job, _context: None)
    two.south.kill()
    with running(worker):
        why = eventually(lambda: re.search(r"no_node_reached .*?why=(.*)", caplog.text))[1]
    assert why == wording


def test_tasks_that_enqueue_for_several_clusters_share_requests(two: Two) -> None:
    """The nodes refuse one for both, so each cluster gets its own."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        queues = ["a", "south-a"] * 100
        added = await asyncio.gather(*(client.enqueue(queue=queue) for queue in queues))
        assert [number_of(each.id) for each in added] == [0, 1] * 100
        assert len(wire.sent) < 20

    in_loop(two.north.url, use)


def test_worker_push_and_schedule_go_on_while_their_queues_move(two: Two) -> None:
    """Each job is done once, in the cluster that has it."""
    done: list[int] = []
    worker = Worker(two.north.url, queue="moving-work", concurrency=2)

    @worker.job
    def handle(job: Job, _: Context) -> None:
        time.sleep(0.01)
        done.append(job.id)

    def enqueue_some() -> None:
        for queue in ("moving-work", "moving-push"):
            ids[queue] += [added.id for added in client.enqueue_many([{"queue": queue}] * 50)]

    ids: dict[str, list[int]] = {"moving-work": [], "moving-push": []}
    with Receiver() as receiver, Client(two.north.url, timeout_s=60) as client:
        for cluster in ("north", "south"):
            assert two.ask("PATCH", f"/queues/moving-push?cluster={cluster}", receiver.target())[0] == 200
        tick = {"every_seconds": 1, "job": {"queue": "moving-work", "type": "tick"}}
        assert two.ask("PUT", "/schedules/moving-tick", tick)[0] in {200, 201}
        with running(worker):
            enqueue_some()
            two.file.write_text(two.file.read_text().replace('"moving-*" = "north"', '"moving-*" = "south"'))
            two.start_ready()
            enqueue_some()
            assert two.ask("PUT", "/schedules/moving-tick", tick)[0] in {200, 201}
            assert two.ask("GET", "/schedules/moving-tick?cluster=north")[0] == 404
            eventually(lambda: set(ids["moving-work"]) <= set(done) and set(ids["moving-push"]) <= set(receiver.ids))
            before = len(done)
            eventually(lambda: len(done) > before + 1)
    for queue, found in (("moving-work", done), ("moving-push", receiver.ids)):
        assert {number_of(job_id) for job_id in ids[queue]} == {0, 1}
        assert len(found) == len(set(found))
