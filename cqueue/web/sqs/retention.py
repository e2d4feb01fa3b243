"""`MessageRetentionPeriod` for messages that were received before.

The period is the expiry of the queue, which ends for a job when its first consumer takes it. SQS also drops a message
that has returned. So such a message is cancelled when it is next received, and the consumer does not get it.
"""

from __future__ import annotations

from cqueue.core.jobs import Job


def is_past_retention(job: Job, retention_ms: int) -> bool:
    """Whether a job that was just handed out again is too old for SQS. retention_ms: 0: none is."""
    if not retention_ms or job.attempt <= 1 or job.details is None:
        return False
    changes = job.details.changes
    if job.details.receives_before:  # It was moved or redriven, and its period begins again with its first receive.
        firsts_ms = [change.at_ms for change in changes if change.event == "hand_out" and change.attempt == 1]
        since_ms = max(firsts_ms, default=job.started_ms)
    else:
        # A long history keeps the first lost lease, but not the first receive.
        first_ms = next((each.at_ms for each in changes if each.event in {"hand_out", "lose_lease"}), job.started_ms)
        # Only a pause of the queue or a long delay lets the first receive be later than the period.
        since_ms = job.created_ms if first_ms - job.created_ms < retention_ms else first_ms
    return job.started_ms - since_ms >= retention_ms
