"""Two clusters of one node each that answer as one. All clients ask the node of the cluster north."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from websockets.sync.client import connect
from websockets.typing import Subprotocol

from cqueue.server.core.types.id_ranges import first_id
from cqueue.server.web.auth import api_tokens
from tests.harness import preloaded
from tests.harness.client import NotSent
from tests.harness.https import DevCa
from tests.harness.processes import HOST, Node, Ports, environment
from tests.server.web.clusters.two_clusters import Two
from tests.server.web.routes.event_stream import following
from tests.server.web.stream.client import JSON
from tests.support import eventually

SOUTH = first_id(1)


@pytest.fixture(scope="module")
def two(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    """Both nodes, connected with each other."""
    with ExitStack() as cleanup:
        ports = Ports()
        cleanup.callback(ports.close)
        directory = tmp_path_factory.mktemp("two")
        before = Node(ports, directory / "before.log", {"data_dir": str(directory / "north")})
        cleanup.callback(before.close)
        before.start_ready()
        assert before.call("PUT", "/jobs/enqueue", [{"queue": "moving-a"}] * 2).body == {"ids": [1, 2]}
        assert before.stop() == 0
        nodes = Two(directory, ports)
        for node in (nodes.north, nodes.south):
            cleanup.callback(node.close)
        nodes.start_ready()
        yield nodes


def test_a_job_goes_to_the_cluster_of_its_queue_and_is_found_by_its_id(two: Two) -> None:
    """Its whole life takes place there, while the client asks another one."""
    status, added = two.ask("PUT", "/jobs/enqueue", {"queue": "south-a", "payload": {"to": "ada"}})
    assert (status, added["id"] >= SOUTH) == (201, True)
    status, job = two.ask("POST", "/jobs/dequeue", {"queue": "south-a"})
    assert (status, job["id"], job["payload"]) == (200, added["id"], {"to": "ada"})
    assert two.ask("POST", f"/jobs/{job['id']}/progress", {"percent": 50})[0] == 200
    assert two.ask("POST", f"/jobs/{job['id']}/conclude", {"lease_token": job["lease_token"]})[0] == 200
    assert two.ask("GET", f"/jobs/{job['id']}")[1]["status"] == "CONCLUDED"
    assert two.south.ask("GET", f"/jobs/{job['id']}").body["status"] == "CONCLUDED"
    assert two.ask("GET", f"/jobs/{job['id']}/history")[0] == 200
    assert two.ask("GET", "/queues/south-a")[1]["name"] == "south-a"


def test_jobs_of_several_clusters_are_settled_in_one_request(two: Two) -> None:
    """The outcomes are in the order of the request."""
    ids = [two.ask("PUT", "/jobs/enqueue", {"queue": queue})[1]["id"] for queue in ("south-b", "b", "south-b")]
    assert two.ask("POST", "/jobs/answer", {"ids": ids, "name": "limit", "value": 2**70})[0] == 200
    assert [two.ask("GET", f"/jobs/{job_id}")[1]["steps"][0]["value"] for job_id in ids] == [2**70] * 3
    status, answer = two.ask("POST", "/jobs/cancel", {"ids": [*ids, 10**14 - 1]})
    assert status == 200
    assert [result["id"] for result in answer["results"]] == [*ids, 10**14 - 1]
    assert [result.get("status") for result in answer["results"]] == ["CANCELLED"] * 3 + [None]


def test_a_consumer_of_several_clusters_gets_all_jobs(two: Two) -> None:
    """In the order of its queues; then it waits at both clusters."""
    wanted = {"queues": ["south-c", "c"]}
    for queue in ("c", "south-c"):
        two.ask("PUT", "/jobs/enqueue", {"queue": queue})
    assert [two.ask("POST", "/jobs/dequeue", wanted)[1]["queue"] for _ in range(2)] == ["south-c", "c"]
    assert two.ask("POST", "/jobs/dequeue", {**wanted, "wait": 0}) == (204, None)
    for queue in ("c", "south-c"):
        found: list[Any] = []
        consumer = threading.Thread(
            target=lambda found=found: found.append(two.ask("POST", "/jobs/dequeue", {**wanted, "wait": 20}))
        )
        consumer.start()
        eventually(
            lambda: all(node.ask("GET", "/cluster").body["consumers_waiting"] for node in (two.north, two.south))
        )
        two.ask("PUT", "/jobs/enqueue", {"queue": queue})
        consumer.join()
        assert found[0][1]["queue"] == queue


def test_the_next_job_comes_from_the_cluster_of_the_settled_one(two: Two) -> None:
    """If the queues are in another cluster, there is none, and the consumer sends a dequeue."""
    two.ask("PUT", "/jobs/enqueue", [{"queue": "south-d"}] * 3)
    job = two.ask("POST", "/jobs/dequeue", {"queue": "south-d"})[1]
    path = f"/jobs/{job['id']}/conclude"
    answer = two.ask("POST", path, {"lease_token": job["lease_token"], "next": {"queue": "south-d"}})[1]
    assert (answer["job"]["status"], answer["next"]["id"]) == ("CONCLUDED", job["id"] + 1)
    held = [{"id": answer["next"]["id"], "lease_token": answer["next"]["lease_token"]}]
    with_nulls = {"ids": None, "jobs": held, "next": {"queue": "d", "count": None}}
    assert two.ask("POST", "/jobs/conclude", with_nulls)[1]["next"] is None
    assert two.ask("POST", "/jobs/conclude", {"jobs": held, "next": {"queue": "d", "count": 5}}) == (
        200,
        {"results": [{"id": held[0]["id"], "status": "CONCLUDED"}], "next": []},
    )


def test_a_queue_with_two_clusters_gets_new_jobs_in_the_first_one(two: Two) -> None:
    """Consumers get the old ones before; these were there when the cluster got the file."""
    assert two.ask("PUT", "/jobs/enqueue", {"queue": "moving-a"})[1]["id"] >= SOUTH
    got = [two.ask("POST", "/jobs/dequeue", {"queue": "moving-a", "wait": 5})[1]["id"] for _ in range(3)]
    assert (got[:2], got[2] >= SOUTH) == ([1, 2], True)


def test_a_dequeue_key_releases_no_job_that_its_client_holds(two: Two) -> None:
    """The log indexes of the other cluster are not for this one."""
    two.ask("PUT", "/jobs/enqueue", [{"queue": "k"}, {"queue": "k"}])
    two.ask("PUT", "/jobs/enqueue", {"queue": "south-k"})
    index, ids = "0", []
    for number, queue in enumerate(("k", "south-k", "k"), 1):
        answer = two.north.ask("POST", "/jobs/dequeue", {"queue": queue}, {"Dequeue-Key": f"a.{number}.{index}"})
        index = answer.headers["x-cqueue-index"]
        ids.append(answer.body["id"])
    assert [two.ask("GET", f"/jobs/{job_id}")[1]["status"] for job_id in ids] == ["IN_PROGRESS"] * 3
    assert len(set(ids)) == 3


def test_lists_are_of_one_cluster_which_the_caller_can_choose(two: Two, wording) -> None:
    """A queue that changes its cluster has settings in both."""
    two.ask("PUT", "/jobs/enqueue", [{"queue": "moving-b"}] * 2)
    assert two.ask("GET", "/jobs/count?queue=moving-b&cluster=north")[1]["matched"] == 0
    assert two.ask("GET", "/jobs/count?cluster=south&queue=moving-b")[1]["matched"] == 2
    names = {
        name: {queue["name"] for queue in two.ask("GET", f"/queues?cluster={name}")[1]["queues"]}
        for name in ("north", "south")
    }
    assert ("moving-b" in names["south"], "moving-b" in names["north"]) == (True, False)
    for name in names:
        assert two.ask("POST", f"/queues/moving-b/pause?cluster={name}")[1]["paused"] is True
    assert two.ask("POST", "/jobs/dequeue", {"queue": "moving-b"}) == (204, None)
    status, problem = two.ask("GET", "/queues?cluster=west")
    assert (status, problem["code"], problem["detail"]) == (422, "invalid_field", wording)


def test_commands_ask_the_cluster_that_they_name(two: Two, wording) -> None:
    """Also for settings, which a queue that moves needs in both."""
    ids = two.ask("PUT", "/jobs/enqueue", [{"queue": "moving-c"}] * 2)[1]["ids"]

    def run(*words: object) -> list[Any]:
        command = [str(word) for word in (*words, "--node", two.north.url, "--json")]
        done = preloaded.run(command, environment())
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    for cluster, depth in (("south", 2), ("north", 0)):
        assert run("configure", "moving-c", f"max_attempts={depth + 1}", "--cluster", cluster)[0]["depth"] == depth
        assert run("queues", "moving-c", "--cluster", cluster)[0]["settings"]["max_attempts"] == depth + 1
        found = run("list", "--queue", "moving-c", "--cluster", cluster, "--stale")
        assert [job["id"] for job in found] == ids[:depth]
    refused = preloaded.run(["status", "--node", two.north.url, "--cluster", "west"], environment())
    assert (refused.returncode, refused.stderr.decode()) == (1, wording)


def test_a_file_may_have_jobs_for_queues_of_several_clusters(two: Two, tmp_path: Path) -> None:
    """Each part is then for one of them."""
    file = tmp_path / "jobs.ndjson"
    queues = ["a-file", "a-file", "south-file", "a-file"]
    file.write_text("".join(f"{json.dumps({'queue': queue})}\n" for queue in queues))
    done = preloaded.run(["enqueue", "--file", file, "--node", two.north.url], environment())
    assert (done.returncode, done.stdout) == (0, b"4\n")
    for queue in set(queues):
        assert two.ask("GET", f"/queues/{queue}")[1]["depth"] == queues.count(queue)


def test_clients_of_sqs_reach_the_queues_of_all_clusters(two: Two) -> None:
    """As their requests are about one queue each."""

    def call(action: str, **parameters: Any) -> Any:
        target = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        answer = two.north.ask("POST", "/", {"QueueUrl": url, **parameters}, target)
        assert answer.status == 200, answer
        return answer.body if answer.data else None

    url = f"http://{HOST}/000000000000/south-sqs"
    call("CreateQueue", QueueName="south-sqs")
    call("SendMessage", MessageBody="hello")
    [message] = call("ReceiveMessage")["Messages"]
    assert message["Body"] == "hello"
    assert two.south.ask("GET", "/jobs/count?queue=south-sqs").body["matched"] == 1
    call("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])
    assert "Messages" not in call("ReceiveMessage")


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/jobs/enqueue", [{"queue": "a"}, {"queue": "south-a"}]),
        ("PUT", "/jobs/enqueue", {"queue": "a", "depends_on": [1, SOUTH]}),
        ("PUT", "/jobs/enqueue", {"queue": "a", "shared_limit": "south-api"}),
        ("PATCH", "/queues/a", {"dead_letter_queue": "south-dead"}),
        ("PUT", "/schedules/nightly", {"cron": "0 3 * * *", "job": {"queue": "south-a", "shared_limit": "gpu"}}),
    ],
)
def test_what_several_clusters_cannot_do_together_is_refused(
    two: Two, method: str, path: str, body: Any, wording
) -> None:
    """The error names them."""
    status, problem = two.ask(method, path, body)
    assert (status, problem["code"]) == (409, "several_clusters")
    assert problem["detail"] == wording
    assert "north" in problem["detail"]
    assert "south" in problem["detail"]


def test_while_a_cluster_is_down_its_queues_fail_and_all_others_work(two: Two, wording) -> None:
    """They continue when it is back."""
    assert two.south.stop() == 0
    status, problem = two.ask("PUT", "/jobs/enqueue", {"queue": "south-e"})
    assert (status, problem["code"]) == (503, "not_ready")
    assert problem["detail"] == wording
    assert two.ask("PUT", "/jobs/enqueue", {"queue": "e"})[0] == 201
    assert two.ask("POST", "/jobs/dequeue", {"queues": ["south-e", "e"]})[1]["queue"] == "e"

    two.south.start_ready()
    eventually(lambda: two.ask("PUT", "/jobs/enqueue", {"queue": "south-e"})[0] == 201)
    two.wait_connected()


@pytest.mark.usefixtures("subprocesses")
def test_requests_are_forwarded_over_tls_with_the_token_of_their_caller(
    ports: Ports, cleanup: ExitStack, tmp_path: Path
) -> None:
    """Nodes show their certificate where one is required, and both check the token. Waits end when the node stops."""
    ca = DevCa(tmp_path / "ca")
    tokens = tmp_path / "tokens.toml"
    secrets = {}
    for name, queues in (("ada", ["*"]), ("bob", ["b*"])):
        secrets[name], body = api_tokens.new(name, ["producer", "consumer", "viewer"], queues, None)
        api_tokens.append(tokens, body)
    secrets["hook"], body = api_tokens.new("hook", ["producer"], ["*"], None)
    api_tokens.append(tokens, body)
    two = Two(tmp_path, ports, ca, tokens=str(tokens), tls_client_ca=ca.ca, **ca.flags)
    for node in (two.north, two.south):
        cleanup.callback(node.close)
        node.start()
    ada, bob, hook = ({"Authorization": f"Bearer {secret}"} for secret in secrets.values())
    text = "x" * 300_000
    job = {"queue": "south-a", "payload": text}
    eventually(lambda: two.ask("PUT", "/jobs/enqueue", job, **ada)[0] == 201, within_s=60, ignoring=NotSent)
    assert two.ask("POST", "/jobs/dequeue", {"queue": "south-a"}, **ada)[1]["payload"] == text
    assert two.ask("PUT", "/jobs/enqueue", job, **bob)[1]["code"] == "insufficient_scope"
    assert two.ask("PUT", "/jobs/enqueue", job)[1]["code"] == "unauthenticated"

    # A producer may not read a queue, and still answers those of its jobs that are not at its home.
    parent = two.ask("PUT", "/jobs/enqueue", {}, **ada)[1]["id"]
    which = {"queue": "south-b", "unique_key": "order-1"}
    eventually(lambda: two.ask("PUT", "/jobs/enqueue", which | {"depends_on": [parent]}, **hook)[0] == 201)
    assert two.ask("POST", "/jobs/answer", which | {"name": "paid", "value": 1}, **hook)[1]["matched"] == 1
    message = which | {"name": "say", "value": 1, "message_id": "a"}
    assert two.ask("POST", "/jobs/answer", message, **hook)[1]["id"] == parent + 1
    assert two.ask("POST", "/jobs/answer", message, **bob)[1]["code"] == "insufficient_scope"
    at_home = two.ask("PUT", "/jobs/enqueue", which | {"unique_key": "order-2"}, **hook)[1]["id"]
    assert two.ask("POST", "/jobs/answer", message | {"unique_key": "order-2"}, **hook)[1]["id"] == at_home

    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(two.ask, "POST", "/jobs/dequeue", {"queue": "south-a", "wait": 60}, **ada)
        eventually(lambda: two.south.ask("GET", "/cluster", None, ada).body["consumers_waiting"])
        assert two.north.stop() == 0
        assert waiting.result() == (204, None)


def test_a_node_shows_all_clusters_and_whether_they_can_serve(two: Two) -> None:
    """And whether their nodes have the same file."""
    south = {"url": two.south.url, "connected": True, "same_file": True}
    assert two.ask("GET", "/clusters") == (
        200,
        {
            "cluster": "north",
            "clusters": [
                {"name": "north", "number": 0, "problem": None, "nodes": []},
                {"name": "south", "number": 1, "problem": None, "nodes": [south]},
            ],
        },
    )


def test_nodes_with_different_files_are_reported(two: Two) -> None:
    """In the log and by `GET /clusters`. Meanwhile, consumers at all nodes get the jobs of a queue that moves."""
    path = Path(str(two.south.settings["clusters"]))
    text = path.read_text()
    try:
        path.write_text(text.replace('"south-*"', '"south*"'))
        assert two.south.stop() == 0
        two.south.start_ready()
        eventually(lambda: not two.ask("GET", "/clusters")[1]["clusters"][1]["nodes"][0]["same_file"])
        assert "clusters_differ" in two.north.log
        eventually(lambda: "clusters_differ" in two.south.log)
        job_id = two.south.ask("PUT", "/jobs/enqueue", {"queue": "southern"}).body["id"]
        assert two.ask("POST", "/jobs/dequeue", {"queue": "southern", "wait": 10})[1]["id"] == job_id
    finally:
        path.write_text(text)
        assert two.south.stop() == 0
        two.south.start_ready()
        two.wait_connected()


def test_events_of_a_queue_come_from_its_cluster(two: Two) -> None:
    """Through the node that the client asks; and with `cluster`, those of all queues there."""
    for query in ("?queue=south-f", "?cluster=south"):
        with following(two.north, query) as stream:
            added = two.ask("PUT", "/jobs/enqueue", {"queue": "south-f"})[1]["id"]
            assert stream.events(1)[0][1:] == ("enqueue", added)


def test_the_output_of_a_job_comes_from_its_cluster(two: Two) -> None:
    """As JSON, and as a stream with a ticket."""
    added = two.ask("PUT", "/jobs/enqueue", {"queue": "south-output"})[1]["id"]
    two.ask("POST", "/jobs/dequeue", {"queue": "south-output"})
    two.ask("POST", f"/jobs/{added}/progress", {"output": [{"chunks": ["sun"]}]})
    assert two.ask("GET", f"/jobs/{added}/output")[1]["events"][0]["value"] == "sun"
    path = two.ask("POST", f"/jobs/{added}/output-ticket")[1]["path"]
    with urlopen(f"http://{HOST}:{two.north.port}{path}", timeout=30) as stream:
        assert next(line for line in stream if line.startswith(b"data")) == b'data: "sun"\n'
    two.ask("POST", f"/jobs/{added}/conclude")


def test_a_stream_is_open_to_the_chosen_cluster(two: Two, wording) -> None:
    """Without the parameter, it refuses queues of other clusters, and says what to do."""
    for query, status in (("", 409), ("?cluster=south", 201)):
        with connect(f"ws://{HOST}:{two.north.port}/stream{query}", subprotocols=[Subprotocol(JSON)]) as client:
            client.send(json.dumps({"id": 1, "do": "enqueue", "body": {"queue": "south-g"}}))
            answer = json.loads(client.recv())
            assert answer["status"] == status
            assert status == 201 or answer["body"]["detail"] == wording


def test_the_status_of_a_chosen_cluster_shows_its_failing_queue(two: Two) -> None:
    """The search for failed jobs begins before the cluster's first job id."""
    two.ask("PUT", "/jobs/enqueue", {"queue": "south-failing", "max_attempts": 1})
    job = two.ask("POST", "/jobs/dequeue", {"queue": "south-failing"})[1]
    two.ask("POST", f"/jobs/{job['id']}/fail", {"error": "KeyError"})
    status, report = two.ask("GET", "/status?cluster=south")
    assert (status, "KeyError" in [each["error"] for each in report["failing"] if "error" in each]) == (200, True)


def test_the_newest_load_of_a_worker_counts_in_the_cluster_of_its_queue(two: Two) -> None:
    def poll(sequence: str, busy: int) -> int:
        headers = {"Dequeue-Key": "w.1.0", "Consumer-Load": f"w.{busy}.8", "Consumer-Sequence": sequence}
        return two.north.ask("POST", "/jobs/dequeue", {"queue": "south-load"}, headers).status

    assert [poll("2", busy=8), poll("1", busy=0), poll("x", busy=0)] == [204, 204, 422]
    job_id = two.ask("PUT", "/jobs/enqueue", {"queue": "south-load"})[1]["id"]
    assert "workers_busy" in two.ask("GET", f"/jobs/{job_id}/explain")[1]["reasons"]
