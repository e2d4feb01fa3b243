"""The chat of docs/workflows/signals.md on three nodes, while workers and the leader are killed."""

import random
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from cqueue import App, Client
from tests.docs.sections import code_of
from tests.support import SEED, eventually

SENDERS = "abcd"
ROUNDS = [150, 1, 2, 120, 1, 3, 100, 1, 2, 120]
"""How many messages each sender sends between two idle gaps: 2,000 in all."""
CHAT = {"type": "chat", "unique_key": "chat-ann", "payload": {"user": "ann", "history": []}}


def send_all(client, numbers, sender):
    """Send new messages, and now and then repeat one, which an earlier job may have got."""
    chance = random.Random(f"{SEED} {sender} {numbers}")  # noqa: S311 - it has to be repeatable
    for number in numbers:
        client.send("say", f"{sender}{number}", start=CHAT, message_id=f"{sender}{number}")
        if chance.random() < 0.2:
            text = f"{sender}{chance.randint(max(number - 100, 0), number)}"
            assert client.send("say", text, start=CHAT, message_id=text).repeated_answers == 1


def worker_command(directory, turns):
    """Save the guide's chat, which renews itself after so many turns, and return the command of its worker."""
    [code] = [code for code in code_of("workflows/signals.md", "python") if "if_unread" in code]
    assert "range(100)" in code
    (directory / "chats.py").write_text(code.replace("range(100)", f"range({turns})"))
    return ["env", "-C", str(directory), sys.executable, "-m", "cqueue", "worker", "chats:app", "--lease-seconds=3"]


def is_idle(client):
    """Whether the wait of the newest job has timed out. That job may not have concluded yet."""
    [newest] = client.list_jobs(order="newest", limit=1).jobs
    return bool(newest.steps) and newest.steps[-1].timed_out


@pytest.mark.long
@pytest.mark.timeout(900)
def test_each_message_has_one_stored_reply_in_the_order_of_its_sender(start_cluster, start_command, tmp_path):
    cluster = start_cluster(durable=True, patient=False, request_timeout_s=2)
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    start_worker = partial(start_command, worker_command(tmp_path, turns=100), {"CQUEUE_NODE": nodes})
    workers = [start_worker(), start_worker()]

    with Client(nodes, timeout_s=120) as client, ThreadPoolExecutor(len(SENDERS)) as pool:
        for at, count in enumerate(ROUNDS):
            numbers = range(sum(ROUNDS[:at]), sum(ROUNDS[: at + 1]))
            concluded = client.stats().jobs["CONCLUDED"]
            sending = pool.map(partial(send_all, client, numbers), SENDERS)
            if count >= 100:
                eventually(lambda before=concluded: client.stats().jobs["CONCLUDED"] > before + 1, within_s=120)
                if at == 3:
                    cluster.leader().kill()
                else:
                    for worker in workers:
                        worker.kill()
                    workers = [start_worker(), start_worker()]
            list(sending)
            eventually(partial(is_idle, client), within_s=120)
        eventually(lambda: {job.status for job in client.iter_jobs()} == {"CONCLUDED"}, within_s=120)
        steps = [step for job in client.iter_jobs() for step in job.steps]

    replies = [step.value.removeprefix("you said ") for step in steps if step.name.startswith("reply ")]
    for sender in SENDERS:
        assert [text for text in replies if text[0] == sender] == [f"{sender}{number}" for number in range(500)]
    assert all(step.was_awaited for step in steps if step.message_id)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_each_handle_leads_to_its_own_reply_across_renewals_and_a_killed_worker(start_cluster, start_command, tmp_path):
    cluster = start_cluster(durable=True)
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    start_worker = partial(start_command, worker_command(tmp_path, turns=10), {"CQUEUE_NODE": nodes})
    app = App(nodes, request_timeout_s=120)

    @app.task(unique_key="chat-ann")
    def chat(user: str, history: list[str]) -> list[str]:
        raise NotImplementedError

    def ask(number):
        handle = chat.call("ann", []).send("say", str(number))
        return handle.id, handle.result(300)

    worker = start_worker()
    with app.client as client, ThreadPoolExecutor(35) as pool:
        asking = pool.map(ask, range(500))
        eventually(lambda: client.stats().jobs["CONCLUDED"] >= 15, within_s=120)
        worker.kill()
        start_worker()
        found = list(asking)
        readers = {step.value: job for job in client.iter_jobs() for step in job.steps if step.message_id}

    for number, (_, history) in enumerate(found):
        assert f"you said {number}" in history
        assert history == readers[str(number)].result
    passed_on = sum(first_id != readers[str(number)].id for number, (first_id, _) in enumerate(found))
    print(f"{passed_on} of {len(found)} messages were passed on")  # noqa: T201 - for `pytest -s`
    assert passed_on > 0
