"""`cqueue schedule`: creates, lists, shows, pauses, runs and deletes schedules."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.cli.command import Exit
from cqueue.testing import LocalQueue
from tests.cli.running import run


def test_schedule_set_creates_a_schedule_from_its_options(q: LocalQueue) -> None:
    """Some options, such as `--queue` and `--tag`, set fields of its job."""
    of_the_job = ("--queue", "reports", "--type", "report", "--priority", 3, "--max-attempts", 2, "--tag", "shop:north")
    words = ("--cron", "0 3 * * *", "--time-zone", "Europe/Berlin", "--missed", "all", "--missed-max", 5)
    said = run("schedule", "set", "nightly", '{"n": 1}', *words, "--overlap", "skip", *of_the_job, node=q.address)
    assert said.exit_code == 0
    fields = [name for name, _ in said.rows]
    assert fields.count("next") == 10
    assert ["when", "0 3 * * * Europe/Berlin"] in said.rows
    schedule = q.get_schedule("nightly")
    assert schedule.job == {
        "queue": "reports",
        "type": "report",
        "payload": {"n": 1},
        "priority": 3,
        "max_attempts": 2,
        "tags": {"shop": "north", "schedule": "nightly"},
    }
    assert (schedule.missed, schedule.missed_max, schedule.overlap) == ("all", 5, "skip")


def test_schedules_are_listed_one_per_line(q: LocalQueue) -> None:
    """With tabs between the fields if stdout is not a terminal, or as JSON."""
    q.set_schedule("a", job={}, every_seconds=900)
    q.set_schedule("b", job={}, cron="0 3 * * *")
    q.pause_schedule("b")
    listed = run("schedule", "list", "--stale", node=q.address)
    assert [(row[0], row[1], row[4]) for row in listed.rows] == [
        ("a", "every 900 s", ""),
        ("b", "0 3 * * * UTC", "paused"),
    ]
    assert [each["name"] for each in run("schedule", "list", "--json", node=q.address).values] == ["a", "b"]


@pytest.mark.usefixtures("still_clock")
def test_a_schedule_is_run_paused_resumed_shown_and_deleted(q: LocalQueue, wording) -> None:
    """`show` prints the last job and a skipped slot."""
    q.set_schedule("a", job={}, every_seconds=900)
    assert run("schedule", "run", "a", node=q.address).stdout == "1\n"
    assert run("schedule", "run", "a", "--json", node=q.address).values == [{"id": 2}]
    assert ["paused", "yes"] in run("schedule", "pause", "a", node=q.address).rows
    assert [shown["paused"] for shown in run("schedule", "resume", "a", "--json", node=q.address).values] == [False]
    shown = run("schedule", "show", "a", "a", node=q.address)
    labels = [row[0] for row in shown.rows if row[1:] == ["2"]]
    assert labels == wording, "the id of the last job, once for each name"
    q.advance(1_000)
    q.set_schedule("a", job={}, every_seconds=900, overlap="skip")
    q.advance(900)
    assert "skipped (overlap)" in run("schedule", "show", "a", node=q.address).stdout
    assert run("schedule", "delete", "a", node=q.address) == (0, "", "")
    missing = run("schedule", "show", "a", node=q.address)
    assert (missing.exit_code, missing.stderr) == (Exit.REFUSED, wording)
    assert "schedule_not_found" in missing.stderr


def test_schedule_set_changes_only_what_it_names(q: LocalQueue) -> None:
    """The payload is kept as it was sent. Settings that exclude the new ones are dropped."""
    job: Any = {"queue": "reports", "payload": {"n": 10**30}, "unique_key": "k", "backoff": {"seconds": 5}}
    q.set_schedule(
        "a", job=job, cron="0 3 * * *", time_zone="Europe/Berlin", missed="all", missed_max=7, overlap="skip"
    )
    before = q.get_schedule("a")
    assert run("schedule", "set", "a", "--cron", "0 4 * * *", node=q.address).exit_code == 0
    after = q.get_schedule("a")
    assert (after.cron, after.time_zone) == ("0 4 * * *", "Europe/Berlin")
    assert (after.job, after.missed_max, after.overlap) == (before.job, 7, "skip")
    assert run("schedule", "set", "a", "--every-seconds", 60, "--missed", "skip", node=q.address).exit_code == 0
    assert run("schedule", "set", "a", "17", "--priority", 3, node=q.address).exit_code == 0
    after = q.get_schedule("a")
    assert (after.cron, after.every_seconds, after.missed) == (None, 60, "skip")
    assert after.job == before.job | {"payload": 17, "priority": 3}


def test_a_slot_is_left_out_while_another_job_has_the_unique_key(q: LocalQueue) -> None:
    """The schedule shows no job that it did not add."""
    q.enqueue(unique_key="k")
    q.set_schedule("a", job={"unique_key": "k"}, every_seconds=900)
    q.advance(900)
    schedule = q.get_schedule("a")
    assert schedule.last is None
    assert schedule.skipped is not None
    assert schedule.skipped.duplicate
    assert "skipped (duplicate)" in run("schedule", "show", "a", node=q.address).stdout


def test_an_invalid_schedule_is_refused(q: LocalQueue, wording) -> None:
    """The message names the error, and no schedule is created."""
    said = run("schedule", "set", "a", "--cron", "0 25 * * *", node=q.address)
    assert said.exit_code == Exit.REFUSED
    assert said.stderr == wording
    assert run("schedule", "set", "a", "{", "--every-seconds", 60, node=q.address).exit_code == Exit.USAGE
    assert list(q.iter_schedules()) == []


@pytest.mark.usefixtures("still_clock")
def test_the_list_says_that_a_schedule_skips_until_it_runs_again(q: LocalQueue, wording) -> None:
    def next_remark():
        q.advance(900)
        return run("schedule", "list", node=q.address).rows[0][4]

    q.set_schedule("a", job={}, every_seconds=900, overlap="skip")
    assert next_remark() == ""
    assert next_remark() == wording
    q.cancel(1)
    assert next_remark() == ""
