"""The texts that the state machine writes into the replicated state. Never reword one of them.

Each member computes them from the log, possibly with another version of cqueue. After a rewording, the members would
hold different states, and a comparison of their digests would exclude a member. A new text for the same event needs a
rule of a new feature level, and a new name here.
"""

from __future__ import annotations

from typing import Final

# The errors in the history of a job. They also reach the change feed and the failure groups of the statistics.
CUT_MARK: Final = "…"
"""Replaces the beginning of a consumer's error that is stored in part."""
THROTTLED: Final = "throttled {times} times in a row"
"""Why a released job waits longer than the pause."""
SUPERSEDED: Final = "job {newer}, which is newer, has taken its unique key"
"""Why a debounced job was cancelled instead of retried."""
DEPENDENCY_ENDED: Final = "it depends on job {dependency}, which is {status}"
"""Why a dependent was cancelled when its dependency did not succeed."""
DEPENDENCY_PURGED: Final = "it depends on job {dependency}, which was purged"
"""Why a dependent was cancelled when its dependency was deleted."""
CLEANUP_AFTER_REDRIVE: Final = "job {failed} was redriven"
"""Why a clean-up was cancelled when its job runs again."""
CLEANUP_AFTER_PURGE: Final = "job {failed} was purged"
"""Why a clean-up was cancelled when its job was deleted."""
REMOVED: Final = "[removed]"
"""Replaces the error of a group of failures when the job with that error is purged or erased."""
UNDONE: Final = "the job must not continue: the clean-up job {cleanup} undoes its work"
"""Why a dead letter with a clean-up failed when its consumer added a step or a child."""
REPORT_TOO_LARGE: Final = (
    "its result, steps or next jobs do not fit: the quota {pattern!r} of {max_bytes} bytes is used up, "
    "and so is its margin"
)
"""Why a job failed whose report exceeded a quota."""
CHILDREN_TOO_LARGE: Final = (
    "the job's children need {needed_bytes} bytes, which exceeds the quota {pattern!r} of {max_bytes} bytes "
    "plus its margin; raise the quota"
)
"""Why a parent failed whose children can never fit."""
CHILDREN_STUCK: Final = (
    "the job's children do not fit: the quota {pattern!r} of {max_bytes} bytes is used up, "
    "and its usage is not dropping; raise the quota"
)
"""Why a parent failed that waited too long for capacity."""

# The details of `queue_full` that `State.refused_spawns` keeps, to explain why the new jobs of a job were refused.
CHILDREN_WAIT: Final = (
    "the quota {pattern!r} of {max_bytes} bytes is used up, "
    "or its remaining capacity is reserved for the children of an older job"
)
"""At a quota."""
CLUSTER_BYTES_FULL: Final = "the jobs of the cluster take up {max_bytes} bytes, the most they may"
"""At the cluster's memory limit."""
CLUSTER_JOBS_FULL: Final = "the cluster holds its maximum of {max_jobs} jobs that are not finished"
"""At the cluster's limit of jobs."""
MARGIN_TOO_SMALL: Final = (
    "the cluster has reached its --max-jobs of {max_jobs}, and the margin for work that has begun is too small for "
    "this job's family"
)
"""The same from level 13 on."""
QUEUE_FULL: Final = "the queue {queue} holds its maximum of {max_depth} jobs"
"""At the `max_depth` of a queue."""
UNIQUE_KEYS_FULL: Final = "{keys_max} unique keys are taken, the most there may be"
"""At the limit of unique keys."""

REFUSALS_IN_RECEIPTS: Final = {
    "missing jobs": (
        "job {} is no longer kept",
        "there is no job {}",
        "there is no job {} in the queues that are yours",
    ),
    "leases and statuses": (
        "job {} has failed, because {}",
        "the queue {} wants the lease token of job {}",
        "lease token {} of job {} is no longer current",
        "the lease of job {} is over: it is {}",
        "job {} is {}: nobody holds it",
        "the cluster is about to change to feature level 6: try again",
        "job {} is {}",
        "job {} is {}, only a dead job can be redriven",
        "job {} is {}, and waits for no job that has ended",
        "the unique key of job {} was taken by job {} meanwhile",
        "job {} is held by a consumer: cancel it instead",
        "job {} still needs the outcome of its child, job {}",
    ),
    "new jobs": (
        "job {} has {} children under the step {}, not {}",
        "a step may have {} children",
        "a child cannot have a unique_key, because the job that holds the key would not be a child",
        "a child cannot have an order_key, because an earlier job with the key may wait for its parent",
        "{}: use a limit_key, or depends_on among the children",
        "a child can depend only on other children of the same request",
        "the queue {} holds at most {} jobs, but the report brings {}",
        "the cluster is about to change to feature level 7: try again",
        "a waiting job holds the unique key, and its dependencies and order key cannot change",
    ),
    "steps": (
        "the step {} of job {} has children, and takes no answer",
        "job {} already got this answer in an earlier wait for {}, so the request may be a duplicate",
        "{}: to answer the next wait, use the name {}",
        "job {} has no step {}",
        "the step {} of job {} has another value",
        "job {} may have {} steps",
        ", the max_steps_bytes of its queue",
        "the steps of job {} may have {} bytes{}",
    ),
    "updates": (
        "there is no queue {}",
        "job {} is held by a consumer",
        "job {} sleeps, or waits for an answer",
        "job {} has had {} attempts already",
        "job {} of the queue {} has the unique key of job {}",
        "job {} has the key of job {}, is newer, and has died, too",
    ),
    "clean-ups": (
        "job {} was to clean up after job {}, which was redriven or deleted",
        "job {} has a clean-up, and can only return to the queue in which it has failed",
        "job {} is a part of work that has failed, and that a clean-up may have undone",
        "{}: a redrive needs `force`",
        "the clean-up of job {}, job {},",
        "{} is running: wait for its end, and then redrive with `force`",
        "{} may have undone its work: a redrive needs `force`",
        "{} no longer waits for job {}: redrive job {} instead",
        "job {} is a clean-up, which never expires",
        "job {} has yet to clean up after job {}",
        "a clean-up of job {} would not wait for the children of job {}",
        "job {} is kept",
        "the steps of job {} are kept",
        "{} until its clean-up, job {}, has succeeded",
    ),
    "capacity": (
        "is smaller than the {} bytes of this request",
        "is used up",
        "the quota {} of {} bytes {}",
        "there are {} queues, no more can be made",
        "nearly {} queues exist: the last ones are for callers with at most {}",
    ),
}
"""The other refusals of operations on jobs by id, as the source has them, with `{}` for each value or part.

The receipt of an `Idempotency-Key` (`SettledJobs`) stores the outcome of each job, and with it the detail of a refusal.
"""
