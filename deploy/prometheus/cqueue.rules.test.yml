# `promtool test rules cqueue.rules.test.yml`: when the alerts come, and when they do not.
rule_files: [cqueue.rules.yml]
evaluation_interval: 30s
tests:
  - name: a second queue begins to fail
    interval: 30s
    input_series:
      - {series: 'cqueue_problems{job="queue", instance="a", code="failing", severity="critical"}', values: "1x19 2x20"}
      - series: 'cqueue_queue_problems{job="queue", instance="a", queue="mail", code="failing", severity="critical"}'
        values: "1x40"
      - series: 'cqueue_queue_problems{job="queue", instance="a", queue="orders", code="failing", severity="critical"}'
        values: "_x20 1x20"
    alert_rule_test:
      - alertname: CqueueProblem
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue, queue: mail, code: failing}
            exp_annotations:
              summary: queue has the problem failing in the queue mail; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem
          - exp_labels: {severity: critical, job: queue, queue: orders, code: failing}
            exp_annotations:
              summary: queue has the problem failing in the queue orders; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem

  - name: a member is dead, a queue is paused, and another program is down
    interval: 30s
    input_series:
      - {series: 'cqueue_build_info{job="queue", instance="a"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", instance="a", code="member_down", severity="critical"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", instance="a", code="queue_paused", severity="warning"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", instance="a", code="key_paused", severity="warning"}', values: "1x20"}
      - {series: 'cqueue_queue_problems{job="queue", instance="a", queue="held", code="key_paused"}', values: "1x20"}
      - {series: 'up{job="queue", instance="b"}', values: "0x20"}
      - {series: 'up{job="shop", instance="c"}', values: "0x20"}
    alert_rule_test:
      - alertname: CqueueProblem
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue, code: member_down}
            exp_annotations:
              summary: queue has the problem member_down; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem
      - alertname: CqueueNodeDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue, instance: b}
            exp_annotations:
              summary: b of queue cannot be scraped.
              runbook: docs/reference/operations.md#cqueuenodedown

  - name: credentials expire, and the cluster's time is wrong
    interval: 30s
    input_series:
      - {series: 'cqueue_problems{job="queue", code="certificate_expired", severity="critical"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", code="certificate_expires", severity="warning"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", code="token_expires", severity="warning"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", code="time_behind", severity="warning"}', values: "1x20"}
      - {series: 'cqueue_problems{job="queue", code="time_ahead", severity="warning"}', values: "1x20"}
    alert_rule_test:
      - alertname: CqueueProblem
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue, code: certificate_expired}
            exp_annotations:
              summary: queue has the problem certificate_expired; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem
          - exp_labels: {severity: warning, job: queue, code: certificate_expires}
            exp_annotations:
              summary: queue has the problem certificate_expires; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem
          - exp_labels: {severity: warning, job: queue, code: token_expires}
            exp_annotations:
              summary: queue has the problem token_expires; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem
          - exp_labels: {severity: warning, job: queue, code: time_behind}
            exp_annotations:
              summary: queue has the problem time_behind; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem
          - exp_labels: {severity: warning, job: queue, code: time_ahead}
            exp_annotations:
              summary: queue has the problem time_ahead; run `cqueue status`.
              runbook: docs/reference/operations.md#cqueueproblem

  - name: a majority is lost, and then all of it
    interval: 30s
    input_series:
      - {series: 'cqueue_raft_has_leader{job="queue", instance="a"}', values: "1 1 0x10"}
      - {series: 'cqueue_raft_has_leader{job="queue", instance="b"}', values: "1 1 0x10"}
    alert_rule_test:
      - {alertname: CqueueNoLeader, eval_time: 30s}
      - alertname: CqueueNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue}
            exp_annotations:
              summary: No node of queue knows a leader, or none can be scraped; the queue accepts no jobs.
              runbook: docs/reference/operations.md#cqueuenoleader

  - name: one node of three is cut off
    interval: 30s
    input_series:
      - {series: 'cqueue_raft_has_leader{job="queue", instance="a"}', values: "1x20"}
      - {series: 'cqueue_raft_has_leader{job="queue", instance="b"}', values: "0x20"}
      - {series: 'cqueue_raft_commit_index{job="queue", instance="a"}', values: "100+500x20"}
      - {series: 'cqueue_raft_commit_index{job="queue", instance="b"}', values: "100x20"}
      - {series: 'cqueue_raft_applied_index{job="queue", instance="a"}', values: "100+500x20"}
      - {series: 'cqueue_raft_applied_index{job="queue", instance="b"}', values: "100x20"}
    alert_rule_test:
      - {alertname: CqueueNoLeader, eval_time: 8m}
      - alertname: CqueueNodeWithoutLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, instance: b}
            exp_annotations:
              summary: b of queue knows no leader.
              runbook: docs/reference/operations.md#cqueuenodewithoutleader
      - alertname: CqueueNodeLags
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, instance: b}
            exp_annotations:
              summary: b of queue is 5000 log entries behind.
              runbook: docs/reference/operations.md#cqueuenodelags

  - name: jobs die in one queue, and wait in another
    interval: 1m
    input_series:
      - {series: 'cqueue_jobs_dead_total{job="queue", instance="a", queue="mail"}', values: "0x5 1+1x20"}
      - {series: 'cqueue_jobs_dead_total{job="queue", instance="a", queue="images"}', values: "7x30"}
      - {series: 'cqueue_queue_oldest_job_age_seconds{job="queue", instance="a", queue="mail"}', values: "1x30"}
      - {series: 'cqueue_queue_oldest_job_age_seconds{job="queue", instance="a", queue="images"}', values: "600+60x30"}
      - {series: 'cqueue_queue_problems{job="queue", instance="a", queue="images", code="queue_late"}', values: "1x30"}
      - {series: 'cqueue_queue_oldest_job_age_seconds{job="queue", instance="a", queue="letters"}', values: "600+60x30"}
      - {series: 'cqueue_queue_oldest_job_age_seconds{job="queue", instance="a", queue="held"}', values: "600+60x30"}
      - {series: 'cqueue_queue_problems{job="queue", instance="a", queue="held", code="queue_paused"}', values: "1x30"}
    alert_rule_test:
      - {alertname: CqueueDeadJobsGrow, eval_time: 5m}
      - alertname: CqueueDeadJobsGrow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, queue: mail}
            exp_annotations:
              summary: Jobs of the queue mail of queue are dying.
              runbook: docs/reference/operations.md#cqueuedeadjobsgrow
      - alertname: CqueueJobsWaitTooLong
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, queue: images}
            exp_annotations:
              summary: The oldest job of the queue images of queue waits for 20m 0s.
              runbook: docs/reference/operations.md#cqueuejobswaittoolong

  - name: the first job of a queue dies before the next scrape
    interval: 1m
    input_series:
      - {series: 'cqueue_jobs_dead_total{job="queue", instance="a", queue="billing"}', values: "_x20 1x40"}
      - {series: 'cqueue_queue_problems{job="queue", instance="a", queue="billing", code="jobs_dead"}', values: "_x20 1x40"}
    alert_rule_test:
      - alertname: CqueueDeadJobsGrow
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, queue: billing}
            exp_annotations:
              summary: Jobs of the queue billing of queue are dying.
              runbook: docs/reference/operations.md#cqueuedeadjobsgrow
      - {alertname: CqueueDeadJobsGrow, eval_time: 40m}

  - name: a rolling deployment parks mails for a while, and orders stay parked
    interval: 1m
    input_series:
      - {series: 'cqueue_queue_parked_jobs{job="queue", instance="a", queue="mail"}', values: "3x10 0x10"}
      - {series: 'cqueue_queue_parked_jobs{job="queue", instance="a", queue="orders"}', values: "3x20"}
    alert_rule_test:
      - {alertname: CqueueJobsParked, eval_time: 10m}
      - alertname: CqueueJobsParked
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, queue: orders}
            exp_annotations:
              summary: The deployed code cannot continue some jobs of the queue orders of queue.
              runbook: docs/reference/operations.md#cqueuejobsparked

  - name: there is no room for the job of a schedule, and before that a node is cut off
    interval: 1m
    input_series:
      - {series: 'cqueue_schedule_oldest_slot_age_seconds{job="queue", instance="a"}', values: "0x10 0+60x10"}
      - {series: 'cqueue_schedule_oldest_slot_age_seconds{job="queue", instance="b"}', values: "0+60x10 0+60x10"}
    alert_rule_test:
      - {alertname: CqueueSlotsLate, eval_time: 10m}
      - alertname: CqueueSlotsLate
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue}
            exp_annotations:
              summary: A schedule of queue should have enqueued its job 5m 0s ago.
              runbook: docs/reference/operations.md#cqueueslotslate

  - name: requests fail, and a disk fills
    interval: 1m
    input_series:
      - {series: 'cqueue_http_requests_total{job="queue", instance="a", code="200"}', values: "0+90x30"}
      - {series: 'cqueue_http_requests_total{job="queue", instance="a", code="503"}', values: "0+10x30"}
      - {series: 'cqueue_disk_free_bytes{job="queue", instance="a"}', values: "50x5 5x30"}
      - {series: 'cqueue_disk_size_bytes{job="queue", instance="a"}', values: "100x35"}
    alert_rule_test:
      - {alertname: CqueueDiskFills, eval_time: 4m}
      - alertname: CqueueRequestsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue}
            exp_annotations:
              summary: queue answers 10% of its requests with 5xx.
              runbook: docs/reference/operations.md#cqueuerequestsfail
      - alertname: CqueueDiskFills
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue, instance: a}
            exp_annotations:
              summary: 5% of the disk of a of queue is free.
              runbook: docs/reference/operations.md#cqueuediskfills

  - name: the memory for jobs and one queue fill up
    interval: 1m
    input_series:
      - {series: 'cqueue_capacity_used{job="queue", instance="a", limit="bytes"}', values: "70x5 90x15"}
      - {series: 'cqueue_capacity_allowed{job="queue", instance="a", limit="bytes"}', values: "100x20"}
      - {series: 'cqueue_jobs{job="queue", instance="a", queue="mail", state="QUEUED"}', values: "1x5 6x15"}
      - {series: 'cqueue_jobs{job="queue", instance="a", queue="mail", state="SCHEDULED"}', values: "2x20"}
      - {series: 'cqueue_queue_depth_allowed{job="queue", instance="a", queue="mail"}', values: "10x20"}
      - {series: 'cqueue_quota_used_bytes{job="queue", instance="a", quota="shop-*"}', values: "70x5 85x15"}
      - {series: 'cqueue_quota_allowed_bytes{job="queue", instance="a", quota="shop-*"}', values: "100x20"}
    alert_rule_test:
      - {alertname: CqueueQuotaNear, eval_time: 5m}
      - alertname: CqueueQuotaNear
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, quota: shop-*}
            exp_annotations:
              summary: The quota shop-* of queue is 85% full.
              runbook: docs/reference/operations.md#cqueuequotanear
      - {alertname: CqueueLimitNear, eval_time: 5m}
      - {alertname: CqueueDepthNear, eval_time: 5m}
      - alertname: CqueueLimitNear
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, limit: bytes}
            exp_annotations:
              summary: queue uses 90% of its limit for bytes.
              runbook: docs/reference/operations.md#cqueuelimitnear
      - alertname: CqueueDepthNear
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, queue: mail}
            exp_annotations:
              summary: The queue mail of queue is at 80% of its max_depth.
              runbook: docs/reference/operations.md#cqueuedepthnear

  - name: two of three disks are nearly full, and a clock is an hour ahead
    interval: 1m
    input_series:
      - {series: 'cqueue_disk_free_bytes{job="queue", instance="a"}', values: "30x20"}
      - {series: 'cqueue_disk_size_bytes{job="queue", instance="a"}', values: "100x20"}
      - {series: 'cqueue_disk_low{job="queue", instance="a"}', values: "0x5 1x15"}
      - {series: 'cqueue_accepts_jobs{job="queue", instance="a"}', values: "1x5 0x15"}
      - {series: 'cqueue_accepts_jobs{job="queue", instance="b"}', values: "1x5 0x15"}
      - {series: 'cqueue_clock_offset_seconds{job="queue", instance="a"}', values: "-0.2x20"}
      - {series: 'cqueue_clock_offset_seconds{job="queue", instance="b"}', values: "3600x20"}
    alert_rule_test:
      - {alertname: CqueueDiskFills, eval_time: 5m}
      - {alertname: CqueueJobsRefused, eval_time: 5m}
      - alertname: CqueueDiskFills
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue, instance: a}
            exp_annotations:
              summary: 30% of the disk of a of queue is free.
              runbook: docs/reference/operations.md#cqueuediskfills
      - alertname: CqueueJobsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue}
            exp_annotations:
              summary: "queue refuses new jobs: too few of its nodes have free disk space."
              runbook: docs/reference/operations.md#cqueuejobsrefused
      - alertname: CqueueClockOff
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, instance: b}
            exp_annotations:
              summary: The clock of b of queue is off by 1h 0m 0s.
              runbook: docs/reference/operations.md#cqueueclockoff

  - name: a certificate and a token expire in a day, and a reload has failed
    interval: 1m
    input_series:
      - {series: 'cqueue_certificate_expiry_timestamp_seconds{job="queue", instance="a", port="http"}', values: "86400x20"}
      - {series: 'cqueue_certificate_expiry_timestamp_seconds{job="queue", instance="a", port="raft"}', values: "864000x20"}
      - {series: 'cqueue_token_expiry_timestamp_seconds{job="queue", instance="a"}', values: "86400x20"}
      - {series: 'cqueue_reload_failed{job="queue", instance="a"}', values: "1x20"}
      - {series: 'cqueue_reload_failed{job="queue", instance="b"}', values: "0x20"}
    alert_rule_test:
      - alertname: CqueueCertificateExpires
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, instance: a, port: http}
            exp_annotations:
              summary: The http certificate of a of queue expires within a week.
              runbook: docs/reference/operations.md#cqueuecertificateexpires
      - alertname: CqueueTokenExpires
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue}
            exp_annotations:
              summary: An API token of queue expires within a week.
              runbook: docs/reference/operations.md#cqueuetokenexpires
      - alertname: CqueueReloadFailed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queue, instance: a}
            exp_annotations:
              summary: a of queue cannot reload its certificate, tokens or keys.
              runbook: docs/reference/operations.md#cqueuereloadfailed

  - name: a member has other data
    interval: 1m
    input_series:
      - {series: 'cqueue_members_differing{job="queue", instance="a"}', values: 0x4 1x5}
      - {series: 'cqueue_node_excluded{job="queue", instance="a"}', values: 0x10}
    alert_rule_test:
      - {alertname: CqueueMembersDiffer, eval_time: 4m, exp_alerts: []}
      - alertname: CqueueMembersDiffer
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: queue}
            exp_annotations:
              summary: The members of queue do not all have the same data.
              runbook: docs/reference/operations.md#cqueuemembersdiffer

  - name: an outbox does not drain
    interval: 1m
    input_series:
      - {series: 'cqueue_outbox_oldest_age_seconds{job="waiting", instance="a"}', values: 0+60x20}
      - {series: 'cqueue_relay_outbox_readable{job="unreadable", instance="a"}', values: 1 1 0x18}
      - {series: 'cqueue_outbox_oldest_age_seconds{job="gone", instance="a"}', values: 0 0 stale}
      - {series: 'cqueue_outbox_oldest_age_seconds{job="replaced", instance="a"}', values: 0 0 stale}
      - {series: 'cqueue_outbox_oldest_age_seconds{job="replaced", instance="b"}', values: _ _ _ 1x17}
    alert_rule_test:
      - {alertname: CqueueOutboxStuck, eval_time: 5m, exp_alerts: []}
      - alertname: CqueueOutboxStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: waiting}
            exp_annotations:
              summary: The outbox of waiting does not drain, or no relay can read it.
              runbook: docs/reference/operations.md#cqueueoutboxstuck
          - exp_labels: {severity: critical, job: unreadable}
            exp_annotations:
              summary: The outbox of unreadable does not drain, or no relay can read it.
              runbook: docs/reference/operations.md#cqueueoutboxstuck
          - exp_labels: {severity: critical, job: gone}
            exp_annotations:
              summary: The outbox of gone does not drain, or no relay can read it.
              runbook: docs/reference/operations.md#cqueueoutboxstuck
