"""A job that depends on a job of another cluster is added there. Settings, workers and the status follow."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

from cqueue import Client, Refused, Worker
from cqueue.status_problems import KINDS
from tests.harness import preloaded
from tests.harness.processes import HOST, Ports, environment
from tests.server.web.clusters.two_clusters import Two
from tests.support import eventually

SECRET = "whsec_" + "a" * 32


@pytest.fixture(scope="module")
def two(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    """Both nodes, connected with each other."""
    with ExitStack() as cleanup:
        nodes = Two(tmp_path_factory.mktemp("two"), cleanup.enter_context(closing(Ports())), push_hosts=HOST)
        for node in (nodes.north, nodes.south):
            cleanup.callback(node.close)
        nodes.start_ready()
        yield nodes


@pytest.fixture(scope="module")
def parent(two: Two) -> int:
    """A concluded job of north."""
    two.north.call("PUT", "/jobs/enqueue", {"queue": "parents"})
    job = two.north.call("POST", "/jobs/dequeue", {"queue": "parents"}).body
    two.north.call("POST", f"/jobs/{job['id']}/conclude")
    return job["id"]


def add_children(two: Two, parent: int, queue: str, count: int = 1) -> Any:
    """The answer of south's node, which forwards the jobs to north."""
    return two.south.ask("PUT", "/jobs/enqueue", [{"queue": queue, "type": "sum", "depends_on": [parent]}] * count)


def take(two: Two, queue: str) -> list[Any]:
    """The jobs that north hands out now."""
    return two.north.call("POST", "/jobs/dequeue?cluster=north", {"queue": queue, "count": 9}).body["jobs"]


def cqueue(*words: str) -> list[str]:
    """The lines that a command prints."""
    done = preloaded.run(list(words), environment())
    assert done.returncode == 0, done.stderr
    return done.stdout.decode().splitlines()


def test_a_resume_and_a_later_limit_reach_the_jobs_in_the_other_cluster(two: Two, parent: int) -> None:
    """Whichever node is asked."""
    two.south.call("PATCH", "/queues/south-paused", {"paused": True, "max_attempts": 7})
    assert add_children(two, parent, "south-paused", 3).status == 201
    assert take(two, "south-paused") == []
    two.south.call("PATCH", "/queues/south-paused", {"max_in_progress": 2})
    two.north.call("POST", "/queues/south-paused/resume")
    assert [job["max_attempts"] for job in take(two, "south-paused")] == [7, 7]


def test_children_are_added_in_the_cluster_of_their_parent(two: Two) -> None:
    """With the settings of their queue, and without shared limits of the other cluster."""
    two.south.call("PATCH", "/queues/south-parts", {"max_attempts": 7})
    two.north.call("PUT", "/jobs/enqueue", {"queue": "wholes"})
    job = two.north.call("POST", "/jobs/dequeue", {"queue": "wholes"}).body
    path, report = f"/jobs/{job['id']}/release", {"lease_token": job["lease_token"], "children": "parts"}
    refused = two.south.ask("POST", path, report | {"enqueue": [{"shared_limit": "south-api"}]})
    assert refused.body["code"] == "several_clusters"
    two.south.call("POST", path, report | {"enqueue": [{"queue": "south-parts"}]})
    assert [(child["parent_id"], child["max_attempts"]) for child in take(two, "south-parts")] == [(job["id"], 7)]
    assert two.south.call("GET", f"/jobs/{job['id']}/children").body["unfinished"] == 1


def test_a_queue_that_is_first_configured_after_its_jobs_were_added_is_paused_there_too(two: Two, parent: int) -> None:
    """Its home had no such queue before."""
    assert add_children(two, parent, "south-late").status == 201
    two.south.call("POST", "/queues/south-late/pause")
    assert take(two, "south-late") == []


def test_a_limit_key_is_paused_and_resumed_in_each_cluster_with_jobs_of_its_queue(two: Two, parent: int) -> None:
    ada = {"limit_key": "ada"}
    two.north.call("POST", "/queues/south-keys/keys/pause", ada)
    assert two.north.call("GET", "/queues/south-keys/keys").body["keys"][0]["paused"]
    two.north.call("POST", "/jobs/enqueue", {"queue": "south-keys", "depends_on": [parent], **ada})
    assert take(two, "south-keys") == []
    two.south.call("POST", "/queues/south-keys/keys/resume", ada)
    assert len(take(two, "south-keys")) == 1


def test_the_depth_of_a_queue_is_limited_for_the_first_request(two: Two, parent: int) -> None:
    """The settings are copied before the jobs are added."""
    two.south.call("PATCH", "/queues/south-small", {"max_depth": 2})
    assert add_children(two, parent, "south-small", 3).body["code"] == "queue_full"


@pytest.mark.parametrize(
    ("queue", "settings"),
    [
        ("south-mortal", {"dead_letter_queue": "south-letters"}),
        ("south-pushed", {"push_url": f"http://{HOST}:9/", "push_secret": SECRET, "paused": True}),
    ],
)
def test_a_setting_that_cannot_work_there_is_named(
    two: Two, parent: int, queue: str, settings: dict[str, Any], wording
) -> None:
    """No job is added."""
    assert two.south.call("PATCH", f"/queues/{queue}", settings).status == 200
    refused = add_children(two, parent, queue).body
    assert (refused["code"], refused["detail"]) == ("several_clusters", wording)
    assert two.north.call("GET", f"/jobs/count?queue={queue}&cluster=north").body["matched"] == 0


def test_a_dead_letter_queue_that_is_set_later_is_paused_in_both_clusters(two: Two, parent: int) -> None:
    """The job dies in north, and its dead letter stays there."""
    [job_id] = add_children(two, parent, "south-early").body["ids"]
    two.south.call("POST", "/queues/south-parked/pause")
    two.south.call("PATCH", "/queues/south-early", {"dead_letter_queue": "south-parked"})
    take(two, "south-early")
    assert two.north.call("POST", f"/jobs/{job_id}/fail", {"retryable": False}).body["queue"] == "south-parked"
    assert take(two, "south-parked") == []


def test_a_worker_ends_after_the_last_job_in_any_cluster(two: Two, parent: int) -> None:
    """It asks the home of its queue, while a rate limit holds back the jobs in the other cluster."""
    two.south.call("PATCH", "/queues/south-slow", {"rate_per_second": 10, "rate_burst": 1})
    ids, ran = add_children(two, parent, "south-slow", 4).body["ids"], []
    worker = Worker(two.south.url, queues="south-slow")
    worker.job("sum")(lambda job, _context: ran.append(job.id))
    worker.run(until_empty=True)
    assert sorted(ran) == ids


def test_the_status_suggests_a_command_that_finds_the_jobs_in_the_other_cluster(two: Two) -> None:
    """The command works as it is printed."""
    job_id = two.north.call("PUT", "/jobs/enqueue", {"queue": "south-failing"}).body["id"]
    two.north.call("POST", "/jobs/dequeue", {"queue": "south-failing"})
    two.north.call("POST", f"/jobs/{job_id}/fail", {"error": "broken", "retryable": False})
    lines = [line for line in cqueue("status", "--node", two.north.url) if "--queue south-failing" in line]
    assert [json.loads(job)["id"] for job in cqueue(*shlex.split(lines[-1])[1:], "--json")] == [job_id]


def test_both_nodes_report_a_job_that_has_died_outside_the_home_of_its_queue(two: Two, parent: int) -> None:
    """Each entry names the cluster that has the job."""
    [job_id] = add_children(two, parent, "south-away").body["ids"]
    take(two, "south-away")
    two.north.call("POST", f"/jobs/{job_id}/fail", {"retryable": False})
    for node in (two.north, two.south):
        status = node.call("GET", "/status").body
        troubles = [each for each in status["failing"] + status["attention"] if each["queue"] == "south-away"]
        assert [(each["cluster"], each["dead"]) for each in troubles] == [("north", 1)]


def test_a_stream_adds_jobs_with_the_settings_of_their_home(two: Two, parent: int, wording) -> None:
    """A refusal fails only its own message."""
    two.south.call("PATCH", "/queues/south-streamed", {"max_attempts": 7})
    two.south.call("PATCH", "/queues/south-lettered", {"dead_letter_queue": "south-letters"})
    with Client(two.north.url) as client, client.stream(credit=0) as stream:
        with pytest.raises(Refused) as raised:
            stream.enqueue(queue="south-lettered", depends_on=[parent])
        assert (raised.value.code, raised.value.detail) == ("several_clusters", wording)
        assert client.get(stream.enqueue(queue="south-streamed", depends_on=[parent])).max_attempts == 7


def test_while_the_home_is_down_only_a_queue_with_a_copy_gets_jobs(two: Two, parent: int, wording) -> None:
    """The status names the silent cluster, and a worker cannot know whether jobs are left."""
    two.south.call("PATCH", "/queues/south-copied", {"max_attempts": 2})
    add_children(two, parent, "south-copied")
    assert two.south.stop() == 0
    try:
        jobs = [{"queue": queue, "depends_on": [parent]} for queue in ("south-copied", "south-unknown")]
        assert [two.ask("PUT", "/jobs/enqueue", job)[0] for job in jobs] == [201, 503]
        with Client(two.north.url) as client:
            client.enqueue(queue="gathers")
            job = client.dequeue(queue="gathers")
        report = {"lease_token": job.lease_token, "enqueue": [{"queue": "south-unknown"}]}
        for verb, fields in (("progress", {"children": "parts"}), ("conclude", {})):
            assert two.north.ask("POST", f"/jobs/{job.id}/{verb}", report | fields).body["code"] == "queue_full"
        assert two.ask("POST", "/jobs/left", {"queue": "south-copied"})[0] == 503
        lines = cqueue("status", "--node", two.north.url)
        problem = KINDS["cluster_unreachable"].message.partition("{")[0]
        assert [line for line in lines if problem in line] == wording
    finally:
        two.start_ready()


def test_a_pause_fails_while_a_cluster_with_a_waiting_job_of_the_queue_is_down(two: Two, parent: int) -> None:
    """Otherwise that job would run later. The operator can pause the queue in one cluster."""
    jobs = [{"queue": "south-held", "delay_seconds": 3600}, {"queue": "south-sign"}]
    two.north.call("PUT", "/jobs/enqueue", [job | {"depends_on": [parent]} for job in jobs])
    # South learns of both queues together.
    eventually(lambda: two.south.ask("POST", "/jobs/dequeue", {"queue": "south-sign"}).status == 200)
    assert two.north.stop() == 0
    try:
        paths = ["south-held/pause", "south-held/pause?cluster=south", "south-other/pause"]
        assert [two.south.ask("POST", f"/queues/{path}").status for path in paths] == [503, 200, 200]
        # The same holds for the actions of SQS whose result would be wrong without that job.
        count = {"AttributeNames": ["ApproximateNumberOfMessagesDelayed"]}
        for action, fields in (("PurgeQueue", {}), ("DeleteQueue", {}), ("GetQueueAttributes", count)):
            headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
            bodies = [{"QueueUrl": queue, **fields} for queue in ("south-held", "south-other")]
            two.south.call("PATCH", "/queues/south-other", {"max_attempts": 2})  # so that it exists
            assert [two.south.ask("POST", "/", body, headers).status for body in bodies] == [503, 200]
    finally:
        two.start_ready()


def test_a_dry_run_counts_descendants_and_a_location_arrives_in_the_other_cluster(two: Two) -> None:
    with Client(two.north.url) as client:
        client.enqueue(queue="south-family")
        job = client.dequeue(queue="south-family")
        client.progress(job, enqueue=[{"queue": "south-family"}] * 2, children="parts")
        found = two.north.call("POST", "/jobs/cancel", {"ids": [job.id], "dry_run": True})
        assert found.body == {"results": [{"id": job.id, "status": "IN_PROGRESS"}], "cancelled_descendants": 2}
        located = {"id": job.id, "lease_token": job.lease_token, "frames": "here", "held_seconds": 0}
        two.north.call("POST", "/consumers/check-in", {"jobs": [located]})
        assert client.explain(job).location.frames == "here"
        client.purge(job, force=True)


def test_an_erasure_reaches_both_clusters(two: Two) -> None:
    """By filter and by id, whichever node is asked."""
    with Client(two.south.url) as client:
        ids = [client.enqueue(queue=name, tags={"customer": who}).id for who in "ab" for name in ("x", "south-x")]
        assert client.erase_where(tags={"customer": "a"}, dry_run=True).jobs == 2
        for erased in (client.erase_where(tags={"customer": "a"}), client.erase(ids[3:]), client.erase(ids[2:])):
            assert (erased.complete, erased.jobs > 0) == (True, True)
        assert {two.north.ask("GET", f"/jobs/{job_id}").status for job_id in ids} == {410}
