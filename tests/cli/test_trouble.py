"""On a terminal, the commands say in a user's words what holds a job up, and print commands that help."""

import re
import shlex
from datetime import timedelta

import pytest

from cqueue.cli import output
from tests.cli.running import run

TRACEBACK = 'Traceback (most recent call last):\n  File "shop.py", line 7, in pack\nLookupError: no bin {}'


@pytest.fixture
def said(q, monkeypatch):
    monkeypatch.setattr(output, "for_person", lambda: True)
    monkeypatch.setenv("COLUMNS", "200")
    return lambda *words: run(*words, "--node", q.address).stdout


@pytest.fixture
def order(q):
    """Job 1 waits for its child 2, which has failed three times."""
    q.enqueue(type="order")
    child = {"type": "pack", "max_attempts": 9, "backoff": {"kind": "fixed", "seconds": 600}}
    q.release(q.dequeue(), children="parts", enqueue=[child])
    for number in range(3):
        q.advance(600)
        q.fail(q.dequeue(), error=TRACEBACK.format(number))


@pytest.mark.usefixtures("order")
def test_tables_name_the_state_and_a_parent_names_its_failing_child(said):
    for words in (["list"], ["list", "--errors"], ["explain", 1, 2], ["graph", 1], ["show", 1, 2]):
        assert re.findall("SCHEDULED|AWAITS CHILDREN|RETRYING", said(*words)) == ["AWAITS CHILDREN", "RETRYING"]
    for command in ("explain", "show"):
        assert "job 2 (pack), attempt 3: LookupError: no bin 2" in said(command, 1)


@pytest.mark.usefixtures("order")
def test_output_for_programs_keeps_the_status_and_every_traceback(q):
    assert run("list", "--node", q.address).stdout.count("SCHEDULED") == 2
    assert run("show", 2, "--node", q.address).stdout.count("shop.py") == 3


@pytest.mark.usefixtures("order")
def test_show_prints_a_repeated_traceback_once(said):
    text = said("show", 2)
    assert (text.count("shop.py"), text.count("LookupError")) == (1, 3)


@pytest.mark.usefixtures("order")
def test_failures_prints_a_command_that_runs_the_retries_now(q, said):
    [command] = re.findall("cqueue (.*)", said("failures"))
    assert run(*shlex.split(command), "--yes").exit_code == 0
    assert [job.status for job in q.iter_jobs()] == ["SCHEDULED", "QUEUED"]


@pytest.mark.usefixtures("order")
def test_ages_follow_the_clock_of_the_cluster(q, said):
    q.advance(timedelta(days=3, minutes=5))
    assert "last 3d 5m ago" in said("failures")


def test_a_list_shows_the_start_of_a_long_payload_but_not_of_an_encrypted_one(q, said):
    q.enqueue_many([{"payload": each} for each in ({"to": "ada"}, ["long"] * 99, "$cqueue:aes:k1:" + "A" * 400)])
    _, short, long, encrypted = said("list").splitlines()
    assert ('{"to":"ada"}' in short, '["long","long",' in long, "(aes, key k1)" in encrypted) == (True, True, True)
