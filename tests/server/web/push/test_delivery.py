"""Push delivery: jobs are sent to a real HTTP server, and its answers settle them."""

from __future__ import annotations

import json
import os
import re
import signal
import ssl
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.harness.fixtures import StartNode
from tests.harness.https import DevCa
from tests.harness.processes import HOST, Node, Ports
from tests.server.web.push.receiver import SECRET, Delivery, Receiver, Says
from tests.support import eventually

LOOPBACK = "127.0.0.0/8,localhost"
JSON = {"Content-Type": "application/json; charset=utf-8"}


def push(node: Node, target: dict[str, Any]) -> None:
    """Change the settings of the queue `mail`, such as its push target."""
    answer = node.call("PATCH", "/queues/mail", target)
    assert answer.status == 200, answer


def enqueue(node: Node, **fields: Any) -> int:
    """Enqueue a job in that queue; returns its id."""
    job_id: int = node.call("PUT", "/jobs/enqueue", {"queue": "mail", **fields}).body["id"]
    return job_id


def job_once(node: Node, job_id: int, is_so: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    """The job, once `is_so` is true of it."""

    def look() -> dict[str, Any] | None:
        job: dict[str, Any] = node.call("GET", f"/jobs/{job_id}").body
        return job if is_so(job) else None

    job = eventually(look)
    assert job is not None
    return job


def concluded(node: Node, job_id: int) -> dict[str, Any]:
    """The job, once it is concluded."""
    return job_once(node, job_id, lambda job: job["status"] == "CONCLUDED")


def push_state(node: Node, state: str) -> dict[str, Any]:
    """The `push` field of the queue, once the target is in this state."""

    def look() -> dict[str, Any] | None:
        push: dict[str, Any] = node.call("GET", "/queues/mail").body.get("push", {})
        return push if push.get("state") == state else None

    found = eventually(look)
    assert found is not None
    return found


def test_a_pushed_job_is_concluded_with_the_response(start_node: StartNode) -> None:
    """The request is signed; the secret appears in no answer and no log."""
    node = start_node(push_hosts=LOOPBACK)
    with Receiver(lambda _: Says(200, b' {"sent": [1, 2]} ', JSON)) as receiver:
        push(node, receiver.target("/hook?for=mail"))
        job_id = enqueue(node, payload={"to": "ada"}, tags={"shop": "north"})
        job = concluded(node, job_id)
        (delivery,) = receiver.deliveries
    assert job["result"] == {"sent": [1, 2]}
    assert (delivery.path, delivery.headers["content-type"]) == ("/hook?for=mail", "application/json")
    assert delivery.is_signed()
    assert not delivery.is_signed(SECRET[:-8] + "AAAAAAA=")
    sent = delivery.job
    assert sent["lease_token"] >= 1
    assert {name: sent[name] for name in ("id", "status", "attempt", "payload", "tags", "consumer")} == {
        "id": job_id,
        "status": "IN_PROGRESS",
        "attempt": 1,
        "payload": {"to": "ada"},
        "tags": {"shop": "north"},
        "consumer": "push",
    }
    assert push_state(node, "taking") == {"state": "taking"}
    for path in ("/queues/mail", "/queues", f"/jobs/{job_id}/history", "/metrics"):
        assert SECRET[6:] not in node.ask("GET", path).data.decode()
    assert SECRET[6:] not in node.log


def test_large_jobs_are_pushed_whole_and_signed(start_node):
    node = start_node(push_hosts=LOOPBACK)
    payloads = [f'"{number}" é' * 60_000 for number in range(3)] + [1]
    ids = [enqueue(node, payload=payload) for payload in payloads]
    with Receiver(lambda _: Says(200, b"{}", JSON)) as receiver:
        push(node, receiver.target("/hook"))
        for job_id in ids:
            concluded(node, job_id)
    assert all(delivery.is_signed() for delivery in receiver.deliveries)
    assert {each.job["id"]: each.job["payload"] for each in receiver.deliveries} == dict(
        zip(ids, payloads, strict=True)
    )


def test_a_target_can_store_steps_and_wait_for_an_answer(start_node: StartNode) -> None:
    """It reports with the lease token of the request. Once it has released the job, its response changes nothing."""
    node = start_node(push_hosts=LOOPBACK)

    def order(delivery: Delivery) -> Says:
        job = delivery.job
        steps = {step["name"]: step["value"] for step in job.get("steps", ())}
        held = {"lease_token": job["lease_token"]}
        if "approval" in steps:
            return Says(200, json.dumps(steps).encode(), JSON)
        reported = held | {"steps": [{"name": "charge", "value": 3}]}
        assert node.call("POST", f"/jobs/{job['id']}/progress", reported).status == 200
        assert node.call("POST", f"/jobs/{job['id']}/release", held | {"wait_for": "approval"}).status == 200
        return Says(200, b"1", JSON)

    with Receiver(order) as receiver:
        push(node, receiver.target())
        job_id = enqueue(node)
        job_once(node, job_id, lambda job: "waiting_for" in job)
        node.call("POST", f"/jobs/{job_id}/answer", {"name": "approval", "value": True})
        job = concluded(node, job_id)
    assert (job["result"], job["attempt"]) == ({"charge": 3, "approval": True}, 1)


@pytest.mark.parametrize(
    "says",
    [
        Says(204),
        Says(200, b"thank you", {"Content-Type": "text/plain"}),
        Says(200, b"{", JSON),
        Says(200, b'"' + b"x" * 70_000 + b'"', JSON),
        Says(200, b"[" * 200 + b"]" * 200, JSON),
    ],
    ids=["nothing", "text", "half", "too much", "too deep"],
)
def test_a_response_that_is_no_valid_result_concludes_the_job_without_one(start_node: StartNode, says: Says) -> None:
    """Its status reports success."""
    node = start_node(push_hosts=LOOPBACK)
    with Receiver(lambda _: says) as receiver:
        push(node, receiver.target())
        assert "result" not in concluded(node, enqueue(node))


def test_an_error_response_fails_the_attempt(start_node: StartNode, wording) -> None:
    """With its status and text. Redirects are errors too; the retry has the same message id."""
    node = start_node(push_hosts=LOOPBACK)
    with Receiver() as elsewhere:
        answers = iter(
            (
                Says(500, b"out of ink", {"Content-Type": "text/plain"}),
                Says(307, headers={"Location": f"{elsewhere.url}/"}),
                Says(404, b"<html>", {"Content-Type": "application/octet-stream"}),
                Says(503),
                Says(),
            )
        )
        with Receiver(lambda _: next(answers)) as receiver:
            push(node, receiver.target(backoff={"kind": "fixed", "seconds": 0}))
            job = concluded(node, enqueue(node))
            deliveries = receiver.deliveries
        assert elsewhere.deliveries == []
    assert [error["error"] for error in job["errors"]] == wording
    assert [delivery.job["attempt"] for delivery in deliveries] == [1, 2, 3, 4, 5]
    assert len({delivery.headers["webhook-id"] for delivery in deliveries}) == 1
    assert all(delivery.is_signed() for delivery in deliveries)


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.realtime
def test_retry_after_pauses_the_queue_without_using_an_attempt(start_node: StartNode, status: int, wording) -> None:
    """It applies to all jobs of the queue."""
    node = start_node(push_hosts=LOOPBACK)
    asked_s: list[float] = []

    def answer(_: Delivery) -> Says:
        asked_s.append(time.monotonic())
        return Says(status, headers={"Retry-After": "2"}) if len(asked_s) == 1 else Says()

    with Receiver(answer) as receiver:
        push(node, receiver.target(push_concurrency=1))
        ids = node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 3).body["ids"]
        shown = push_state(node, "backing_off")
        assert shown["until"] > shown["last_error_at"]
        assert shown["last_error"] == wording
        assert [concluded(node, job_id)["attempt"] for job_id in ids] == [1, 1, 1]
    assert asked_s[1] - asked_s[0] >= 1.9
    assert push_state(node, "taking")["last_error"] == shown["last_error"]


def test_a_job_that_keeps_getting_retry_after_lets_newer_jobs_pass(start_node: StartNode) -> None:
    node = start_node(push_hosts=LOOPBACK)
    with Receiver(lambda got: Says(429, headers={"Retry-After": "1"}) if got.job["id"] == 1 else Says()) as receiver:
        push(node, receiver.target(push_concurrency=1))
        node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 2)
        assert concluded(node, 2)["attempt"] == 1


def test_a_slow_target_fails_the_attempt(start_node: StartNode, wording) -> None:
    """Whether it never answers or never finishes; the lease is kept meanwhile."""
    node = start_node(push_hosts=LOOPBACK)
    over = threading.Event()

    def answer(delivery: Delivery) -> Says:
        match delivery.job["attempt"]:
            case 1:
                over.wait()
            case 2:
                return Says(200, b"{", {**JSON, "Content-Length": "99"})
        return Says()

    with Receiver(answer) as receiver:
        push(node, receiver.target(push_timeout_seconds=1, backoff={"kind": "fixed", "seconds": 0}))
        job = concluded(node, enqueue(node))
        over.set()
    # On a busy machine, quick answers may be late too.
    assert len(job["errors"]) >= 2
    assert {error["event"] for error in job["errors"]} == {"retry_now"}
    assert job["errors"][0]["error"] == wording
    assert "within 1 s" in job["errors"][1]["error"]


def test_an_unreachable_target_uses_no_attempt(start_node: StartNode, ports: Ports, wording) -> None:
    """Its jobs wait, and the queue shows the reason."""
    node = start_node(push_hosts=LOOPBACK)
    push(node, {"push_url": f"http://{HOST}:{ports.reserve()}/", "push_secret": SECRET, "max_attempts": 1})
    job_id = enqueue(node)
    assert push_state(node, "backing_off")["last_error"] == wording
    assert job_once(node, job_id, lambda job: job["status"] == "QUEUED")["attempt"] == 0
    with Receiver() as receiver:
        push(node, receiver.target())
        assert concluded(node, job_id)["attempt"] == 1


def test_a_connection_that_the_target_closes_uses_no_attempt(start_node: StartNode) -> None:
    """If it was idle: the target may not have read the job, which is sent again."""
    node = start_node(push_hosts=LOOPBACK)
    ports: set[int] = set()

    def answer(delivery: Delivery) -> Says | None:
        if delivery.port in ports or delivery.job["payload"] == "crash":
            return None
        ports.add(delivery.port)
        return Says()

    with Receiver(answer) as receiver:
        push(node, receiver.target(max_attempts=1, push_concurrency=1))
        assert [concluded(node, enqueue(node))["attempt"] for _ in range(3)] == [1, 1, 1]
        assert len(receiver.deliveries) == 5
        crashing = enqueue(node, payload="crash")
        job = job_once(node, crashing, lambda job: job["status"] == "DEAD")
    assert "Remote end closed connection" in job["errors"][0]["error"]


def test_concurrency_limits_apply_to_pushes(start_node: StartNode) -> None:
    """That of the target, and that of the queue."""
    node = start_node(push_hosts=LOOPBACK)
    under_way: list[int] = []
    most: list[int] = []

    def answer(delivery: Delivery) -> Says:
        under_way.append(delivery.job["id"])
        most.append(len(under_way))
        eventually(lambda: max(most) >= min(bound.values()))
        time.sleep(0.02)  # a push beyond the limit would arrive meanwhile
        under_way.remove(delivery.job["id"])
        return Says()

    with Receiver(answer) as receiver:
        for bound in ({"push_concurrency": 3}, {"push_concurrency": 10, "max_in_progress": 2}):
            push(node, receiver.target(**bound))
            ids = node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 12).body["ids"]
            for job_id in ids:
                concluded(node, job_id)
            assert max(most) == min(bound.values())
            most.clear()


def test_another_worker_takes_over_pushing(start_node: StartNode) -> None:
    """Each of the first workers is killed in turn."""
    node = start_node(push_hosts=LOOPBACK, workers=2)
    under_way: list[int] = []
    most: list[int] = []

    def answer(delivery: Delivery) -> Says:
        under_way.append(delivery.job["id"])
        most.append(len(under_way))
        time.sleep(0.02)
        under_way.remove(delivery.job["id"])
        return Says()

    with Receiver(answer) as receiver:
        push(node, receiver.target(push_concurrency=1))
        for worker in [0, *node.worker_pids]:
            if worker:
                node.client.close()  # else the next request goes to the dead worker
                os.kill(worker, signal.SIGKILL)
                # Otherwise the dying worker may get the next job, which returns only when its lease ends.
                eventually(lambda worker=worker: worker not in node.worker_pids)
            for job_id in [enqueue(node) for _ in range(5)]:
                concluded(node, job_id)
    assert max(most) == 1


def test_a_paused_queue_is_not_pushed(start_node: StartNode) -> None:
    """Nor one without a target; its jobs are sent once that changes."""
    node = start_node(push_hosts=LOOPBACK)
    with Receiver() as receiver:
        push(node, receiver.target(paused=True))
        first = enqueue(node)
        push(node, {"push_url": ""})
        push(node, {"paused": False})
        assert node.call("GET", f"/jobs/{first}").body["status"] == "QUEUED"
        assert node.call("GET", "/queues/mail").body["settings"]["push_url"] == ""
        push(node, receiver.target())
        assert concluded(node, first)["attempt"] == 1
    assert receiver.ids == [first]


@pytest.mark.parametrize(
    ("hosts", "url"),
    [
        ("", "http://127.0.0.1:1/"),
        ("*.example.com", "https://example.com/"),
        ("10.0.0.0/8", "http://127.0.0.1/"),
    ],
)
def test_a_forbidden_target_is_refused(start_node: StartNode, hosts: str, url: str, wording) -> None:
    """422 names the field and the reason."""
    node = start_node(push_hosts=hosts)
    refused = node.ask("PATCH", "/queues/mail", {"push_url": url, "push_secret": SECRET})
    assert (refused.status, refused.body["pointer"]) == (422, "/push_url")
    assert refused.body["detail"] == wording


def test_a_new_target_needs_a_new_secret(start_node: StartNode) -> None:
    """Otherwise a new address could receive jobs signed for the old one."""
    node = start_node(push_hosts=LOOPBACK)
    with Receiver() as receiver:
        push(node, receiver.target())
        refused = node.ask("PATCH", "/queues/mail", {"push_url": f"{receiver.url}/other"})
        assert (refused.status, refused.body["pointer"]) == (422, "/push_secret")
        push(node, {"push_secret": SECRET[:-8] + "AAAAAAA="})
        concluded(node, enqueue(node))
    assert receiver.deliveries[0].is_signed(SECRET[:-8] + "AAAAAAA=")


def test_a_name_with_an_internal_address_is_not_called(start_node: StartNode, wording) -> None:
    """No job is sent or loses an attempt, and the target's state shows the reason."""
    node = start_node(push_hosts="localhost")
    with Receiver() as receiver:
        push(node, {**receiver.target(), "push_url": receiver.url.replace("127.0.0.1", "localhost")})
        job_id = enqueue(node)
        shown = push_state(node, "refused")
        job = job_once(node, job_id, lambda job: job["status"] == "QUEUED")
    assert receiver.deliveries == []
    assert job["attempt"] == 0
    assert re.sub(r"127\.0\.0\.1|::1", "<loopback>", shown["last_error"]) == wording
    assert "push_state_changed" in node.log


def test_the_certificate_of_a_target_is_verified(start_node: StartNode, ca: DevCa) -> None:
    """For its host name, although the node connects to an address that was checked before."""
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(ca.cert, ca.key)
    trusting = start_node(push_hosts=LOOPBACK, variables={"SSL_CERT_FILE": ca.ca})
    doubting = start_node(push_hosts=LOOPBACK)
    with Receiver(tls=served) as receiver:
        target = {**receiver.target(max_attempts=1), "push_url": receiver.url.replace("127.0.0.1", "localhost")}
        push(trusting, target)
        concluded(trusting, enqueue(trusting))
        push(doubting, target)
        enqueue(doubting)
        error = push_state(doubting, "backing_off")["last_error"]
        assert "certificate verify failed" in error
    assert len(receiver.deliveries) == 1


def test_pushes_in_flight_are_finished_or_released_at_shutdown(start_node: StartNode, tmp_path: Any) -> None:
    """So that no lease has to expire."""
    node = start_node(push_hosts=LOOPBACK, data_dir=str(tmp_path / "data"))
    over, begun = threading.Event(), threading.Semaphore(0)

    def answer(delivery: Delivery) -> Says:
        begun.release()
        if delivery.job["payload"] == "slow":
            over.wait()
        else:
            time.sleep(0.5)
        return Says()

    with Receiver(answer) as receiver:
        push(node, receiver.target(push_timeout_seconds=60))
        slow, quick = enqueue(node, payload="slow"), enqueue(node, payload="quick")
        for _ in range(2):
            begun.acquire()
        node.stop()
        over.set()
    node.start_ready()
    assert node.call("GET", f"/jobs/{quick}").body["status"] == "CONCLUDED"
    events = [change["event"] for change in node.call("GET", f"/jobs/{slow}/history").body["changes"]]
    assert events[:3] == ["enqueue", "hand_out", "release"]
