"""Push targets of queues: how they are listed, and the state that is reported for them."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types.operations import DropQueue, NotePush, SetQueue
from cqueue.server.core.types.results import Accepted
from cqueue.server.core.types.settings import PushNote
from tests.server.core.driver import START_MS, Driver

URL = "https://hooks.example/jobs"
TARGET: dict[str, Any] = {"push_url": URL, "push_secret": "whsec_x"}


def test_every_push_target_is_listed(queue: Driver) -> None:
    """With its secret, before and after a restart. Queues without a target are not listed."""
    assert queue.machine.state.pushed == {}
    queue.set_queue("mail", **TARGET)
    queue.set_queue("scan", paused=True)
    assert {name: (to.push_url, to.push_secret) for name, to in queue.machine.state.pushed.items()} == {
        "mail": (URL, "whsec_x")
    }
    queue.restart()
    assert list(queue.machine.state.pushed) == ["mail"]


@pytest.mark.parametrize("end", [SetQueue("mail", push_url=""), DropQueue("mail")])
def test_a_removed_push_target_is_not_listed(queue: Driver, end: SetQueue | DropQueue) -> None:
    """Whether the setting is cleared or the queue is dropped. Other targets stay."""
    queue.set_queue("mail", **TARGET)
    queue.set_queue("scan", **TARGET)
    queue.perform(end)
    assert list(queue.machine.state.pushed) == ["scan"]


def test_the_list_of_push_targets_is_a_new_object_only_after_a_change(queue: Driver) -> None:
    """So the node can check for changes in every round at no cost."""
    queue.set_queue("mail", **TARGET)
    before = queue.machine.state.pushed
    queue.enqueue("mail", queue="mail")
    queue.set_queue("scan", paused=True)
    assert queue.machine.state.pushed is before
    queue.set_queue("mail", push_concurrency=1)
    assert queue.machine.state.pushed is not before


def test_no_answer_contains_the_push_secret(queue: Driver) -> None:
    """Neither the answer to the change nor a later one."""
    shown = queue.set_queue("mail", **TARGET)
    assert (shown.settings.push_url, shown.settings.push_secret) == (URL, "")
    assert queue.queue_state("mail").settings.push_secret == ""


def test_the_state_of_a_push_target_is_stored_with_its_last_error(queue: Driver) -> None:
    """The error stays when the target accepts jobs again. A new URL clears the state."""
    queue.set_queue("mail", **TARGET)
    assert queue.queue_state("mail").push is None
    queue.perform(NotePush("mail", "taking"))
    assert queue.queue_state("mail").push == PushNote("taking")
    queue.perform(NotePush("mail", "backing_off", START_MS + 9, "answered 503"))
    queue.restart()
    assert queue.queue_state("mail").push == PushNote("backing_off", START_MS + 9, "answered 503", START_MS)
    queue.now_ms += 5
    queue.perform(NotePush("mail", "taking"))
    assert queue.queue_state("mail").push == PushNote("taking", 0, "answered 503", START_MS)
    queue.set_queue("mail", push_url="https://other.example")
    assert queue.queue_state("mail").push is None


def test_the_reported_state_of_a_removed_target_is_ignored(queue: Driver) -> None:
    """The report was on its way when the target or the queue was removed."""
    assert queue.perform(NotePush("mail", "failing", 0, "late")) == [Accepted()]
    assert not queue.has_queue("mail")
    queue.set_queue("mail", paused=True)
    queue.perform(NotePush("mail", "failing", 0, "late"))
    assert queue.queue_state("mail").push is None
