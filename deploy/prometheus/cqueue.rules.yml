# Alerts for a cqueue cluster. What to do about each is in docs/reference/operations.md#alerts, under its name.
# The label job is that of the scrape: one for each cluster. Prometheus shall not know two clusters under one.
groups:
  - name: cqueue
    rules:
      - alert: CqueueProblem
        # A pause is deliberate, and the other excluded codes have alerts of their own below.
        # Each queue gets an alert of its own, so that a lasting problem of one queue hides no new problem of another.
        expr: >-
          max by (job, queue, code, severity) (
            cqueue_queue_problems{code!~"queue_paused|key_paused|jobs_dead|queue_late|.*_near.*"}
            or on (job, code) cqueue_problems{
              code!~"queue_paused|key_paused|no_leader|member_diverged|jobs_dead|queue_late|disk_low|clock_off|reload_failed|.*_near.*"
            }
          ) > 0
        for: 5m
        annotations:
          summary: >-
            {{ $labels.job }} has the problem {{ $labels.code }}{{ with $labels.queue }} in the queue {{ . }}{{ end }};
            run `cqueue status`.
          runbook: docs/reference/operations.md#cqueueproblem

      - alert: CqueueNodeDown
        # Only the jobs that scrape cqueue, whatever their names are.
        expr: up == 0 and on (job) last_over_time(cqueue_build_info[1d])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot be scraped."
          runbook: docs/reference/operations.md#cqueuenodedown

      - alert: CqueueNoLeader
        expr: max by (job) (cqueue_raft_has_leader) == 0 or absent(cqueue_raft_has_leader)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No node of {{ $labels.job }} knows a leader, or none can be scraped; the queue accepts no jobs.
          runbook: docs/reference/operations.md#cqueuenoleader

      - alert: CqueueNodeWithoutLeader
        expr: cqueue_raft_has_leader == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} knows no leader."
          runbook: docs/reference/operations.md#cqueuenodewithoutleader

      - alert: CqueueMembersDiffer
        expr: max by (job) (cqueue_members_differing + cqueue_node_excluded) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The members of {{ $labels.job }} do not all have the same data."
          runbook: docs/reference/operations.md#cqueuemembersdiffer

      - alert: CqueueNodeLags
        # How far each node is behind what any of them knows to be committed.
        expr: max by (job) (cqueue_raft_commit_index) - on (job) group_right () cqueue_raft_applied_index > 1000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is {{ $value }} log entries behind."
          runbook: docs/reference/operations.md#cqueuenodelags

      - alert: CqueueDeadJobsGrow
        # The counter of a new queue can start above 0, which is no increase. The status says if its deaths are recent.
        expr: >-
          max by (job, queue) (increase(cqueue_jobs_dead_total[15m])) > 0
          or (
            max by (job, queue) (cqueue_jobs_dead_total) > 0
            and on (job, queue) cqueue_queue_problems{code=~"jobs_dead|failing"}
            unless on (job, queue) cqueue_jobs_dead_total offset 15m
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Jobs of the queue {{ $labels.queue }} of {{ $labels.job }} are dying.
          runbook: docs/reference/operations.md#cqueuedeadjobsgrow

      - alert: CqueueJobsParked
        # A rolling deployment parks some jobs for a few minutes.
        expr: max by (job, queue) (cqueue_queue_parked_jobs) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The deployed code cannot continue some jobs of the queue {{ $labels.queue }} of {{ $labels.job }}.
          runbook: docs/reference/operations.md#cqueuejobsparked

      - alert: CqueueJobsWaitTooLong
        # Ten minutes are a guess: say what your jobs can bear.
        # The status leaves out paused, limited, transient and dead-letter queues, and waits of less than five minutes.
        expr: >-
          max by (job, queue) (cqueue_queue_oldest_job_age_seconds) > 600
          and on (job, queue) cqueue_queue_problems{code=~"queue_late|no_consumer"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The oldest job of the queue {{ $labels.queue }} of {{ $labels.job }}
            waits for {{ $value | humanizeDuration }}.
          runbook: docs/reference/operations.md#cqueuejobswaittoolong

      - alert: CqueueSlotsLate
        # The least of all nodes: one that is cut off takes every slot for late.
        expr: min by (job) (cqueue_schedule_oldest_slot_age_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A schedule of {{ $labels.job }} should have enqueued its job {{ $value | humanizeDuration }} ago.
          runbook: docs/reference/operations.md#cqueueslotslate

      - alert: CqueueRequestsFail
        expr: >-
          sum by (job) (rate(cqueue_http_requests_total{code=~"5.."}[5m]))
          / sum by (job) (rate(cqueue_http_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} answers {{ $value | humanizePercentage }} of its requests with 5xx."
          runbook: docs/reference/operations.md#cqueuerequestsfail

      - alert: CqueueDiskFills
        expr: >-
          cqueue_disk_free_bytes / cqueue_disk_size_bytes < 0.1
          or cqueue_disk_free_bytes / cqueue_disk_size_bytes and cqueue_disk_low == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} of {{ $labels.job }} is free."
          runbook: docs/reference/operations.md#cqueuediskfills

      - alert: CqueueJobsRefused
        expr: min by (job) (cqueue_accepts_jobs) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses new jobs: too few of its nodes have free disk space."
          runbook: docs/reference/operations.md#cqueuejobsrefused

      - alert: CqueueLimitNear
        # The disks have alerts of their own.
        expr: max by (job, limit) (cqueue_capacity_used{limit!="disk"} / cqueue_capacity_allowed) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of its limit for {{ $labels.limit }}."
          runbook: docs/reference/operations.md#cqueuelimitnear

      - alert: CqueueQuotaNear
        expr: max by (job, quota) (cqueue_quota_used_bytes / cqueue_quota_allowed_bytes) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The quota {{ $labels.quota }} of {{ $labels.job }} is {{ $value | humanizePercentage }} full."
          runbook: docs/reference/operations.md#cqueuequotanear

      - alert: CqueueDepthNear
        expr: >-
          max by (job, queue) (
            sum without (state) (cqueue_jobs{state=~"QUEUED|SCHEDULED|BLOCKED"}) / cqueue_queue_depth_allowed
          ) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} of {{ $labels.job }} is at {{ $value | humanizePercentage }} of its max_depth."
          runbook: docs/reference/operations.md#cqueuedepthnear

      - alert: CqueueClockOff
        expr: abs(cqueue_clock_offset_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} of {{ $labels.job }} is off by {{ $value | humanizeDuration }}."
          runbook: docs/reference/operations.md#cqueueclockoff

      - alert: CqueueCertificateExpires
        expr: cqueue_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} of {{ $labels.job }} expires within a week."
          runbook: docs/reference/operations.md#cqueuecertificateexpires

      - alert: CqueueTokenExpires
        expr: min by (job) (cqueue_token_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An API token of {{ $labels.job }} expires within a week."
          runbook: docs/reference/operations.md#cqueuetokenexpires

      - alert: CqueueReloadFailed
        expr: cqueue_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot reload its certificate, tokens or keys."
          runbook: docs/reference/operations.md#cqueuereloadfailed

      - alert: CqueueOutboxStuck
        # Scrape the relays of each outbox under a job of their own. The last part notices relays that are gone.
        expr: >-
          max by (job) (cqueue_outbox_oldest_age_seconds) > 60
          or max by (job) (cqueue_relay_outbox_readable) == 0
          or (
            max by (job) (last_over_time(cqueue_outbox_oldest_age_seconds[1d]))
            unless max by (job) (cqueue_outbox_oldest_age_seconds)
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The outbox of {{ $labels.job }} does not drain, or no relay can read it."
          runbook: docs/reference/operations.md#cqueueoutboxstuck
