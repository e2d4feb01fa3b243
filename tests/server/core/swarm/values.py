"""What the swarm draws from. A new field needs a line in `VALUES`, unless it is a flag, a choice or a time in ms."""

from __future__ import annotations

from typing import NamedTuple

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Attribute, Backoff
from cqueue.server.core.types.tag_hashes import hashes_of
from cqueue.text.error_lines import failure_id


class OneOf(NamedTuple):
    """A field that has one value of a pool."""

    pool: str


class SomeOf(NamedTuple):
    """A field that has several values of a pool."""

    pool: str


TIMES_MS = [1, 300, 1_000, 2_000, 5_000, 70_000]
COSTS = [1, 5, 40]
JSON = [b"1", b"2", b"null", b'"%s"' % (b"x" * 300), b'"%s"' % (b"y" * 3_000), b'{"a":1,"b":2}', b'{"b":2, "a":1}']
TAGS = [{"k": "1"}, {"k": "2"}, {"l": "1"}, {"k": "1", "l": "1"}, {"task_id": "k0"}, {"traceparent": "a"}]
REACHES = [("*",), ("a*",), ("default",), ("*a*t",)]

POOLS = {
    "queues": ["default", "a", "ab", "c.transient"],
    "types": list("ABCDEFGHIJKLMNOPQRST"),
    "steps": ["s", "t", "s#timeout", "s#gathered", "s#1", "s#2", "s#handled", "é€"],
    "tags": TAGS,
    "keys": [f"k{number}" for number in range(20)],
    "limits": ["k0", "k1"],  # named like keys, so that a mix-up of both shows
    "schedules": ["x", "y", "z"],
}
"""A run takes the first few values of each pool. Its fields share these values, so that its requests meet."""

_VALUES = {
    "queue dead_letter_queue dead_letter_source": OneOf("queues"),
    "queues attempts_of": SomeOf("queues"),
    "type kind Options.on_failure": OneOf("types"),
    "types": SomeOf("types"),
    "fairness GroupKeys.limit Unique.key order_key unique_key limit_key": OneOf("keys"),
    "held_keys results_of": SomeOf("keys"),
    "shared limit": OneOf("limits"),
    "tags": OneOf("tags"),
    "step from_step wait_for which_wait waiting_for gather StepError.name AnswerStep.name": OneOf("steps"),
    "SendMessage.name": ["s", "s", "t"],
    "message_id": [f"m{number}" for number in range(12)],
    "names if_unread": SomeOf("steps"),
    "SetSchedule.name ChangeSchedule.name GetSchedule.name": OneOf("schedules"),
    "payload result value": JSON,
    "StepError.value": [None, b"1", b"2", b'{"class":"E","message":"m","tries":2}', b'"e"'],
    "lines": [b"", b"1\n", b"1\n2\n" * 20],
    "priority": [*range(8), 499, 500, 501, 1_000],
    "weight": [1, 2, 3, 5],
    "cost used": COSTS,
    "lease_ms output_retention_ms push_timeout_ms every_ms": TIMES_MS[2:],
    "window_ms": TIMES_MS,
    "ageing_ms": [0, 0, 1, 1_000],
    "max_attempts cleanup_max_attempts failures": [1, 2, 3, 50],
    "retention_jobs": [1, 1, 2, 5],
    "backoff cleanup_backoff": [
        Backoff("fixed", 0, 0),
        Backoff("linear", 1_000, 2_000),
        Backoff("exponential", 9_000, 90_000, 50),
    ],
    "max_in_progress key_max_in_progress rate_burst key_rate_burst": [0, 1, 2, 4],
    "max_depth": [0, 3, 20],
    "rate_milli key_rate_milli": [0, 300, 1_000, 5_000],
    "cost_milli key_cost_milli": [0, 3_000, 30_000],
    "cost_burst key_cost_burst": [0, *COSTS],
    "max_steps_bytes": [9, 400, 100_000],
    "count": [1, 1, 1, 2, 2, 3, 5, 10, 50],
    "priorities": [{}, {"A": 1}, {"B": 501}],
    "fairness_weights": [{}, {}, {"k0": 3}, {"k1": 2, "k2": 7}],
    "labels": [{"l": "1"}, {"l": None}],
    "push_url": ["", "http://target.invalid/"],
    "push_secret cron zone": [""],
    "push_concurrency": [1],
    "consumer": ["w1", "w2"],
    "error note parked text": ["e", "f at 0x1", "é€", "long\n" * 1_000],
    "attributes": [{"a": Attribute("String", "1")}, {"celery_chord": Attribute("String", "1")}],
    "percent": [0, 50],
    "log": [("a",), ("b", "€")],
    "offset if_unread_from answers_seen number output_number missed_max drop": [0, 1, 2, 3],
    "at_once": [1, 1, 2, 3],
    "reach": REACHES,
    "pattern": ["*", "a*", "default"],
    "max_bytes": [8_000, 20_000, 60_000, 200_000],
    "max_jobs": [5, 30, 1_000, 1_000],
    "first_id": [0, 10**14 + 1],
    "memory_bytes": [0, 50_000],
    "Erase.tags TraceJobs.tags": [hashes_of(tags) for tags in TAGS],
    "of_queue": [("lease_ms",), ("max_attempts", "backoff"), ("expires_in_ms",)],
    "set_to_default": [("max_attempts",), ("backoff", "max_attempts")],
    "weights": [(1, 1, 1, 1), (5, 1, 2, 1)],
    "DequeueKey.name": ["c1", "c2"],
    "seen_index": [0, 1],
    "tag_value": ["1"],
    "failure failing_with": [failure_id("A", "e"), failure_id("A", None)],
    "ListJobs.after GetParents.after GetChildren.after until": [0, 2, 9],
    "ListQueues.after ListSchedules.after ListLimits.after": ["a"],
    "ListFailures.after": [(1, "a")],
    "revived": [frozenset(), frozenset((1, 2))],
    "statuses": [("QUEUED",), ("IN_PROGRESS",), ("DEAD", "SCHEDULED")],
    "keys": [{"fairness_key": "k0"}, {"order_key": "k0"}],
}
VALUES = {name: values for names, values in _VALUES.items() for name in names.split()}
"""The values of a field, by `Struct.field` or by the field's name alone."""

HIGHEST = {
    **dict.fromkeys(("cost", "used", "cost_burst"), constants.COST_MAX),
    **dict.fromkeys(("cost_milli", "key_cost_milli"), constants.COST_MAX * 1_000),
    **dict.fromkeys(("rate_milli", "key_rate_milli"), 10**9),
    **dict.fromkeys(("run_ms", "ageing_ms"), 86_400_000),
    "rate_burst": 10**6,
    "weight": constants.WEIGHT_MAX,
    "expires_in_ms": constants.DELAY_MS_MAX,
}
"""The highest values that the HTTP API accepts. Some runs add them, to find overflows."""

ALWAYS_SET = {"options", "group_keys", "NewJob.queue", "queues", "lease_token", "every_ms", "window_ms"}

# A feature is an operation or an optional field. A theme is a group of features that do little without each other.
ORDER_THEMES = [
    "fairness",
    "fairness types",
    "fairness fairness_weights",
    "fairness fairness_by run_ms",
    "tags",
    "priority ageing_ms Options.delay_ms",
    "types",
]
LIMIT_THEMES = [
    "GroupKeys.limit key_max_in_progress",
    "GroupKeys.limit key_change KeyChange.paused limits KeyLimits.max_in_progress KeyLimits.rate_milli",
    "GroupKeys.limit key_rate_milli key_rate_burst",
    "shared weight SetLimit max_in_progress",
    "shared SetLimit rate_milli",
    "shared GroupKeys.limit SetLimit LimitSettings.max_in_progress",
    "cost used cost_milli key_cost_milli",
    "Release pause_ms consumers_adjust",
    "max_in_progress types",
]
LIFE_THEMES = [
    "Fail max_attempts Redrive",
    "Fail retry_in_ms error",
    "Fail max_attempts dead_letter_queue",
    "lease_ms knows_step_errors EndLease",
    "lease_ms max_attempts accept_late_conclude Conclude",
    "unique scope",
    "unique scope shares_key Fail Spawn conclusion",
    "unique shares_key Release parked has_unfit_payload order_key",
    "unique scope debounce_ms Options.delay_ms",
    "unique debounce_ms follows_run Fail Spawn conclusion Options.on_failure Cancel",
    "unique debounce_ms follows_run Fail Progress step_errors will_retry knows_step_errors",
    "unique debounce_ms follows_run order_key SendMessage Progress steps Release wait_for Held.delay_ms",
    "Fail Progress defaults max_attempts set_to_default",
    "order_key",
    "depends_on DependsOn.on_failure",
    "Spawn Spawning.step held",
    "Spawn Spawning.step held conclusion",
    "Spawn Spawning.step held SetBounds Release Held.delay_ms",
    "Spawn Spawning.step held at_once Cancel Purge Redrive Fail retryable",
    "Spawn Spawning.step held at_once Fail retryable dead_letter_queue Redrive Update Changes.queue",
    "Spawn Spawning.step at_once expires_in_ms Options.delay_ms Erase",
    "Spawn conclusion",
    "Options.on_failure Fail retryable",
    "Progress steps step_errors will_retry knows_step_errors",
    "Progress step_errors will_retry step_times tries_are_attempts knows_step_errors Fail Release",
    "Progress step_errors will_retry knows_step_errors Release wait_for Update ends_retries Changes.delay_ms",
    "Progress output output_retention_ms",
    "Release waits wait_for NewWait.delay_ms Held.delay_ms AnswerStep",
    "Fail FailedAttempt.waits NewWait.delay_ms failures AnswerStep Progress steps",
    "Redrive Update from_step Progress steps",
    "Redrive failed_steps Progress steps step_errors will_retry knows_step_errors Fail retryable dead_letter_queue",
    "unique SendMessage Spawn conclusion if_unread Progress answers_read",
    "unique SendMessage AnswerStep message_id Release waits NewWait.delay_ms Progress answers_read Update from_step",
    "Progress steps step_errors step_times running_steps knows_step_errors Fail Release",
    "expires_in_ms",
    "SetSchedule Plan ChangeSchedule overlap",
    "Update Changes.queue",
    "Update Changes.priority Changes.delay_ms",
    "Release parked",
    "Dequeue.key",
]
END_THEMES = [
    "retention_jobs",
    "retention_jobs Fail retryable Cancel lease_ms Purge",
    "retention_jobs Fail retryable Cancel depends_on DependsOn.on_failure",
    "retention_ms",
    "SetQuota",
    "SetBounds",
    "Cancel Redrive force",
    "Purge force",
    "Erase",
]
THEMES = ORDER_THEMES + LIMIT_THEMES + LIFE_THEMES + END_THEMES

THRESHOLDS = {
    "types.constants": """
        DUE_JOBS_MAX SWEEP_JOBS_MAX INDEX_JOBS_MAX SEARCHES_MAX LOOK_JOBS_MAX ERASED_JOBS_MAX ERASED_IDS_MAX
        ROOM_JOBS_MAX SWEEP_SLOTS_MAX PAUSES_MAX=2 MISSED_TURNS_MAX TURNED_AWAY_MAX PASSING_MAX FAILURES_MAX
        LOG_LINES_MAX FIRM_RETRIES UNSEEN_ANSWERS_MAX DELIVERED_JOBS_MAX=50 CHANGES_KEPT_MAX=6
        DEQUEUE_PAYLOAD_BYTES_MAX=700 HISTORY_SERIES_MAX=2 HISTORY_SERIES_NEW_MAX CONSUMERS_MAX CONSUMERS_NEW_MAX
        OUTPUT_BYTES_MAX=100 OUTPUT_RUNS_MAX STEPS_MAX=5 KEY_MS=3000 KEYS_FORGOTTEN_MAX SESSION_KEYS_MAX
        OLDER_FAMILIES_MAX EARLY_CHILDREN_MAX EARLY_GAP_MS FAMILY_STUCK_MS=3000 QUEUES_MAX=3 SCHEDULES_MAX=2
        QUOTAS_MAX=2 UNIQUE_KEYS_MAX=3 CHILDREN_MAX=12 RUNNABLE_LIMITS_MAX GRAPH_IDS_MAX=5
        OVERSIZED_WAITERS_MAX WOKEN_WAITERS_MAX SORTED_JOBS_MAX TIME_DEBT_MS_MAX=3000 KEY_OVERRIDES_MAX
        MESSAGES_MAX OPEN_STEPS_MAX LARGE_WAITERS_MIN
    """,
    "structures.id_sets": "FEW_MAX OWN_MAX",
    "structures.sharded": "_PART_KEYS",
    "structures.sorted_list": "_PART_MAX=3",
    "structures.job_table": "_RUN_MIN",
    "structures.fair_queue": "_CLOSED_ROWS_MAX",
    "structures.ranking": "_MOVES_MIN=3",
    "structures.keyed_jobs": "_COUNTED_MAX _FEW _SERVED_MAX _NEAR_MAX",
    "structures.ready_queue": "_COMPARED_MAX",
    "structures.searches": "_FILL_JOBS",
    "structures.timers": "_UNSORTED_MAX",
    "structures.selections": "_SELECTIONS_MAX _UNUSED_MAX _FILL_JOBS",
    "state.queues": "_GONE_MIN",
    "state.output": "DROPS_MAX=2",
    "state.statistics": "_COUNTED_MIN",
    "snapshots": "_JOBS_AT_A_TIME",
    "handlers.spawn": "REFUSED_SPAWNS_MAX",
}
"""By module of `cqueue.server.core`, the constants that a run may lower: to the given value, or else to 1, 2 or 3."""
