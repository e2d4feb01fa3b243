# The requests with which a worker takes jobs and reports on them, also through proxies and to older nodes.
# test_scenarios.py describes the format.

- name: A busy worker needs one request for each job
  nodes: [lossy]
  steps:
    - {fill: 30}
    - {work: {queues: $queue, concurrency: 1, prefetch: 0}, types: {echo: [{pause: 0.001}]}}
    - {concluded: 30}
    - {requests: ^/jobs/dequeue, gives: {count: {at_most: 15}}}

- name: Many jobs share the requests for their steps, log lines and results
  nodes: [lossy]
  steps:
    - {fill: 200}
    - {enqueue: [1, {queue: $queue, type: echo}], as: last}
    - {work: {queues: $queue, concurrency: 50, prefetch: 200}, types: {echo: [{step: [one, 1]}, {step: [two, 2]}, {step: [three, 3]}]}}
    - {concluded: 201}
    - {log: [$last], gives: {lines: [{text: one}, {text: two}, {text: three}]}}
    - {requests: ^/jobs/progress, gives: {count: {at_most: 300}}}
    - {requests: ^/jobs/conclude, gives: {count: {at_most: 100}}}

- name: Progress, log lines and the result of a job arrive while other handlers run
  steps:
    - {enqueue: [1, {queue: $queue, type: long}], as: long}
    - {enqueue: [{n: 2}, {queue: $queue, type: short, tags: {shop: north}}], as: short}
    - work: {queues: $queue, lease_seconds: 86400}
      beside: true
      types:
        long: [{progress: [10, begun]}, {progress: [50, half]}, {log: "page 1\npage 2"}, {wait_for_go: true}, {log: end}]
        short: [{own_job: true}]
    - {result: [$short], gives: {payload: {n: 2}, attempt: 1, tags: {shop: north}, lease_token: {like: '^\d+$'}}}
    - {get: [$long], eventually: true, gives: {progress: {percent: 50, note: half}}}
    - {log: [$long], eventually: true, gives: {lines: [{text: page 1}, {text: page 2}]}}
    - {go: true}
    - {ended: true}
    - {log: [$long], gives: {lines: [{text: page 1}, {text: page 2}, {text: end}]}}

- name: A worker that ends with the last job looks again if a job has returned during its last look
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: flaky, backoff: {seconds: 0}}], as: added}
    - {proxy: {refusals: [{when: ^/jobs/left, held: true}]}}
    - {work: {queues: $queue}, beside: true, types: {flaky: [{wait_for_go: true}, {throw: odd}]}}
    - {holding: 1}
    - {go: true}
    - {get: [$added], eventually: true, gives: {errors: [{attempt: 1}]}}
    - {let_go: true}
    - {get: [$added], eventually: true, gives: {attempt: 2}}
    - {go: true}
    - {ended: true}
    - {get: [$added], gives: {status: CONCLUDED}}

- name: A job that arrives after the stop is given back
  nodes: [lossy]
  steps:
    - {enqueue_many: [[{queue: $queue, type: stops}, {queue: $queue, type: echo}]]}
    - {enqueue: [1, {queue: $queue, type: echo}], as: late}
    - {proxy: {refusals: [{when: '"count":1\b', held: true}]}}
    - work: {queues: $queue, concurrency: 2, prefetch: 0, lease_seconds: 3600, grace_s: 3600, until_empty: false}
      types: {stops: [{wait_for_go: true}, {stop_worker: true}, {say: stopped}, {wait_for_go: true}], echo: [{echo: true}]}
    - {holding: 1}
    - {get: [$late], gives: {status: IN_PROGRESS}}
    - {go: true}
    - {hear: [stopped]}
    - {let_go: true}
    - {get: [$late], eventually: true, gives: {status: QUEUED, attempt: 0}}
    - {go: true}
    - {ended: true}

- name: By default a worker takes no job ahead at first, and gives back those that wait behind a slow job
  nodes: [lossy]
  steps:
    - {fill: 100}
    - {enqueue: [1, {queue: $queue, type: slow}]}
    - {fill: 100}
    - {proxy: {refusals: [{when: ^/jobs/dequeue, held: true}]}}
    - {work: {queues: $queue, concurrency: 1, lease_seconds: 3600, until_empty: false}, types: {echo: [{pause: 0.002}], slow: [{say: began}, {wait_for_go: true}]}}
    - {holding: 1}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {in_progress: 1}}
    - {let_go: true}
    - {hear: [began]}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], eventually: true, gives: {in_progress: 1}}

- name: A worker extends all its leases with one request, and learns from it which jobs are lost or cancelled
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: lost, max_attempts: 1}], as: lost}
    - {enqueue: [1, {queue: $queue, type: cancelled}], as: cancelled}
    - {enqueue: [1, {queue: $queue, type: waiting}], as: waiting}
    - work: {queues: $queue, concurrency: 2, prefetch: 1, lease_seconds: 12, until_empty: false}
      types:
        lost: [{say: began}, {catch: [{wait_for_stop: true}]}, {hang: true}]
        cancelled: [{say: began}, {catch: [{wait_for_stop: true}]}, {log: stopped}, {wait_for_go: true}, {return: late}]
        waiting: [{log: began}]
    - {hear: [began, began]}
    - {end_lease: [$lost.id]}
    - {cancel: [$waiting]}
    - {cancel: [$cancelled]}
    - {hear: {any_order: [lease_lost, cancelled]}}
    - {log: [$cancelled], eventually: true, gives: {lines: [{text: stopped}]}}
    - {go: true}
    - {wait: [$cancelled], gives: {status: CANCELLED, result: late}}
    - {wait: [$waiting], gives: {status: CANCELLED}}
    - {log: [$waiting], gives: {lines: []}}
    - {requests: '^/jobs/extend.*("id".*){3}', gives: {count: {at_least: 1}}}

- name: A worker logs each failed attempt, even if its log throws, and that no node answers
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: fails, max_attempts: 2, backoff: {seconds: 0}}], as: added}
    - {proxy: {refusals: [{always: true, raw: ""}]}}
    - {work: {queues: $queue, logs: [job_failed, no_node_reached], log_throws: true}, beside: true, types: {fails: [{fail: no such receipt}]}}
    - {hear: [no_node_reached]}
    - {proxy: {refusals: []}}
    - {hear: [job_failed, job_failed]}
    - {ended: true}
    - {get: [$added], gives: {status: DEAD, errors: [&receipt {error: {like: "TypeError: no such receipt"}}, *receipt]}}

# -- proxies

- name: Steps and outcomes are sent until a node has them, and nothing runs twice
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: order, max_attempts: 1}], as: added}
    - proxy:
        refusals:
          - {when: '"steps"', status: 503, headers: {Retry-After: "3600"}}
          - {when: ^/jobs/conclude, status: 403}
          - {when: ^/jobs/conclude, status: 403}
    - {work: {queues: $queue}, types: {order: [{step: [charge, 3]}]}}
    - {get: [$added], gives: {status: CONCLUDED, result: 3, steps: [{name: charge}]}}
    - {log: [$added], gives: {lines: [{text: charge}]}}
    - {requests: '"steps"', gives: {count: {at_least: 2}}}

- name: A report that a proxy refuses holds up no other, and does not keep a worker from stopping
  nodes: [lossy]
  steps:
    - enqueue_many: [[{queue: $queue, payload: forbidden}, {queue: $queue, type: next}, {queue: $queue, type: step}, {queue: $queue, type: long, max_attempts: 1}, {queue: $queue, payload: fine}]]
    - {proxy: {bytes_max: 10000, refusals: [{when: forbidden, always: true, status: 403}]}}
    - work: {queues: $queue, lease_seconds: 3600, grace_s: 0, cleanup_s: 0, until_empty: false}
      types: {"*": [{echo: true}], echo: [{step: [page, 1]}], next: [{enqueue_next: [{payload: forbidden}]}], step: [{step_of: [page, [{return: forbidden}]]}], long: [{throw_long: 20000}]}
    - iter_jobs: [{queue: $queue}]
      eventually: true
      gives: [&held {status: IN_PROGRESS}, *held, *held, {status: DEAD, errors: [{error: {like: the end}}]}, {result: fine}]
    - {fill: 2}
    - {concluded: 3}
    - {stop: []}

- name: A worker gives up an outcome that a proxy never passes on, although it passes on extensions
  nodes: [lossy]
  steps:
    - {send: [PATCH, /queues/$queue, '{"max_attempts": 1}']}
    - {enqueue_many: [[{queue: $queue, type: result}, {queue: $queue, type: next}, {queue: $queue, type: error}]]}
    - {proxy: {refusals: [{when: forbidden, always: true, status: 403}, {when: hung up, always: true, raw: ""}]}}
    - work: {queues: $queue, lease_seconds: 1}
      types: {result: [{return: forbidden}], next: [{enqueue_next: [{payload: forbidden}]}], error: [{dead: hung up}]}
    - {iter_jobs: [{queue: $queue}], eventually: true, gives: [&expired {status: DEAD, errors: [{event: lose_last_lease}]}, *expired, *expired]}

- name: A worker keeps an outcome for longer than a lease while no node answers
  nodes: [lossy]
  steps:
    - {send: [PATCH, /queues/$queue, '{"accept_late_conclude": true}']}
    - {fill: 5} # on a slow machine, some may lose their leases before their handlers end
    - {proxy: {refusals: [{when: ^/jobs/(conclude|extend), always: true, status: 403}]}}
    - {work: {queues: $queue, concurrency: 1, prefetch: 0, lease_seconds: 1}, beside: true, types: {echo: [{echo: true}]}}
    - {requests: '^/jobs/conclude(?!.*"next")', eventually: true, gives: {repeats: {at_least: 4}}}
    - {proxy: {refusals: []}}
    - {ended: true}
    - {concluded: 1}

- name: New jobs that are too large for a proxy are divided if they are children, and otherwise end their job
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - {enqueue: [1, {queue: $queue, type: next}], as: next}
    - {proxy: {bytes_max: 12000}}
    - work: {queues: $queue}
      types:
        parent: [{gather: [parts, &parts [&part {queue: $queue, type: part, payload: $text(5000)}, *part, *part, *part, *part]]}]
        next: [{enqueue_next: *parts}]
        part: [{return: 1}]
    - {get: [$parent], gives: {result: [1, 1, 1, 1, 1]}}
    - {get: [$next], gives: {status: DEAD, attempt: 1}}
    - {send: [GET, "/jobs/count?queue=$queue", ''], gives: {matched: 7}}

# -- older nodes

- name: After an older node has refused to hand out jobs with a report, a worker takes them with requests of their own
  nodes: [lossy]
  steps:
    - {fill: 10}
    - {proxy: {refusals: [{when: '"next":', always: true, unknown: /next}]}}
    - {work: {queues: $queue, concurrency: 1, prefetch: 0}, types: {echo: [{echo: true}]}}
    - {concluded: 10}
    - {requests: '"next":', gives: {count: {at_most: 1}}}

- name: An older node gets no log and a shorter error, but the progress of the job
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: fails, backoff: {seconds: 3600}}], as: added}
    - proxy:
        refusals:
          - {when: '"log":', always: true, unknown: /jobs/0/log}
          - {when: '"error":".{4200}', always: true, status: 422, json: {code: invalid_field, detail: "/jobs/0/error: too long"}}
    - {work: {queues: $queue}, types: {fails: [{progress: [40]}, {log: a line}, {throw_long: 5000}]}}
    - {get: [$added], gives: {status: SCHEDULED, progress: {percent: 40}, errors: [{error: {like: x. the end}}]}}
