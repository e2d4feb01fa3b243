"""Every limit that all replicas must agree on; each name ends with its unit.

These are constants of the log format, not settings of a node: replicas with different values would
apply the same log differently. Limits of a single node are in `cqueue.server.node.config`. The cluster's limits
on jobs and bytes are set in the log (`operations.SetBounds`).
"""

TYPE_CHARS_MAX = 128
QUEUE_CHARS_MAX = 128
CONSUMER_CHARS_MAX = 128
UNIQUE_KEY_CHARS_MAX = 255
EARLIER_TYPES_MAX = 16
"""How many types a job remembers of the jobs that have passed its unique key on."""
ERROR_CHARS_MAX = 65_536
"""The most characters kept of the error of the last failed attempt. Of a longer text, the end is kept."""
OLD_ERROR_CHARS_MAX = 4_096
"""The most characters kept of the errors of earlier failed attempts. Of a longer text, the end is kept."""
SHORT_ERROR_CHARS_MAX = 256
"""The most characters kept of an error while memory is full. Of a longer text, the end is kept."""
NOTE_CHARS_MAX = 1_024
"""Note of a progress report."""
LOG_REPORT_LINES_MAX = 100
"""Log lines in one progress report of a job."""
LOG_LINE_CHARS_MAX = 1_000
LOG_LINES_MAX = 200
"""Log lines kept for a job; older ones are dropped."""
STEPS_MAX = 1_000
"""Steps of a job."""
STEP_CHARS_MAX = 128
"""The name of a step."""
MESSAGES_MAX = 100
"""Unread messages of one name in a job."""
MESSAGES_SHARE = 4
"""The unread messages of a job take at most 1/MESSAGES_SHARE of its limits on the number and the size of steps."""
MESSAGE_NAME_CHARS_MAX = 120
"""The name of a message. With a number such as `#100`, it is still a valid name of a step."""
MESSAGE_ID_CHARS_MAX = 255
OPEN_STEPS_MAX = 10
"""Running and failed steps whose names a job keeps."""
STEPS_BYTES_MAX = 1024 * 1024
"""The values of all steps of a job, up to feature level 7. Since then, the queue's `max_steps_bytes` applies."""
STEPS_BYTES_DEFAULT = 16 * 1024 * 1024
STEPS_BYTES_HIGHEST = 24 * 1024 * 1024
"""The highest `max_steps_bytes`. A job and the next job have to fit into one frame between the processes of a node."""
CLEANUP_ATTEMPTS_DEFAULT = 20
"""With the default backoff, these attempts of a clean-up outlast an outage of seven hours."""
SPAWN_JOBS_MAX = 1_000
"""New jobs in one report on a job."""
CHILDREN_MAX = 10_000
"""Children of a job under one step."""
FAILED_CHILDREN_SHOWN = 10
"""The most ids of failed children that an explanation lists. Further failed children are only counted."""
TAGS_MAX = 16
"""Tags per job."""
TAG_CHARS_MAX = 128
"""Applies to the name and to the value of a tag."""
ATTRIBUTES_MAX = 50
"""Attributes per job."""

ENQUEUE_JOBS_MAX = 10_000
"""Jobs in one enqueue request."""
DEQUEUE_JOBS_MAX = 1_000
"""Jobs in one dequeue answer."""
DEQUEUE_NAMES_MAX = 64
"""Applies to the queues and to the types in one dequeue request."""
SETTLE_JOBS_MAX = 10_000
"""Jobs in one conclude, fail, release, extend, progress, cancel, redrive or purge request."""
DEQUEUE_PAYLOAD_BYTES_MAX = 8 * 1024 * 1024
"""Payloads, results, tags, attributes, errors and notes of the jobs in one answer. A larger job is sent alone."""
PAGE_JOBS_MAX = 1_000
"""Jobs, or queues, in one page of a list."""
LOOK_JOBS_MAX = 10_000
"""The most job ids or feed changes that one query reads, so that a selective query does not delay other requests."""
SEARCH_CHARS_MAX = 200
"""Text to search for in payloads and errors."""
SEARCH_BYTES_MAX = 2 * 1024 * 1024
"""The bytes of payloads and errors that one query searches, so that a search does not delay other requests."""
SEARCH_JOB_BYTES_MAX = 1024 * 1024
"""The bytes that a text search reads of one payload. Of a longer payload, only the start is searched."""
FEED_CHANGES_MAX = 1_000
"""Changes in one answer of the change feed."""
SEARCHES_MAX = 100
"""The most tag searches of dequeues whose matching jobs a queue caches. The least recently used search is dropped."""
COST_MAX = 1_000_000_000
"""The highest cost of a job, and the highest rate and burst of cost."""
DEBT_MS_MAX = 3_600_000
"""The balance of a limit on cost falls below zero by at most the rate of this time."""
UNATTENDED_MS = 60_000
"""A queue counts as having no consumer if no consumer has held one of its jobs for this long."""
LATELY_MS = 3_600_000
"""Jobs that died or expired within this time need attention."""
NEAR_PERCENT = 80
"""The status reports a limit once this share of it is used."""
PAUSE_MS_MAX = 3_600_000
"""A throttled job pauses its limit for at most this long."""
PARENTS_MAX = 1_000
"""Jobs that one job may depend on."""
ENQUEUE_PARENTS_MAX = 50_000
"""Dependencies of all jobs in one enqueue request, so that it does not delay other requests."""
GRAPH_IDS_MAX = 10_000
"""Ids in one answer about a graph: its jobs and their dependencies."""
INDEX_JOBS_MAX = 1_000
"""The most jobs that one enqueue makes ready at once if they are slow to index.

Such jobs have fairness or limit keys, or other tags than the job before. The jobs after this limit are SCHEDULED for
the current time, and become ready in the next log entries.
"""

FAIRNESS_KEY_CHARS_MAX = 128
LIMIT_KEY_CHARS_MAX = 128
"""The most characters in a limit key, and in the name of a shared limit."""
ORDER_KEY_CHARS_MAX = 128
SHARED_LIMITS_MAX = 10_000
WEIGHT_MAX = 1_000
"""Weight of a fairness key, of a queue in a dequeue, or of a job in a shared limit."""
FAIRNESS_WEIGHTS_MAX = 1_000
"""Fairness keys with a weight in the settings of a queue."""
KEY_OVERRIDES_MAX = 1_000
"""Limit keys of one queue that an operator has paused, or given limits of their own."""
CHARGED_RUN_MS_MIN = 10
"""Where fairness keys share time, a shorter run counts as this long, because its delivery takes time, too."""
TIME_DEBT_MS_MAX = 600_000
"""Where fairness keys share time, a key waits at most until each other key of weight 1 has run for this long."""

PERMIT_MS = 250
"""How long a limit keeps free units for the consumer that has a permit."""
LONG_PERMIT_MS = 2_000
"""The same for the second permit of a consumer that has missed its first."""
STAND_BY_MS_MAX = 30_000
"""The longest time for which a consumer takes no other job while it waits for a second permit."""
BRIEF_PERMIT_MS = 25
BRIEF_PERMITS_FACTOR = 20
"""A consumer that has stopped a limit gets brief permits for so many times as long as it has kept the units."""
MISSED_TURNS_MAX = 1_000
"""For how many different dequeues a missed permit is recorded. Beyond that, the oldest gets no second permit."""
TURNED_AWAY_MAX = 64
"""The most different dequeues that a queue records as denied. Others join a waitlist only during another's permit."""
PASSING_MAX = 64
"""How many waiters on a waitlist are searched for a light job that fits beside the heavy first one."""

SHARE = 100
"""A caller that uses at most 1/SHARE of a common limit, such as that on queues, is safe from heavier callers."""
RESERVE = 10
"""The last 1/RESERVE of a common limit is reserved for callers that use at most 1/`SHARE` of the limit."""

RUNNABLE_MS = 60_000
"""How far the count of a queue's runnable jobs looks ahead."""
RUNNABLE_LIMITS_MAX = 200
"""The most shared limits that this count visits. If the queue's jobs name more, the count ignores all of them."""

QUEUES_MAX = 10_000
"""The most queues in a cluster. A queue without jobs and with default settings is deleted, so it does not count."""
QUEUE_PRIORITIES_MAX = 100
"""Types with a priority in the settings of a queue."""
LABELS_MAX = 100
"""Labels of a queue."""
LABEL_NAME_CHARS_MAX = 128
LABEL_CHARS_MAX = 16_384
"""The value of a label."""
LABELS_CHARS_MAX = 65_536
"""All labels of a queue together, names and values."""
PAUSES_MAX = 100
"""The most pauses that a queue remembers to compute the expiry of jobs that waited through them.

Beyond that, the two oldest pauses are merged, so that the time between them counts as paused, too.
"""
PUSH_TIMEOUT_MS_DEFAULT = 10_000
"""How long a push target may take to answer."""
PUSH_CONCURRENCY_DEFAULT = 10
"""Jobs sent to a push target at a time."""

HISTORY_SERIES_MAX = 1_000
"""The most pairs of queue and type with statistics of their own. The most used pairs are kept."""
HISTORY_SERIES_NEW_MAX = 100
"""How many pairs of queue and type may exceed `HISTORY_SERIES_MAX` until the least used are merged, once a minute."""
FAILURES_MAX = 1_000
"""Groups of equal errors; the least recent are forgotten. An error that occurs in two queues counts twice."""
CONSUMERS_MAX = 2_000
"""The most pairs of consumer and queue in the statistics. The least recently seen pairs are forgotten."""
CONSUMERS_NEW_MAX = 200
"""How many pairs of consumer and queue may exceed `CONSUMERS_MAX` until the excess is forgotten, once a minute."""

GRACE_MS_MAX = 30_000
"""The longest time that holders get to renew their leases after an outage."""
GRACE_USED_MS_MIN = 1_000
"""The least of that time that a lease uses up whenever an outage prolongs it."""
LEASE_MS_DEFAULT = 300_000
LEASE_MS_MIN = 1_000
LEASE_MS_MAX = 86_400_000
ATTEMPTS_MAX_DEFAULT = 5
ATTEMPTS_MAX_MAX = 1_000
"""Highest value of `max_attempts`."""
RETRYING_ATTEMPTS = 5
"""After this many failed attempts in a row, a job is a problem for the status."""
FIRM_RETRIES = 5
"""New work does not bring a job's first retries forward. With the default backoff, they take half a minute in all."""
EARLY_GAP_MS = 10_000
"""An early attempt starts at least this long after the last attempt, however often new work comes."""
EARLY_CHILDREN_MAX = 1_000
"""A skipped occurrence of a schedule brings forward the retries among so many of its job's newest children."""
SLEEPS_IN_PLACE = 5
"""A job keeps its place in the queue for this many sleeps; see `cqueue.server.core.lifecycle.returns`."""
SUSPECT_LEASES = 2
"""A job that has lost this many leases in a row is a suspect; see `cqueue.server.core.lifecycle.suspects`."""
SUSPECT_SPANS_MS = (30_000, 60_000, 1_200_000)
"""For each round of suspects, the time that its jobs share as gaps. The last round has all further losses."""
SUSPECT_PLACE_MS_MAX = 1_000
"""Suspects that were put off come back at most this far apart, because the running one may have ended."""
SUSPECT_AWAITED_MS = 60_000
"""A worker that exits when idle waits for a suspect that is due within this time, and so not for a long backoff."""
CHANGES_KEPT_MAX = 50
"""The most changes stored in the history of one job.

Beyond it the oldest changes are dropped, but the first error stays, and the newest errors may fill half of the history.
"""
DELAY_MS_MAX = 366 * 86_400_000
"""Applies to `delay_seconds`, `retry_in_seconds`, `expires_in_seconds`, a backoff and the window of a unique key."""

PRIORITY_DEFAULT = 500
"""The priority of a job for which none is set. Priority 0 is served first, `PRIORITY_MAX` last."""
PRIORITY_MAX = 1_000
PRIORITY_BY_TYPE = {"TIME_CRITICAL": 0}

SWEEP_JOBS_MAX = 1_000
"""Finished jobs that one log entry deletes, so that 100,000 of them do not delay other requests."""
SORTED_JOBS_MAX = 2_000
"""Ready jobs that one log entry puts in order after a change of ageing; see `lifecycle.rollouts`."""
ERASED_JOBS_MAX = 50
"""How many jobs one log entry erases. Every entry continues an erasure, and a request may wait for several entries."""
ERASED_IDS_MAX = 100_000
"""How many ids of erased jobs are remembered, so that late reports and answers for these jobs are erased, too."""
DUE_JOBS_MAX = 250
"""The most due jobs, and the most dependents of ended jobs, that one log entry processes.

Up to feature level 3 the limit is `SWEEP_JOBS_MAX`, and from then on the lower of the two.
"""
RETENTION_JOBS_DEFAULT = 100_000
"""Finished jobs of a queue that are kept; older ones answer 410 `gone`."""
SUCCESSES_SHARE = 10
"""The newest successes keep 1/SUCCESSES_SHARE of `retention_jobs`, rounded up, however many jobs have failed."""
RETENTION_MS_DEFAULT = 7 * 86_400_000
RETENTION_MS_MAX = 3_660 * 86_400_000
JOBS_MAX_DEFAULT = 5_000_000
"""Unfinished jobs. At the limit, enqueue answers 503 `queue_full`."""
BYTES_MAX_DEFAULT = 8 * 1024 * 1024 * 1024
"""Memory taken by the jobs. At the limit finished jobs are deleted first, then enqueue answers 503."""
JOB_BYTES = 512
"""Fixed memory cost of a job by the rules of feature levels 1 and 2; see `cqueue.server.core.memory.job_memory`."""
PARENT_BYTES = 256
"""Memory cost of each dependency."""

ROOM_JOBS_MAX = 10_000
"""Finished jobs that one enqueue deletes to free memory."""
QUOTAS_MAX = 1_000
QUOTA_MARGIN_PERCENT = 125
"""How much of a quota may be used by what consumers report on the jobs that they hold."""
QUOTA_PARENTS_PERCENT = 112
"""How much of a quota a redrive may fill. The rest of the margin is for the results of the redriven jobs."""
PARENT_WAIT_MS = 60_000
"""Up to feature level 7, the children of a job that is older than this may fill as much as a redrive."""
FAMILY_STUCK_MS = 600_000
"""A parent of the oldest family dies if its children do not fit, and no capacity has become free for this long."""
OLDER_FAMILIES_MAX = 1_000
"""If this many of a quota's oldest families sleep, every further family may fill the quota like the oldest."""
MARGIN_SHARE = 8
"""A family may exceed the cluster's limits by 1/MARGIN_SHARE; see `cqueue.server.core.lifecycle.margin`."""
OVERSIZED_WAITERS_MAX = 1_000
"""Followers, and jobs whose families exceed the margin, hold back their type only when so many of them wait."""
LARGE_WAITERS_MIN = 8
"""The steps of fewer waiters never hold back their type, so a few huge jobs cannot keep a backlog from draining."""
WAITER_GAP_MS = 100
"""The delay of a job that waits for capacity is at least this long for each job that waits."""
WOKEN_WAITERS_MAX = 8
"""Free capacity ends the delay of further waiters only while fewer than this many are ready or running."""
SMALL_RESULT_BYTES_MAX = 256
"""A result of this size is stored even beyond a quota's margin."""
RESERVED_HISTORY_BYTES = 1_536
RESERVED_STEPS_BYTES = 1_024
"""In a quota, an unfinished job counts at least this much for its history with short errors, and for its steps."""
QUOTA_CHANGES_KEPT_MAX = 4
"""While a quota is exceeded, a job's history is cut to this many changes when the job changes."""
UNIQUE_KEYS_MAX = 5_000_000
"""Unique keys taken at a time."""

SCHEDULES_MAX = 20_000
SCHEDULE_PAYLOAD_BYTES_MAX = 65_536
"""Payload of a schedule's job. Schedules can be many, and the memory limit does not include them."""
MISSED_OCCURRENCES_MAX = 1_000
"""The most consecutive missed occurrences for which a schedule may still enqueue jobs."""
EVERY_MS_MIN = 1_000
"""Shortest interval of a schedule."""
OCCURRENCE_LATE_MS = 60_000
"""An occurrence that is processed later than this counts as missed. A change of leader takes 1 or 2 s."""
OCCURRENCE_RETRY_MS = 5_000
"""The delay before a schedule's occurrence is retried, after its job was refused for lack of capacity."""
OCCURRENCES_PLANNED_MIN = 5
"""The leader plans more occurrences for a schedule that has fewer than this many left."""
OCCURRENCES_PLANNED_MAX = 10
"""The most occurrences that are planned for one schedule at a time."""
SWEEP_SLOTS_MAX = 250
"""The most due occurrences of schedules that one log entry processes."""

OUTPUT_BYTES_MAX = 1024 * 1024
"""The output that a job keeps: the JSON of its chunks, and one more byte for each."""
OUTPUT_RUNS_MAX = 10_000
"""How often the output of a job may go on in another step than before, as it does when parallel steps write."""
OUTPUT_PAGE_BYTES = 64 * 1024
"""An answer with output ends with the chunk that exceeds this size."""
OUTPUT_RETENTION_MS_DEFAULT = 3_600_000

SESSIONS_MAX = 256
"""Replica sessions remembered to apply each batch exactly once; the least recently used is dropped first."""

KEY_CHARS_MAX = 255
"""Length of an Idempotency-Key."""
KEY_MS = 600_000
"""How long an Idempotency-Key is remembered, at least."""
KEYS_BYTES_MIN = 512 * 1024 * 1024
KEYS_BYTES_MAX = 2 * 1024 * 1024 * 1024
"""Idempotency keys and client sessions may take a quarter of the byte limit for jobs, within these two bounds.

Beyond that, new keys get 503 `keys_full`.
"""
KEYS_MEMORY_SHARE = 8
"""Idempotency keys never take more than 1/KEYS_MEMORY_SHARE of the memory of the cluster's smallest member."""
KEYS_WEIGHT_MAX = 2_000_000
"""The size of the idempotency store up to feature level 5: a key counts 1, plus 1 for each job of its operation."""
SESSION_KEYS_MAX = 10_000
"""Keys that one session of a client keeps; they are all deleted in one log entry."""
UNSEEN_ANSWERS_MAX = 10
"""The most unconfirmed dequeue answers remembered for one client, so that the jobs of lost answers can be released."""
DELIVERED_JOBS_MAX = 1_000_000
"""The most jobs in the unconfirmed dequeue answers of all clients. The client silent for longest is forgotten first."""
KEYS_FORGOTTEN_MAX = 64
"""Expired keys that one operation deletes, so that the cost is spread."""

PARKED_MS_MIN = 2_000
PARKED_MS_MAX = 3_600_000
"""The shortest and the longest delay before a parked job is tried again, without its jitter."""
PARKED_MS_PER_JOB = 36
"""That delay is at least this long for each parked job of the queue, so 100,000 parked jobs reach the longest delay."""
