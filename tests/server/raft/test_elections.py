"""When a node that lost its memory may vote again."""

from __future__ import annotations

from typing import Any

from cqueue.server.raft.elections import Recovery

ME = "n1:1"
OTHERS = ("n2:1", "n3:1")


def given_answer(**fields: Any) -> dict[str, Any]:
    """A member's answer to a recovering node; by default, a follower at term 5 that is not recovering itself."""
    told = {"recovering": False, "is_empty": False, "term": 5, "last_index": 100, "leads": False}
    return {"round": 1, "members": [ME, *OTHERS], **told, **fields}


def given_recovery(**answers: dict[str, Any]) -> Recovery:
    """A recovery in its first round, with these answers, on a node whose log is empty."""
    recovery = Recovery()
    assert recovery.ask_again(10.0)
    for name, answer in answers.items():
        recovery.answered(f"{name}:1", answer, 1)
    return recovery


def test_recovery_ends_if_all_members_are_empty() -> None:
    """No vote or entry can be lost then; a member that has not answered may have some."""
    empty = given_answer(is_empty=True, recovering=True)
    assert given_recovery(n2=empty, n3=empty).is_over(ME, OTHERS, (0, 1), (0, 1))
    assert not given_recovery(n2=empty).is_over(ME, OTHERS, (0, 1), (0, 1))
    assert not given_recovery(n2=empty, n3=given_answer()).is_over(ME, OTHERS, (0, 1), (0, 1))


def test_recovery_ends_with_an_entry_committed_since_the_restart() -> None:
    """Earlier entries may have been committed by an acknowledgement that this node forgot."""
    recovery = given_recovery(n2=given_answer(leads=True), n3=given_answer(term=4))
    assert recovery.is_over(ME, OTHERS, (5, 101), (5, 101))
    assert not recovery.is_over(ME, OTHERS, (5, 101), (5, 100))
    assert not recovery.is_over(ME, OTHERS, (6, 102), (6, 102))
    assert not given_recovery(n2=given_answer(), n3=given_answer()).is_over(ME, OTHERS, (5, 101), (5, 101))


def test_the_first_answer_of_the_newest_leader_counts() -> None:
    """Later answers would delay the end as long as clients write."""
    recovery = given_recovery(n2=given_answer(leads=True), n3=given_answer(leads=True, term=4, last_index=300))
    recovery.answered("n2:1", given_answer(leads=True, last_index=200), 150)
    assert recovery.is_over(ME, OTHERS, (5, 150), (5, 101))
    recovery.answered("n3:1", given_answer(leads=True, term=6, last_index=210), 150)
    assert not recovery.is_over(ME, OTHERS, (5, 150), (5, 150))
    assert recovery.is_over(ME, OTHERS, (6, 211), (6, 211))


def test_a_leader_is_asked_for_an_entry_if_none_may_come() -> None:
    """An idle cluster appends nothing."""
    recovery = given_recovery()
    leads = given_answer(leads=True)
    assert not recovery.answered("n3:1", given_answer(), 1)
    assert recovery.answered("n2:1", leads, 1)
    assert not recovery.answered("n2:1", leads, 99)
    assert recovery.answered("n2:1", leads, 100)


def test_the_leaders_configuration_overrides_the_settings() -> None:
    """`--peers` may be outdated; a removed node never recovers."""
    leader = given_answer(leads=True, members=[ME, "n4:1", "n5:1"])
    assert given_recovery(n4=leader).is_over(ME, OTHERS, (5, 101), (5, 101))
    removed = given_answer(leads=True, members=["n2:1", "n3:1"])
    assert not given_recovery(n2=removed).is_over(ME, OTHERS, (5, 101), (5, 101))


def test_with_two_members_the_leaders_log_suffices() -> None:
    """Nothing was committed without this node, and the other one received all its votes."""
    recovery = given_recovery(n2=given_answer(leads=True, members=[ME, "n2:1"]))
    assert recovery.is_over(ME, ("n2:1",), (5, 100), (4, 90))
    assert not recovery.is_over(ME, ("n2:1",), (5, 99), (4, 90))
    assert not recovery.is_over(ME, ("n2:1",), (4, 120), (4, 90))


def test_answers_to_earlier_rounds_are_ignored() -> None:
    """The node may have lost its memory since."""
    recovery = given_recovery()
    assert not recovery.ask_again(10.05)
    assert recovery.ask_again(10.2)
    assert not recovery.answered("n2:1", given_answer(leads=True), 1)
    assert not recovery.is_over(ME, OTHERS, (5, 101), (5, 101))


def test_a_deposed_leader_does_not_name_the_members() -> None:
    deposed = given_answer(leads=True, term=4, members=["n2:1", "n3:1"])
    assert given_recovery(n2=given_answer(leads=True), n3=deposed).is_over(ME, OTHERS, (5, 101), (5, 101))
