"""The commands say that a value is encrypted, and decode it with `--app`."""

import sys
from functools import partial
from types import ModuleType

import pytest

from cqueue import App, Client, Worker
from tests.cli.running import at
from tests.client.encrypted import PRIVATE, encryption, key_of


@pytest.fixture
def cqueue(q, monkeypatch):
    """Runs a command at a queue with one encrypted job. The module `private_shop` has its codec."""
    module = ModuleType("private_shop")
    vars(module).update(app=App(codec=encryption()), worker=Worker(codec=encryption("new", without="old")), plain=App())
    monkeypatch.setitem(sys.modules, "private_shop", module)
    monkeypatch.setattr(sys, "path", [*sys.path])
    with Client(q.address, codec=encryption()) as client:
        client.enqueue(PRIVATE)
        client.progress(job := client.dequeue(), log=[PRIVATE], steps={"first": PRIVATE}, output=[PRIVATE])
        client.fail(job, error=PRIVATE, retry_in_seconds=0)
        client.progress(job := client.dequeue(), output=[PRIVATE])
        client.conclude(job, result=PRIVATE)
    return partial(at, q)


@pytest.mark.parametrize(("command", "values"), [("show 1", 4), ("show 1 --history", 1), ("log 1", 1), ("output 1", 1)])
def test_a_command_decodes_only_with_the_app(cqueue, command, values):
    plain, decoded = cqueue(*command.split()), cqueue(*command.split(), "--app", "private_shop:app")
    assert (plain.stdout.count("encrypted"), plain.stdout.count("$cqueue")) == (values, 0)
    assert decoded.stdout.count(PRIVATE) == values
    assert cqueue(*command.split(), "--app", "private_shop:app", "--json").stdout.count(PRIVATE) == values


def test_a_list_says_encrypted(cqueue, wording):
    assert cqueue("list").rows[0][-1] == wording


@pytest.mark.parametrize("name", ["worker", "plain", "nothing"])
def test_an_app_without_the_key_is_an_error(cqueue, name, wording):
    said = cqueue("show", "1", "--app", f"private_shop:{name}")
    assert (said.exit_code, said.stdout, said.stderr) == (1 if name == "worker" else 2, "", wording)


def test_commands_encode_with_the_app_and_warn_without_it(cqueue, q, wording):
    app, typed = ("--app", "private_shop:app"), f'"{PRIVATE}"'
    assert cqueue("enqueue", typed, typed, *app).stdout == "2\n3\n"
    assert cqueue("answer", 2, "go", typed, *app).exit_code == 0
    assert cqueue("update", 2, 3, "--payload", typed, "--yes", "--json", *app).exit_code == 0
    q.cancel(3)
    assert cqueue("redrive", 3, "--payload", typed, "--yes", *app).exit_code == 0
    assert list(map(key_of, (q.get(2).payload, q.get(2).steps[0].value, q.get(3).payload))) == ["old"] * 3
    assert cqueue("answer", 3, "go", typed).stderr == wording


def test_an_answer_by_key_warns_without_the_app(cqueue, wording):
    cqueue("enqueue", "1", "--unique-key", "order", "--app", "private_shop:app")
    assert cqueue("answer", "--queue", "default", "--unique-key", "order", "go", "1").stderr == wording


def test_a_schedule_is_encoded_once_with_the_app_and_warns_without_it(cqueue, q, wording):
    change = partial(cqueue, "schedule", "set", "nightly", "--every-seconds", 60)
    for payload in ([f'"{PRIVATE}"'], []):
        assert change(*payload, "--app", "private_shop:app").exit_code == 0
        assert key_of(q.get_schedule("nightly").job["payload"]) == "old"
    with Client(q.address, codec=encryption()) as client:
        assert client.get_schedule("nightly").job["payload"] == PRIVATE
    assert change("1").stderr == wording


def test_the_status_says_how_to_read_an_encrypted_reason_for_parking(cqueue, q, wording):
    with Client(q.address, codec=encryption()) as client:
        client.enqueue(PRIVATE)
        client.release(client.dequeue(), parked=PRIVATE)
        [message] = [each.message for each in client.status().problems if each.code == "jobs_parked"]
    assert "$cqueue:" not in message
    assert message == wording
    assert cqueue("show", 2, "--app", "private_shop:app").stdout.count(PRIVATE) == 2
