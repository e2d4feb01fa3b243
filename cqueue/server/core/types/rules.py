"""The named rules: every way in which log entries are applied differently than in an earlier version.

Old logs are replayed, and members of different versions apply the same entries, so the behaviour before each rule stays
in the code. Code asks for a rule by name, as in `state.rules.dead_letter_fails_dependents`, and compares no levels.
"""

from typing import Annotated, Final, get_args

from msgspec import Struct
from msgspec.structs import fields

from cqueue.server.core.types.feature_level import (
    V0_3,
    V0_4,
    V0_5,
    V0_6,
    V0_7,
    V0_8,
    V0_9,
    V1_0,
    V1_1,
    V1_3,
    V1_4,
    V1_5,
    V1_6,
    V2_0,
    V3_0,
)


class Rules(Struct, frozen=True):
    """Which rules hold at the feature level `level`. Each rule is annotated with the level from which it holds."""

    level: int

    keeps_statistics: Annotated[bool, V0_3]
    """Before, the state had no statistics of recent jobs, failures and consumers."""
    memory_counts_options: Annotated[bool, V0_3]
    """Before, a job counted as `constants.JOB_BYTES` plus its data, whatever its options and indexes took."""
    idempotency_keys_per_caller: Annotated[bool, V0_3]
    """Before, all callers shared their idempotency keys."""
    configured_queue_stays: Annotated[bool, V0_3]
    """Before, an empty queue with default settings was deleted, even if a client had set these settings."""
    unchanged_key_limits_stay: Annotated[bool, V0_3]
    """Before, every change of a queue's settings applied the limits of its keys anew."""
    old_errors_are_shortened: Annotated[bool, V0_3]
    """Before, the errors of earlier attempts kept their full length."""
    purge_frees_unique_window: Annotated[bool, V0_3]
    """Before, a unique key with a time window stayed taken after its job was purged or its queue was deleted."""
    redrive_restores_dependents: Annotated[bool, V0_3]
    """Before, the dependents that a failure had cancelled stayed CANCELLED when the failed job was redriven."""
    redrive_checks_unique_key: Annotated[bool, V0_3]
    """Before, a job was redriven even if another job had taken its unique key."""
    redrive_restarts_times: Annotated[bool, V0_3]
    """Before, a redrive restarted only the attempts, and not the expiry or the window of the unique key."""
    schedule_enqueues_before_cancel: Annotated[bool, V0_3]
    """Before, a schedule with the overlap `replace` cancelled its last job even if the new job was refused."""

    dead_letter_fails_dependents: Annotated[bool, V0_4]
    """Before, the dependents of a dead letter kept waiting, and ran if the dead letter was concluded."""
    late_conclude_undoes_failure: Annotated[bool, V0_4]
    """Before, a DEAD job could not be concluded late, and for a dead letter the dead-letter queue decided."""
    moves_keep_own_values: Annotated[bool, V0_4]
    """Before, a moved job got the lease time and the attempts of its new queue, even if the job had its own."""
    moves_keep_unique_window: Annotated[bool, V0_4]
    """Before, a moved job freed its unique key in the old queue, even within the key's time window."""
    receives_add_up: Annotated[bool, V0_4]
    """Before, a job's receive count started again whenever its attempts did."""
    debounce_replaces_options: Annotated[bool, V0_4]
    """Before, a debounce replaced only the payload and the delay, and ignored dependencies and order keys."""
    jobs_store_expiry_duration: Annotated[bool, V0_4]
    """Before, a new job stored only its deadline, and not how long it may wait."""
    copied_expiry_starts_when_due: Annotated[bool, V0_4]
    """Before, an expiry that a job had copied from its queue also ran during the job's delay."""
    older_job_overtakes_unbegun: Annotated[bool, V0_4]
    """Before, a job that returned to its order key waited behind a newer job, unless the newer job was BLOCKED."""
    schedule_ignores_moved_job: Annotated[bool, V0_4]
    """Before, the last job of a schedule still counted as an overlap after a move to another queue."""
    memory_counts_labels_and_logs: Annotated[bool, V0_4]
    """Before, labels and wide characters in logs were not counted, and a full cluster stored labels and logs."""
    queues_have_reserve: Annotated[bool, V0_4]
    """Before, one caller could create all of the cluster's queues."""
    idempotency_keys_have_reserve: Annotated[bool, V0_4]
    """Before, one caller could fill the store of idempotency keys."""
    failure_groups_have_shares: Annotated[bool, V0_4]
    """Before, full failure statistics dropped their oldest group, even if another queue had most of the groups."""
    due_work_is_smaller: Annotated[bool, V0_4]
    """Before, an entry processed `constants.SWEEP_JOBS_MAX` due items of each kind, not `constants.DUE_JOBS_MAX`."""
    dependent_scan_is_bounded: Annotated[bool, V0_4]
    """Before, an entry examined any number of dependents that the end of a job did not affect."""
    large_enqueue_is_spread: Annotated[bool, V0_4]
    """Before, an entry indexed all jobs of an enqueue, however many of them had keys or tags."""

    jobs_follow_queue_settings: Annotated[bool, V0_5]
    """Before, a job copied the lease time, the attempts and the expiry of its queue when it entered the queue."""
    ageing_starts_when_ready: Annotated[bool, V0_5]
    """Before, ageing improved a job's priority from its creation on, also during its delay."""
    moves_count_as_arrivals: Annotated[bool, V0_5]
    """Before, a moved job did not count as enqueued in its new queue, and kept the time since when it was ready."""
    dead_letter_cycles_are_refused: Annotated[bool, V0_5]
    """Before, queues could send their dead letters to each other in a cycle."""
    dead_letter_lease_needs_access: Annotated[bool, V0_5]
    """Before, a consumer of a dead letter's source queue could conclude a lease of the dead-letter queue."""
    redrive_returns_dead_letters: Annotated[bool, V0_5]
    """Before, the redrive of a waiting dead letter was refused."""
    redrive_takes_all_stopped_jobs: Annotated[bool, V0_5]
    """Before, only DEAD jobs could be redriven, and not CANCELLED, EXPIRED or BLOCKED jobs."""
    redrive_goes_by_id: Annotated[bool, V0_5]
    """Before, jobs were redriven in the order of the request, so a dependent could come before its dependency."""
    cancel_counts_dependents: Annotated[bool, V0_5]
    """Before, the result of a cancel did not say how many dependents it cancelled."""
    cancel_outlasts_parent_redrive: Annotated[bool, V0_5]
    """Before, cancelling a dependent that a failure had already cancelled did not keep a redrive from restoring it."""
    newer_unique_job_supersedes: Annotated[bool, V0_5]
    """Before, a job returned from its lease to the queue even if a newer job had taken its unique key."""
    left_unique_keys_are_tracked: Annotated[bool, V0_5]
    """Before, a unique key that a deleted or moved job had left behind could not be freed or taken back."""
    deleted_duplicate_is_no_parent: Annotated[bool, V0_5]
    """Before, an enqueue was refused if one of its jobs depended on a duplicate whose original was deleted."""
    debounce_keeps_backoff: Annotated[bool, V0_5]
    """Before, a debounce kept the due time only of a job with used attempts, so a second debounce ended a backoff."""
    schedule_skips_duplicates: Annotated[bool, V0_5]
    """Before, a schedule whose unique key was taken treated the holder of the key as its own last job."""
    successes_are_deleted_first: Annotated[bool, V0_5]
    """Before, retention deleted the oldest finished job first, whatever its status."""
    history_keeps_errors: Annotated[bool, V0_5]
    """Before, a full history dropped its oldest change, even if that change was the first error."""
    memory_counts_histories: Annotated[bool, V0_5]
    """Before, only the changes in a job's history were counted, and not the history itself."""
    unseen_answers_are_kept: Annotated[bool, V0_5]
    """Before, a dequeue key forgot lost responses too early: of 6 responses, it kept 4."""

    jobs_spawn_jobs: Annotated[bool, V0_6]
    """Before, a report that brought new jobs was refused as `not_upgraded`."""
    unbegun_jobs_use_nothing: Annotated[bool, V0_6]
    """Before, a job that no handler had begun was released like any other: its limits and first wait were used up."""
    leases_show_queue_expiry: Annotated[bool, V0_6]
    """Before, a leased job did not show the expiry that it had from its queue."""
    queues_record_last_expiry: Annotated[bool, V0_6]
    """Before, a queue did not record when one of its jobs had last expired."""
    steps_renew_attempts: Annotated[bool, V0_6]
    """Before, all attempts counted for `max_attempts`, even if a later attempt had stored the result of a step."""
    waits_are_stored: Annotated[bool, V0_6]
    """Before, a job knew only the name for which it slept, and no wait outlasted the sleep."""
    timeout_is_no_answer: Annotated[bool, V0_6]
    """Before, a timeout was stored as the answer `null`, and the first outcome of a name was final."""
    failed_jobs_take_answers: Annotated[bool, V0_6]
    """Before, an answer to a DEAD, CANCELLED or EXPIRED job was refused."""
    answers_are_in_history: Annotated[bool, V0_6]
    """Before, the history showed an answer that woke a job as an update."""
    rewind_keeps_answers: Annotated[bool, V0_6]
    """Before, a job that started again from a step also forgot the later answers."""
    steps_ignore_white_space: Annotated[bool, V0_6]
    """Before, two values of a step were equal only if their bytes were."""
    move_back_ends_waits: Annotated[bool, V0_6]
    """Before, a dead letter that slept in its dead-letter queue kept sleeping after it was moved out."""
    updated_delay_is_stored: Annotated[bool, V0_6]
    """Before, a redrive lost the delay that an update had given to a job without a delay."""
    only_newest_debounced_returns: Annotated[bool, V0_6]
    """Before, each dead debounced job with the same unique key could be redriven, even with an outdated payload."""
    statistics_know_debounced_type: Annotated[bool, V0_6]
    """Before, the statistics had no depth for a type that a job got only from a debounce."""
    redrivable_jobs_keep_parents: Annotated[bool, V0_6]
    """Before, retention deleted the dependencies of a job that could still be redriven."""
    results_cause_eviction: Annotated[bool, V0_6]
    """Before, results could exceed the memory limit until the next enqueue evicted finished jobs."""
    errors_need_memory: Annotated[bool, V0_6]
    """Before, an error was stored in full, even in a cluster without free memory."""
    idempotency_has_sessions: Annotated[bool, V0_6]
    """Before, every idempotency key was kept for `constants.KEY_MS`, even after the client had its response."""
    idempotency_counts_bytes: Annotated[bool, V0_6]
    """Before, the store of idempotency keys was limited by a number of jobs, and a full store also refused reports."""
    job_rollouts_are_gradual: Annotated[bool, V0_6]
    """Before, switching the ageing or the expiry of a queue updated all ready jobs in one entry."""

    jobs_have_cleanups: Annotated[bool, V0_7]
    """Before, an enqueue with `on_failure` was refused as `not_upgraded`."""
    jobs_have_output: Annotated[bool, V0_7]
    """Before, the output in a report was ignored."""
    reports_give_run_times: Annotated[bool, V0_7]
    """Before, `run_ms` in a report was ignored, and a run lasted from the start of the lease to its end."""
    reports_correct_costs: Annotated[bool, V0_7]
    """Before, `used` in a report was ignored."""
    throttling_pauses_limits: Annotated[bool, V0_7]
    """Before, `pause_ms` in a release was ignored."""
    grace_follows_last_extension: Annotated[bool, V0_7]
    """Before, the state did not record the length of a lease's last extension for the grace period after an outage."""
    eviction_is_decided_first: Annotated[bool, V0_7]
    """Before, finished jobs were evicted before a request was checked, so a refused request could delete jobs."""
    eviction_goes_by_bytes: Annotated[bool, V0_7]
    """Before, eviction began in the queue with the most finished jobs, instead of the most bytes."""
    schedules_have_reserve: Annotated[bool, V0_7]
    """Before, one caller could create all of the cluster's schedules."""
    key_rollouts_are_gradual: Annotated[bool, V0_7]
    """Before, a change of the limits for each key updated all keys in one entry."""
    children_go_before_parent: Annotated[bool, V0_7]
    """Before, retention could delete a concluded parent before its children."""
    partial_success_stays_longer: Annotated[bool, V0_7]
    """Before, a parent that was concluded in spite of failed children was deleted as early as any other success."""
    gathers_refuse_answers: Annotated[bool, V0_7]
    """Before, an answer under one of the names of a step with children could end the wait for these children."""
    gathers_time_out: Annotated[bool, V0_7]
    """Before, the timeout of a wait for children cancelled no child, and outlasted a redrive of the children."""
    rewind_redrives_children: Annotated[bool, V0_7]
    """Before, an update with `from_step` left failed children as they were, and could not name an unfinished gather."""
    redrive_takes_waiting_jobs: Annotated[bool, V0_7]
    """Before, a redrive of a waiting job was refused, even with `from_step` or with failed children."""
    updated_children_are_marked: Annotated[bool, V0_7]
    """Before, a child did not record that a client had replaced its payload."""

    limits_give_permits: Annotated[bool, V0_8]
    """Before, the free units of a limit went to whichever dequeue came first."""
    weights_skip_idle_queues: Annotated[bool, V0_8]
    """Before, queues that could deliver no job distorted the weights of the other queues of a dequeue."""
    new_jobs_inherit_fairness_key: Annotated[bool, V0_8]
    """Before, children and next jobs had only the fairness key that they named."""
    throttled_jobs_back_off: Annotated[bool, V0_8]
    """Before, a job kept its place however often it was throttled."""
    resume_ends_throttling: Annotated[bool, V0_8]
    """Before, resuming a queue did not end the pauses that throttled jobs had caused."""
    transient_jobs_are_no_work: Annotated[bool, V0_8]
    """Before, the jobs of transient queues could not use the margin of a quota, and had a depth in the history."""
    refunds_are_whole: Annotated[bool, V0_8]
    """Before, the refund of an estimated cost was cut at the burst."""
    rollout_steps_are_smaller: Annotated[bool, V0_8]
    """Before, a change of settings reached `constants.SWEEP_JOBS_MAX` jobs or keys per entry, not `State.due_max`."""
    progress_charges_costs: Annotated[bool, V0_8]
    """Before, `used` in a progress report was ignored."""
    oldest_family_finishes: Annotated[bool, V0_8]
    """Before, any family could fill a quota, and after a minute some extra capacity, so that none might finish."""
    queues_limit_steps: Annotated[bool, V0_8]
    """Before, the steps of every job were limited to `constants.STEPS_BYTES_MAX`."""
    ambiguous_answers_are_refused: Annotated[bool, V0_8]
    """Before, an answer that equalled an earlier answer was ignored, even if the job had asked again."""
    repeated_answers_are_reported: Annotated[bool, V0_8]
    """Before, the result of an ignored answer looked like that of a stored answer."""
    cleanups_take_place_of_job: Annotated[bool, V0_8]
    """Before, a clean-up had no keys, and had the priority and the attempts of its queue."""
    undone_jobs_do_not_continue: Annotated[bool, V0_8]
    """Before, a dead letter with a clean-up could store steps, add children, and move to a next dead-letter queue."""
    answers_ignore_key_order: Annotated[bool, V0_8]
    """Before, an answer with its JSON keys in another order counted as a new answer."""
    rewound_answers_keep_their_place: Annotated[bool, V0_8]
    """Before, a rewind to the answer `ok` renamed the answer `ok#2` to `ok`, which gave it to another wait."""
    cleanups_keep_steps: Annotated[bool, V0_8]
    """Before, `from_step` could delete the steps of a dead letter whose clean-up had yet to read them."""
    redrive_counts_dependents: Annotated[bool, V0_8]
    """Before, a redrive needed capacity in its quotas only for the job itself."""
    sessions_keep_refusals: Annotated[bool, V0_9]
    """Before, a refusal was not stored under the key of a session, so a late copy of the request could take effect."""

    jobs_take_defaults: Annotated[bool, V0_9]
    """Before, the `defaults` in a report were ignored."""
    families_give_up_work: Annotated[bool, V0_9]
    """Before, neither a child nor the result of its redrive recorded that the child's family had given it up."""
    cancel_reaches_descendants: Annotated[bool, V0_9]
    """Before, a cancel did not reach the descendants of a child that had ended."""
    answers_stay_with_waits: Annotated[bool, V0_9]
    """Before, an answer did not record its wait, and a rewind gave the numbers of forgotten timeouts to answers."""
    results_describe_answers: Annotated[bool, V0_9]
    """Before, a result did not say which answers a rewind had kept, or that a job would not read its new answer."""
    tokens_jump_after_outage: Annotated[bool, V0_9]
    """Before, a cluster whose disks were rolled back gave its lease tokens a second time."""
    full_cluster_takes_results: Annotated[bool, V0_9]
    """Before, transient jobs and lone children had no margin in the cluster, and they and steps evicted DEAD jobs."""
    next_jobs_store_creator: Annotated[bool, V0_9]
    """Before, a next job had no link to the job whose consumer had added it, so an erasure cannot find such a job."""
    purge_removes_errors: Annotated[bool, V0_9]
    """Before, the errors of a purged job stayed in the groups of failures and in the change feed."""
    erasures_have_notes: Annotated[bool, V1_0]
    """Before, an erased child looked like a purged one, and a job did not note the other tags of its duplicates."""

    suspects_start_apart: Annotated[bool, V1_1]
    """Before, jobs were delivered at once and together, however often they had lost their worker."""
    new_work_ends_backoff: Annotated[bool, V1_1]
    """Before, a skipped occurrence, a debounce and a duplicate left a failed job to wait for its whole backoff."""
    next_jobs_wait_for_other_quotas: Annotated[bool, V1_1]
    """Before, a job died if its next jobs did not fit into a quota, even one that does not cover its own queue."""

    returning_jobs_go_behind: Annotated[bool, V1_3]
    """Before, a job always returned to the place of its id after a delay or a lost lease, ahead of all newer jobs."""
    repeated_errors_are_short: Annotated[bool, V1_3]
    """Before, an older error kept `constants.OLD_ERROR_CHARS_MAX` characters even if an earlier error was the same."""
    late_turns_join_the_end: Annotated[bool, V1_3]
    """Before, a batch gave a fairness key that had been passed over a turn in the past, which unsorted the keys."""

    idempotency_ignores_traces: Annotated[bool, V1_4]
    """Before, a repeated request was refused with `key_reused` if its new jobs had another trace."""
    erasure_spares_shared_limits: Annotated[bool, V1_4]
    """Before, an erasure forgot the state of a shared limit that had the name of the erased job's limit key."""
    replaced_keys_are_skipped: Annotated[bool, V1_4]
    """Before, a replaced idempotency key delayed the deletion of expired keys, except after a restart."""
    retention_follows_operations: Annotated[bool, V1_4]
    """Before, `retention_jobs` deleted a job in the middle of the transition that had finished another job."""
    successes_keep_share: Annotated[bool, V1_4]
    """Before, failed jobs could push all successes out of retention or memory, and DEAD jobs were deleted unnoticed."""
    dequeues_set_aside_few: Annotated[bool, V1_4]
    """Before, one dequeue expired or put off any number of jobs, and joined any number of waitlists."""
    fan_outs_are_bounded: Annotated[bool, V1_4]
    """Before, one entry called the waiters of any number of limits, and a cancel examined all dependents of its job.

    After a change of ageing, the next dequeue sorted any number of limit keys.
    """
    begun_work_has_margin: Annotated[bool, V1_4]
    """Before, next jobs and all but lone children were refused in a full cluster, which then might never drain."""
    redrive_keeps_all_children: Annotated[bool, V1_4]
    """Before, a redrive forgot a step with children if that step had the name of another step's timeout."""
    jobs_record_tries: Annotated[bool, V1_4]
    """Before, a job stored neither the sum of its runs nor its failed tries, and the statistics left out steps."""
    each_error_finds_its_group: Annotated[bool, V1_4]
    """Before, most errors of a burst joined the newest group, some HTTP statuses shared a group, and URLs split one."""
    first_sleeps_keep_place: Annotated[bool, V1_4]
    """Before, a job went to the back of the queue after its second sleep."""

    sleepers_hold_back_no_type: Annotated[bool, V1_5]
    """Before, a job that waited for the margin held back its type, even while all families in the margin slept."""
    results_spare_few_failures: Annotated[bool, V1_5]
    """Before, results displaced expired and cancelled jobs unreported, however little memory those jobs took."""
    first_lost_lease_is_free: Annotated[bool, V1_5]
    """Before, `fairness_by=time` charged a key for the whole duration of each lost lease."""
    answers_follow_stored_steps: Annotated[bool, V1_5]
    """Before, an answer stayed ahead of the steps that a consumer had stored without knowing of that answer."""
    jobs_take_messages: Annotated[bool, V1_5]
    """Before, a job took only answers without a `message_id`."""
    steps_have_times: Annotated[bool, V1_5]
    """Before, a job stored neither the durations of its steps, nor which step was running or had failed an attempt."""

    jobs_name_successors: Annotated[bool, V1_6]
    """Before, a job had no link to the next job that had taken over its unique key."""
    messages_end_backoff: Annotated[bool, V1_6]
    """Before, a message left a failed job to wait for its whole backoff."""
    steps_of_waiters_count: Annotated[bool, V1_6]
    """Before, a full cluster let `constants.OVERSIZED_WAITERS_MAX` jobs of a type wait, however large their steps."""
    cancelled_jobs_go_unreported: Annotated[bool, V1_6]
    """Before, the status reported the cancelled jobs that had been evicted to leave memory for results."""

    edits_follow_runs: Annotated[bool, V2_0]
    """Before, a debounce was dropped if the job that held its unique key had begun, whatever `follows_run` said."""
    numbers_address_one_wait: Annotated[bool, V2_0]
    """Before, no wait read the answer `ok#1`, nor the answer `ok#2` after the second wait for `ok` had timed out."""

    keys_belong_to_types: Annotated[bool, V3_0]
    """Before, a call was dropped, or a retry cancelled, for a job of another type that held its unique key."""
    parked_jobs_take_new_calls: Annotated[bool, V3_0]
    """Before, a call was dropped as the duplicate of a job that was parked for its payload before its first step."""
    repairs_excuse_steps: Annotated[bool, V3_0]
    """Before, a job did not record which of its steps were older than an operator's repair, nor its last rewind."""


SINCE: Final[dict[str, int]] = {rule.name: get_args(rule.type)[1] for rule in fields(Rules) if rule.name != "level"}
"""The feature level of each rule."""


def rules_at(level: int) -> Rules:
    """The rules of a feature level."""
    return Rules(level, **{name: level >= since for name, since in SINCE.items()})


def rules_after(rules: Rules, level: int) -> Rules:
    """The rules for an entry of the feature level `level`, if `rules` held for the previous entry.

    A new leader may write a few entries of an older level. Once the jobs are converted, the rules do not go back.
    """
    return rules if rules.jobs_follow_queue_settings and level < rules.level else rules_at(level)
