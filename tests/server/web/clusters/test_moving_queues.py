"""Clients of queues that have jobs in the cluster north, while south gets the new ones. All ask the node of north.

Jobs reach north as if its node had an older file.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import urllib3

from cqueue import Client, Refused
from cqueue.server.core.types.id_ranges import first_id, number_of
from tests.harness.processes import Ports
from tests.server.web.clusters.two_clusters import OLD_FILE, Two
from tests.support import eventually

SOUTH = first_id(1)


@pytest.fixture(scope="module")
def two(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    """Both nodes, connected with each other, and shared by the tests of this module."""
    yield from connected(tmp_path_factory.mktemp("two"))


@pytest.fixture
def own_two(tmp_path: Path) -> Iterator[Two]:
    """Nodes for a test that freezes one of them. For some seconds afterwards, each node leaves the other one out."""
    yield from connected(tmp_path)


def connected(directory: Path) -> Iterator[Two]:
    with ExitStack() as cleanup:
        ports = Ports()
        cleanup.callback(ports.close)
        nodes = Two(directory, ports)
        for node in (nodes.north, nodes.south):
            cleanup.callback(node.close)
        nodes.start_ready()
        yield nodes


def add_old(two: Two, queue: str, count: int = 1) -> list[int]:
    """Add jobs to a queue of south in north, and wait until the node knows of them; their ids."""
    ids: list[int] = two.north.ask("PUT", "/jobs/enqueue", [{"queue": queue}] * count, OLD_FILE).body["ids"]
    until_known(two)
    return ids


def until_known(two: Two) -> None:
    """Wait until the node knows of all old jobs: it finds the last one."""
    queue = f"south-{uuid4()}"
    two.north.ask("PUT", "/jobs/enqueue", {"queue": queue}, OLD_FILE)
    eventually(lambda: two.ask("POST", "/jobs/dequeue", {"queue": queue, "wait": 10})[0] == 200)


class Queue:
    """A queue for clients of SQS, which exists in both clusters."""

    def __init__(self, two: Two, name: str, **attributes: str) -> None:
        self.name, self._two = name, two
        for headers in (None, OLD_FILE):
            self.call("CreateQueue", headers, QueueName=name, Attributes=attributes)

    def call(self, action: str, more: dict[str, str] | None = None, **parameters: Any) -> Any:
        """Call an action, and return its result or the name of its error."""
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"} | (more or {})
        answer = self._two.north.ask("POST", "/", {"QueueUrl": self.name, **parameters}, headers)
        return answer.body if answer.status == 200 else answer.body["__type"].rpartition("#")[2]

    def send(self, text: str, more: dict[str, str] | None = None, **parameters: Any) -> None:
        """Send a message."""
        self.call("SendMessage", more, MessageBody=text, **parameters)

    def receive(self, **parameters: Any) -> list[Any]:
        """Receive messages."""
        found: list[Any] = self.call("ReceiveMessage", **parameters).get("Messages", [])
        return found

    def messages(self) -> str:
        """How many messages consumers can get."""
        shown = self.call("GetQueueAttributes", AttributeNames=["All"])
        return str(shown["Attributes"]["ApproximateNumberOfMessages"])


@pytest.mark.parametrize("cluster", ["north", "south"])
def test_a_consumer_that_waits_gets_a_job_from_wherever_it_arrives(two: Two, cluster: str) -> None:
    """At the node of either cluster, and long before its wait ends. Others go on waiting."""
    found: list[int] = []
    node = two.north if cluster == "north" else two.south

    def consume() -> None:
        found.append(node.ask("POST", "/jobs/dequeue", {"queue": "south-late", "wait": 20}).body["id"])

    consumers = [threading.Thread(target=consume) for _ in range(2)]
    for consumer in consumers:
        consumer.start()
    eventually(lambda: two.south.ask("GET", "/cluster").body["consumers_waiting"] == 2)
    [old] = add_old(two, "south-late")
    eventually(lambda: found == [old])
    new = two.ask("PUT", "/jobs/enqueue", {"queue": "south-late"})[1]["id"]
    for consumer in consumers:
        consumer.join()
    assert found == [old, new]


def test_one_dequeue_takes_the_jobs_of_both_clusters(two: Two) -> None:
    """The older ones first, up to its count."""
    old = add_old(two, "south-many", 2)
    new = two.ask("PUT", "/jobs/enqueue", [{"queue": "south-many"}] * 3)[1]["ids"]
    jobs = two.ask("POST", "/jobs/dequeue", {"queue": "south-many", "count": 4})[1]["jobs"]
    assert [job["id"] for job in jobs] == old + new[:2]
    held = [{"id": job["id"], "lease_token": job["lease_token"], "result": 1.10} for job in jobs]
    status, answer = two.ask("POST", "/jobs/conclude", {"jobs": held, "next": {"queue": "south-many"}})
    assert (status, answer["next"]["id"]) == (200, new[2])


def test_a_change_of_a_queue_reaches_both_clusters(two: Two) -> None:
    """Such as a pause, and its end."""
    add_old(two, "south-paused")
    two.ask("PUT", "/jobs/enqueue", {"queue": "south-paused"})
    for verb, is_paused in (("pause", True), ("resume", False)):
        assert two.ask("POST", f"/queues/south-paused/{verb}")[1]["paused"] is is_paused
        for name in ("north", "south"):
            assert two.ask("GET", f"/queues/south-paused?cluster={name}")[1]["paused"] is is_paused


def test_a_change_of_matching_jobs_reaches_both_clusters(two: Two) -> None:
    """And counts them all."""
    add_old(two, "south-purged-jobs", 2)
    two.ask("PUT", "/jobs/enqueue", [{"queue": "south-purged-jobs"}] * 3)
    assert two.ask("POST", "/jobs/cancel", {"filter": {"queue": "south-purged-jobs"}}) == (
        200,
        {"matched": 5, "done": True},
    )


def test_dead_letters_of_both_clusters_are_found_by_their_source(two: Two) -> None:
    """Although their queue is another one."""
    settings = {"max_attempts": 1, "dead_letter_queue": "south-dead"}
    two.north.ask("PATCH", "/queues/south-source", settings, OLD_FILE)
    add_old(two, "south-source")
    held = two.ask("POST", "/jobs/dequeue", {"queue": "south-source"})[1]
    two.ask("POST", f"/jobs/{held['id']}/fail", {"lease_token": held["lease_token"]})
    redriven = two.ask("POST", "/jobs/redrive", {"filter": {"dead_letter_source": "south-source"}})
    assert redriven == (200, {"matched": 1, "done": True})


def test_a_schedule_is_found_in_the_cluster_that_has_it_until_it_is_set_again(two: Two) -> None:
    """Then it belongs to its home alone."""
    hourly = {"every_seconds": 3600, "job": {"queue": "south-tick"}}
    two.north.ask("PUT", "/schedules/south-tick", hourly, OLD_FILE)
    for node in (two.north, two.south):
        assert node.ask("GET", "/schedules/south-tick").status == 200
    assert two.ask("POST", "/schedules/south-tick/pause")[1]["paused"] is True
    assert two.ask("PUT", "/schedules/south-tick", hourly)[0] in {200, 201}
    for cluster, status in (("north", 404), ("south", 200)):
        assert two.ask("GET", f"/schedules/south-tick?cluster={cluster}")[0] == status


def test_clients_of_sqs_get_the_messages_of_both_clusters(two: Two) -> None:
    """First the old ones. They delete and release each by its receipt, also in one batch."""
    queue = Queue(two, "south-sqs")
    attributes = {"size": {"DataType": "Binary", "BinaryValue": "AAEC"}}
    queue.send("old", OLD_FILE, MessageAttributes=attributes)
    queue.send("new")
    until_known(two)
    eventually(lambda: queue.messages() == "2")
    got = [queue.receive(MessageAttributeNames=["All"])[0] for _ in range(2)]
    assert got[0]["MessageAttributes"] == attributes
    assert [message["Body"] for message in got] == ["old", "new"]
    handles = [message["ReceiptHandle"] for message in got]
    assert [number_of(int(handle.partition(".")[0])) for handle in handles] == [0, 1]
    entries = [{"Id": str(at), "ReceiptHandle": handle, "VisibilityTimeout": 0} for at, handle in enumerate(handles)]
    assert queue.call("ChangeMessageVisibilityBatch", Entries=entries)["Successful"] == [{"Id": "0"}, {"Id": "1"}]

    until_known(two)
    assert queue.messages() == "2"
    handles = [queue.receive()[0]["ReceiptHandle"] for _ in range(2)]
    assert queue.call("DeleteMessage", ReceiptHandle=handles[0]) == {}
    batch = [{"Id": str(at), "ReceiptHandle": handle} for at, handle in enumerate([*handles, "none"])]
    deleted = queue.call("DeleteMessageBatch", Entries=batch)
    assert (deleted["Successful"], deleted["Failed"][0]["Code"]) == (
        [{"Id": "0"}, {"Id": "1"}],
        "ReceiptHandleIsInvalid",
    )
    for cluster in ("north", "south"):
        counted = two.ask("GET", f"/jobs/count?queue=south-sqs&status=CONCLUDED&cluster={cluster}")
        assert counted[1]["matched"] == 1
    assert queue.receive() == []


def test_a_stream_gets_the_jobs_of_its_cluster(two: Two, wording) -> None:
    """One for queues that have jobs only in another cluster is refused."""
    add_old(two, "south-stream")
    new = two.ask("PUT", "/jobs/enqueue", {"queue": "south-stream"})[1]["id"]
    with Client(two.south.url) as client, client.stream(queue="south-stream") as stream:
        job = next(stream)
        assert job.id == new
        assert stream.conclude_many([job])[0].status == "CONCLUDED"
    refused = pytest.raises(Refused)
    with Client(two.north.url) as client, client.stream(queue="south-empty") as stream, refused as raised:
        next(stream)
    assert raised.value.detail == wording


def test_the_older_protocol_of_sqs_does_the_same(two: Two) -> None:
    """With forms and XML."""
    queue = Queue(two, "south-xml")
    queue.send("old", OLD_FILE)
    eventually(lambda: queue.messages() == "1")
    form = f"Action=ReceiveMessage&QueueUrl={queue.name}&AttributeName.1=All"
    header = {"Content-Type": "application/x-www-form-urlencoded"}
    received, nothing = (urllib3.request("POST", two.north.url, body=form, headers=header).data for _ in range(2))
    assert b"<Body>old</Body>" in received
    assert b"<ReceiveMessageResponse" in nothing


def test_a_client_of_sqs_that_waits_gets_a_message_from_wherever_it_arrives(two: Two) -> None:
    """The next message is for the next client."""
    queue = Queue(two, "south-wait")
    for more in (OLD_FILE, None):
        found: list[Any] = []
        consumer = threading.Thread(target=lambda found=found: found.extend(queue.receive(WaitTimeSeconds=20)))
        consumer.start()
        eventually(lambda: two.south.ask("GET", "/cluster").body["consumers_waiting"])
        queue.send("late", more)
        consumer.join()
        assert [message["Body"] for message in found] == ["late"]


def test_a_repeated_attempt_receives_the_same_messages_of_a_fifo_queue(two: Two) -> None:
    """Also after it found nothing at the first cluster that it asked."""
    queue = Queue(two, "south-wait.fifo", FifoQueue="true")
    queue.send("a", MessageGroupId="1", MessageDeduplicationId="1")
    first, again = (queue.receive(ReceiveRequestAttemptId="try", WaitTimeSeconds=1) for _ in range(2))
    assert (len(first), again) == (1, first)


def test_messages_are_not_moved_to_a_queue_of_another_cluster(two: Two, wording) -> None:
    """The error names the clusters."""
    arns = [f"arn:aws:sqs:us-east-1:000000000000:{name}" for name in ("south-dead", "mail")]
    headers = {"X-Amz-Target": "AmazonSQS.StartMessageMoveTask", "Content-Type": "application/x-amz-json-1.0"}
    for source, target in (arns, arns[::-1]):
        answer = two.north.ask("POST", "/", {"SourceArn": source, "DestinationArn": target}, headers)
        assert answer.body["message"] == wording


def test_purging_and_deleting_a_queue_of_sqs_reaches_both_clusters(two: Two) -> None:
    """Both have it until then."""
    queue = Queue(two, "south-sqs-purged")
    for more in (None, OLD_FILE):
        queue.send("old", more)
    eventually(lambda: queue.messages() == "2")
    assert queue.call("PurgeQueue") == {}
    eventually(lambda: queue.messages() == "0")
    assert "south-sqs-purged" in str(queue.call("ListQueues", QueueNamePrefix="south-sqs-p"))
    assert queue.call("DeleteQueue") == {}
    assert queue.call("ListQueues", QueueNamePrefix="south-sqs-p") == {}
    assert queue.call("SendMessage", MessageBody="new") == "QueueDoesNotExist"
    assert queue.call("DeleteQueue") == queue.call("GetQueueAttributes") == "QueueDoesNotExist"


def test_a_client_with_a_dequeue_key_goes_on_after_a_job_of_its_nodes_cluster(two: Two) -> None:
    """The answer has one index, which the next key needs."""
    two.ask("PUT", "/jobs/enqueue", [{"queue": "keyed"}] * 2)
    index = 0
    for number in (1, 2):
        key = {"Dequeue-Key": f"{uuid4()}.{number}.{index}"}
        answer = two.north.ask("POST", "/jobs/dequeue", {"queues": ["keyed", "south-keyed"]}, key)
        assert answer.status == 200
        index = int(answer.headers["x-cqueue-index"])


def test_jobs_of_both_clusters_are_updated_in_one_request(two: Two) -> None:
    """Only a move needs one cluster."""
    ids = [two.ask("PUT", "/jobs/enqueue", {"queue": queue})[1]["id"] for queue in ("updated", "south-updated")]
    assert two.ask("POST", "/jobs/update", {"ids": ids, "changes": {"priority": 7}})[0] == 200
    assert [two.ask("GET", f"/jobs/{job_id}")[1]["priority"] for job_id in ids] == [7, 7]
    refused = two.ask("POST", "/jobs/update", {"ids": ids, "changes": {"queue": "updated"}})[1]
    assert refused["code"] == "several_clusters"


def test_a_job_waits_in_the_cluster_of_the_job_on_which_it_depends(two: Two) -> None:
    """A consumer of its queue gets it from there."""
    parent = two.ask("PUT", "/jobs/enqueue", {"queue": "first"})[1]["id"]
    child = two.ask("PUT", "/jobs/enqueue", {"queue": "south-second", "depends_on": [parent]})[1]["id"]
    held = two.ask("POST", "/jobs/dequeue", {"queue": "first"})[1]
    assert two.ask("POST", f"/jobs/{parent}/conclude", {"lease_token": held["lease_token"]})[0] == 200
    assert two.ask("POST", "/jobs/dequeue", {"queue": "south-second", "wait": 10})[1]["id"] == child
    assert number_of(child) == 0


@pytest.mark.usefixtures("subprocesses")
def test_a_change_fails_while_a_cluster_with_jobs_of_the_queue_is_silent(own_two: Two, wording) -> None:
    """The same goes for a schedule that it has. All others can be changed."""
    two = own_two
    tick = {"every_seconds": 60, "job": {"queue": "ticking"}}
    assert two.south.ask("PUT", "/schedules/ticking", tick, OLD_FILE).status == 200
    two.south.ask("PUT", "/jobs/enqueue", [{"queue": "paused"}] * 2, OLD_FILE)
    # North gets one of the jobs only after south has told it of them, and so of the schedule.
    assert two.ask("POST", "/jobs/dequeue", {"queue": "paused", "wait": 30})[0] == 200
    two.south.pause()
    try:
        changes = (("POST", "/queues/paused/pause"), ("POST", "/jobs/cancel"), ("PUT", "/schedules/ticking"))
        bodies = (None, {"filter": {"queue": "paused"}}, tick)
        for (method, path), body in zip(changes, bodies, strict=True):
            status, problem = two.ask(method, path, body)
            assert (status, problem["code"]) == (503, "not_ready"), path
            assert problem["detail"] == wording
        assert two.ask("POST", "/queues/others/pause")[0] == 200
        assert two.ask("PUT", "/schedules/other", tick)[0] == 200
    finally:
        two.south.resume()


def test_only_the_cluster_of_its_receiver_gets_the_value_of_a_message(two: Two) -> None:
    """The queue has moved to south, but one workflow is still in north. Another starts with its first message."""
    old, new = ({"queue": "south-chats", "unique_key": key} for key in ("old", "new"))
    two.north.ask("PUT", "/jobs/enqueue", old, OLD_FILE)
    until_known(two)
    for node in (two.north, two.south):
        with Client(node.url) as client:
            receivers = [client.send("say", f"secret of {job['unique_key']}", start=job) for job in (old, new)]
            assert [number_of(sent.id) for sent in receivers] == [0, 1]
            assert [sent.repeated_answers for sent in receivers] == [0, 0]
    for cluster, own, other in (("north", b"old", b"new"), ("south", b"new", b"old")):
        stored = b"".join(path.read_bytes() for path in (two.file.parent / cluster).rglob("*") if path.is_file())
        assert (b"secret of " + own in stored, b"secret of " + other in stored) == (True, False)
