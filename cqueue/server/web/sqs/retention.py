"""Enforces the `MessageRetentionPeriod` of SQS for messages that have been received before.

The period is stored as the queue's expiry, but a job no longer expires once a consumer has taken it. SQS also drops a
message that has returned to its queue. So such a message is cancelled at its next receive, and is not delivered.
"""

from cqueue.server.core.types.jobs import Job


def is_past_retention(job: Job, retention_ms: int) -> bool:
    """Whether a redelivered job is older than the retention period. A `retention_ms` of 0 means no limit."""
    if not retention_ms or job.attempt <= 1 or job.details is None:
        return False
    changes = job.details.changes
    if job.details.receives_before:  # It was moved or redriven, and its period begins again with its first receive.
        receives = [change for change in changes if change.event == "hand_out"]
        firsts_ms = [change.at_ms for change in receives if change.attempt == 1]
        since_ms = max(firsts_ms, default=job.started_ms)
    else:
        # A long history keeps the first lost lease, but not the first receive.
        first_ms = next((each.at_ms for each in changes if each.event in {"hand_out", "lose_lease"}), job.started_ms)
        # Only a pause of the queue or a long delay lets the first receive be later than the period.
        since_ms = job.created_ms if first_ms - job.created_ms < retention_ms else first_ms
    return job.started_ms - since_ms >= retention_ms
