"""Configurations, and when a new node has caught up."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.raft.configuration import (
    CatchUp,
    Configuration,
    Origin,
    decode_members,
    encode_members,
    forced_term,
    history_of,
)

ME = "n1:1"
OTHERS = ("n2:1", "n3:1")


def test_a_configuration_is_decoded_as_it_was_encoded() -> None:
    """Members are sorted by id; None becomes empty bytes."""
    added = Configuration.of(1, ["n3:1", ME]).adding("n2:1", 77)
    assert decode_members(encode_members(added)) == added == Configuration(2, {ME: 0, "n2:1": 77, "n3:1": 0})
    assert list(added.members) == [ME, "n2:1", "n3:1"]
    assert decode_members(encode_members(None)) is None


@pytest.mark.parametrize("data", [b"\x80\x04", b"\x93\x01\x80\x80", b"\xc1", b"\x92\xa1a\x80"])
def test_a_configuration_of_another_format_is_refused(data: bytes) -> None:
    """Such as pickled data."""
    with pytest.raises(UnreadableEntry):
        decode_members(data)


def test_a_change_adds_or_removes_one_member() -> None:
    """The number grows by one; the other members stay the same."""
    before = Configuration(7, {ME: 0, "n2:1": 5})
    assert before.adding("n3:1", 6) == Configuration(8, {ME: 0, "n2:1": 5, "n3:1": 6})
    assert before.removing("n2:1") == Configuration(8, {ME: 0})
    assert before.others(ME) == ["n2:1"]


def test_a_new_node_has_caught_up_after_a_short_round() -> None:
    """A round covers what the leader had when it began."""
    catch_up = CatchUp(last_index=1_000, now_s=0.0, round_s_max=0.5)
    catch_up.on_answer(999, 0, 1_500, 0.1)
    assert not catch_up.is_over
    catch_up.on_answer(1_000, 0, 2_000, 3.0)
    assert not catch_up.is_over
    catch_up.on_answer(2_000, 0, 2_010, 3.4)
    assert catch_up.is_over
    assert (catch_up.index, catch_up.incarnation) == (2_000, 0)


def test_a_new_node_that_restarts_has_to_catch_up_again() -> None:
    """It has lost its log, as its new incarnation shows."""
    catch_up = CatchUp(last_index=10, now_s=0.0, round_s_max=0.5)
    catch_up.on_answer(10, 7, 10, 0.1)
    assert catch_up.is_over
    catch_up.on_answer(1, 8, 20, 0.2)
    assert (catch_up.is_over, catch_up.incarnation) == (False, 8)
    catch_up.on_answer(20, 8, 20, 0.3)
    assert catch_up.is_over


def test_a_forced_cluster_has_unique_terms() -> None:
    """They differ between forced clusters, and JSON can represent them."""
    forced = forced_term(7, ME, 1_700_000_000_000)
    other = forced_term(7, "n2:1", 1_700_000_000_000)
    histories = {history_of(term) for term in (7, forced, forced + 1_000_000, other)}
    assert len(histories) == 3
    assert 7 < forced < 2**53
    assert history_of(forced_term(forced + 9, ME, 1_700_000_000_000)) > history_of(forced)


def test_the_name_of_an_origin_has_only_the_parts_that_are_known() -> None:
    origins = [Origin(), Origin("backup-1"), Origin("", "2"), Origin("backup-1", "2")]
    assert [str(origin) for origin in origins] == ["unnamed", "backup-1", "cluster-2", "backup-1/cluster-2"]
