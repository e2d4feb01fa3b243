"""Sessions of clients: safe retries take memory for each client, not for each request."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL, V0_5, V0_8
from cqueue.server.core.types.operations import DropQueue, Idempotent, SetBounds, SetQueue
from cqueue.server.core.types.results import Enqueued, Refusal
from tests.server.core.driver import Driver
from tests.server.core.requests import SESSION, request, under
from tools.simulation.invariants import check


def outcomes(queue: Driver, *requests: Idempotent) -> list[Any]:
    """The id of the job, or the code of the refusal, for each request."""
    results = queue.perform(*requests)
    assert check(queue.machine) == []
    return [result.code if isinstance(result, Refusal) else result.ids[0] for result in results]


def test_a_session_keeps_only_the_keys_that_are_awaited(queue: Driver) -> None:
    """Its memory does not grow with the number of requests."""
    outcomes(queue, request(100))
    weight = queue.machine.keys.weight
    outcomes(queue, *map(request, range(101, 999)))
    assert (len(queue.machine.keys), queue.machine.keys.weight) == (1, weight)


def test_requests_that_are_awaited_together_are_repeated_in_any_order(queue: Driver) -> None:
    """Also after a restart from a snapshot."""
    assert outcomes(queue, request(3, 1), request(1), request(2, 1)) == [1, 2, 3]
    queue.restart()
    assert outcomes(queue, request(1), request(4, 2), request(2, 1), request(3, 1)) == [2, 4, 3, 1]


def test_a_request_that_is_no_longer_awaited_is_refused(queue: Driver) -> None:
    """Whether it was done before or arrives for the first time, and with or without the header."""
    outcomes(queue, request(1), request(3))
    assert outcomes(queue, request(1), request(2), request(1, 0)) == ["key_reused"] * 3
    assert queue.stats() == {"QUEUED": 2}


def test_a_retry_is_recognized_if_only_one_attempt_has_the_header(queue: Driver) -> None:
    """A proxy may drop it, and a node of version 0.5 ignores it."""
    assert outcomes(queue, request(1, 0), request(1), request(2), request(2, 0)) == [1, 1, 2, 2]


def test_a_retry_is_recognized_across_the_upgrade() -> None:
    """Up to level 5, the key of a session is an ordinary one."""
    queue = Driver(V0_5)
    assert outcomes(queue, request(1), request(2), request(1)) == [1, 2, 1]
    queue.level = LEVEL
    assert outcomes(queue, request(2), request(3)) == [2, 3]


def test_keys_without_the_header_begin_no_session(queue: Driver) -> None:
    """A key of the caller's own that happens to look like that of a session keeps its meaning."""
    assert outcomes(queue, request(2, 0), request(1, 0), request(2, 0)) == [1, 2, 1]
    assert queue.machine.keys.dump_sessions() == []


def test_the_operations_of_one_request_share_its_number(queue: Driver) -> None:
    """Each has a key of its own, and all are forgotten together."""
    second = replace(request(1), key=f"{SESSION}.1\n\nnext")
    assert outcomes(queue, request(1), second, request(1), second, request(2)) == [1, 2, 1, 2, 3]
    assert len(queue.machine.keys) == 1


def test_callers_have_separate_sessions(queue: Driver) -> None:
    """One caller cannot make the requests of another one outdated."""
    assert outcomes(queue, request(9, caller="ann"), request(1, caller="bob")) == [1, 2]


def test_a_session_is_kept_for_a_fixed_time_after_its_last_use(queue: Driver) -> None:
    """Its keys are kept as long, and then all of its memory is free."""
    outcomes(queue, request(1))
    for _ in range(2):
        queue.pass_time(constants.KEY_MS - 1)
        assert outcomes(queue, request(1)) == [1]
    queue.pass_time(constants.KEY_MS)
    queue.machine.keys.forget_expired(queue.machine.state)
    assert queue.machine.keys.weight == 0


def test_an_expired_session_that_is_still_stored_begins_anew(queue: Driver, limit: Callable[..., None]) -> None:
    """Expired sessions are deleted a few at a time."""
    limit(KEYS_FORGOTTEN_MAX=0)
    outcomes(queue, request(2))
    queue.pass_time(constants.KEY_MS)
    assert outcomes(queue, request(1), request(2)) == [2, 3]


def test_a_full_store_refuses_new_sessions_and_evicts_none(queue: Driver, limit: Callable[..., None]) -> None:
    """A session that exists goes on, since each request takes the place of the last one."""
    outcomes(queue, request(1))
    limit(KEYS_BYTES_MAX=queue.machine.keys.weight)
    assert outcomes(queue, request(1, session="another-client-16"), request(1), request(2)) == ["keys_full", 1, 2]


def test_a_session_has_a_limited_number_of_keys(queue: Driver, limit: Callable[..., None]) -> None:
    """There is room again when its client awaits fewer answers."""
    limit(SESSION_KEYS_MAX=2)
    assert outcomes(queue, request(1), request(2, 1), request(3, 1), request(3, 2)) == [1, 2, "keys_full", 3]


def test_a_refused_request_stores_no_session(queue: Driver) -> None:
    """It can be repeated with its key."""
    queue.perform(SetBounds(0, 1_000_000))
    assert (outcomes(queue, request(1)), queue.machine.keys.weight) == (["queue_full"], 0)
    queue.perform(SetBounds(1, 1_000_000))
    assert queue.perform(request(1)) == [Enqueued([1])]


@pytest.mark.parametrize(("level", "awaited", "is_kept"), [(LEVEL, 1, True), (LEVEL, 0, False), (V0_8, 1, False)])
def test_only_a_session_repeats_a_refusal_that_no_longer_applies(level, awaited, is_kept) -> None:
    queue, delete = Driver(level), replace(under(f"{SESSION}.1", DropQueue("mail")), awaited=awaited)
    assert outcomes(queue, delete) == ["queue_not_found"]
    queue.perform(SetQueue("mail", max_attempts=9))
    queue.restart()
    [again] = queue.perform(delete)
    assert (getattr(again, "code", None) == "queue_not_found", "mail" in queue.machine.state.queues) == (is_kept,) * 2


def test_a_request_that_found_the_queue_full_succeeds_later_under_the_same_key(queue: Driver) -> None:
    queue.perform(SetQueue("default", max_depth=1))
    assert outcomes(queue, request(1), request(2)) == [1, "queue_full"]
    queue.perform(SetQueue("default", max_depth=2))
    assert outcomes(queue, request(2)) == [2]
