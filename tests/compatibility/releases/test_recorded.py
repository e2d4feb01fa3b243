"""This version applies the logs that each release has recorded as that release did."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, get_args

import pytest
from msgspec import Struct
from msgspec.msgpack import decode, encode

import cqueue.server.core
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import ADDITIONS, LEVEL, LEVEL_FIRST, fingerprint, level_of
from cqueue.server.core.types.operations import ClientOperation, Idempotent, Operation
from cqueue.server.core.types.results import Enqueued, Refusal
from cqueue.server.core.types.rules import SINCE, Rules
from tests.compatibility.releases.recordings import differences, recorded_by, recorded_fields, replay
from tests.server.core.swarm.requests import fields_after

RELEASES: Final = range(LEVEL_FIRST, LEVEL)
TOO_RARE: Final = (
    "ambiguous_answers_are_refused",
    "answers_ignore_key_order",
    "cancel_reaches_descendants",
    "edits_follow_runs",
    "erasure_spares_shared_limits",
    "failure_groups_have_shares",
    "fan_outs_are_bounded",
    "idempotency_ignores_traces",
    "jobs_name_successors",
    "key_rollouts_are_gradual",
    "late_turns_join_the_end",
    "messages_end_backoff",
    "partial_success_stays_longer",
    "queues_limit_steps",
    "redrive_counts_dependents",
    "redrive_keeps_all_children",
    "refunds_are_whole",
    "repeated_errors_are_short",
    "replaced_keys_are_skipped",
    "resume_ends_throttling",
    "rewind_redrives_children",
    "rewound_answers_keep_their_place",
    "schedules_have_reserve",
    "sleepers_hold_back_no_type",
    "steps_of_waiters_count",
    "throttled_jobs_back_off",
    "transient_jobs_are_no_work",
    "unchanged_key_limits_stay",
)
"""The rules that make no difference in any recorded log. Examples in tests/server/core pin them."""


@pytest.mark.parametrize("restores", [False, True])
@pytest.mark.parametrize("level", RELEASES)
@pytest.mark.slow
def test_results_feed_and_snapshots_are_those_of_the_release(level, restores):
    for recording in recorded_by(level):
        assert replay(recording, level, restores=restores) == []


@pytest.mark.long
@pytest.mark.parametrize("rule", [rule for rule, level in SINCE.items() if level < LEVEL and rule not in TOO_RARE])
def test_a_flipped_rule_fails_a_replay(rule, monkeypatch):
    monkeypatch.setattr(Rules, rule, property(lambda rules: rules.level < SINCE[rule]))
    levels = sorted(RELEASES, key=lambda level: abs(level - SINCE[rule]))
    assert any(replay(recording, level) for level in levels for recording in recorded_by(level))


def test_only_the_two_tables_compare_levels_in_the_core():
    comparison = re.compile(r"[<>=!]= V\d|[<>] V\d|\blevel [<>]|[<>]=? [\w.]*\blevel\b")
    files = Path(cqueue.server.core.__file__).parent.rglob("*.py")
    assert {file.stem for file in files if comparison.search(file.read_text("utf-8"))} == {"feature_level", "rules"}


@pytest.mark.parametrize("level", RELEASES)
def test_levels_and_fingerprints_are_those_of_the_release(level):
    for step in [step for recording in recorded_by(level) for step in recording.steps]:
        operations = log_entry.decode(step.entry)[-1]
        assert step.levels in (None, list(map(level_of, operations)))
        for operation, recorded in zip(operations, step.fingerprints or (), strict=False):
            plain = operation.operation if isinstance(operation, Idempotent) else operation
            assert not isinstance(plain, ClientOperation) or fingerprint(plain)[:1] == recorded


def test_each_field_that_the_last_release_lacked_declares_its_level():
    lacked = {}
    for step in [step for recording in recorded_by(LEVEL - 1) for step in recording.steps]:
        lacked.update(lacked_fields(log_entry.decode(step.entry)[-1], decode(step.entry[log_entry._HEADER.size :])))
    assert lacked == {kind: fields_after(LEVEL - 1, kind) for kind in lacked}
    assert set(get_args(Operation)) <= {*lacked, *(added.kind for added in ADDITIONS if not added.names)}


def lacked_fields(value: Any, recorded: Any) -> Iterator[tuple[type, list[str]]]:
    """Each struct in a decoded value, with the fields that its recorded form lacks."""
    if isinstance(value, Struct):
        known = recorded_fields(value, recorded)
        yield type(value), [name for name in value.__struct_fields__ if name not in known]
        yield from lacked_fields([getattr(value, name) for name in known], known.values())
    elif isinstance(value, list | tuple):
        for pair in zip(value, recorded, strict=True):
            yield from lacked_fields(*pair)


def test_the_detail_of_a_refusal_is_compared_only_in_snapshots():
    recorded = decode(encode(Refusal("gone", "before")))
    assert list(differences(Refusal("gone", "after"), recorded, LEVEL, "results")) == []
    assert list(differences(Refusal("not_found", "before"), recorded, LEVEL, "results"))
    assert list(differences(Refusal("gone", "after"), recorded, LEVEL, "snapshot"))


def test_the_comparison_allows_an_appended_field_but_no_longer_list():
    tag, ids, *_ = decode(encode(Enqueued([1])))
    assert list(differences(Enqueued([1], duplicates=[0]), [tag, ids], LEVEL, "a")) == []
    assert list(differences(Enqueued([1, 2]), [tag, ids], LEVEL, "a")) == ["a Enqueued.ids is [1, 2], but was [1]"]
