"""Job ids and lease tokens when several clusters serve one API: an id names its cluster, and tokens rise across all.

Cluster 0 gives the ids from 1, cluster 1 those from 100,000,000,000,001, and so on. All are exact in JSON.

Resources that check fencing tokens refuse lower ones than before. When a queue goes to another cluster, the first
tokens there must be higher than the last ones here. So in clusters that answer as one, tokens follow the log's time,
faster than any cluster can give them.
"""

from typing import Final

IDS_EACH: Final = 10**14
"""The number of job ids of each cluster: enough for 99 restores from a backup, each of which skips a hundredth."""
NUMBER_MAX: Final = 2**53 // IDS_EACH - 1
"""The highest number of a cluster."""
TIMED_TOKENS: Final = 10**15
"""Lease tokens from this value on are derived from the log time. A cluster that counts from 1 never gets this far."""
TOKENS_PER_MS: Final = 1_000
IDS_PER_MS: Final = 100
"""More ids than a cluster gives in a millisecond, on average."""


def number_of(job_id: int) -> int:
    """The number of the cluster that has the job."""
    return job_id // IDS_EACH


def first_id(number: int) -> int:
    """The first job id of a cluster."""
    return number * IDS_EACH + 1


def token_at(next_token: int, now_ms: int) -> int:
    """The next lease token: `next_token`, raised to match `now_ms` if the cluster derives its tokens from the time."""
    return max(next_token, now_ms * TOKENS_PER_MS) if next_token >= TIMED_TOKENS else next_token


def token_after_outage(next_token: int, last_entry_ms: int, now_ms: int) -> int:
    """The next lease token after an outage: it skips all tokens that may have been given since the last entry.

    The members cannot tell whether their disks were rolled back during an outage, and so lack later entries. A log
    without an earlier entry has no time to count from, and tokens that are derived from the time need no skip.
    """
    is_counted = last_entry_ms > 0 and next_token < TIMED_TOKENS
    return next_token + is_counted * max(now_ms - last_entry_ms, 0) * TOKENS_PER_MS


def id_after_outage(next_id: int, last_entry_ms: int, now_ms: int) -> int:
    """The next job id of a restored cluster: it skips the ids that an earlier restore of its source may have given."""
    outage_ms = max(now_ms - last_entry_ms, 0) if last_entry_ms else 0
    return after_restore(next_id, 0, outage_ms * IDS_PER_MS)[0]


def after_restore(next_id: int, next_token: int, skipped: int) -> tuple[int, int]:
    """The next job id and lease token of a cluster that starts from a backup.

    `skipped` is how many ids and tokens may have been given since the backup. The ids stay in the cluster's range.
    Tokens that are derived from the time need no skip, because the time has already passed all given tokens.
    """
    left = (number_of(next_id) + 1) * IDS_EACH - next_id
    return next_id + min(skipped, left // 2), next_token + (skipped if next_token < TIMED_TOKENS else 0)
