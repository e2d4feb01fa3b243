# The requests with which a worker takes jobs and reports on them, also through proxies.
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
        cancelled: [{say: began}, {catch: [{wait_for_stop: true}]}, {log: stopped}, {wait_for_go: true}]
        waiting: [{log: began}]
    - {hear: [began, began]}
    - {end_lease: [$lost.id]}
    - {cancel: [$waiting]}
    - {cancel: [$cancelled]}
    - {hear: {any_order: [lease_lost, cancelled]}}
    - {log: [$cancelled], eventually: true, gives: {lines: {like: '"text": "stopped"[^}]*\}\]$'}}}
    - {go: true}
    - {wait: [$cancelled], gives: {status: CANCELLED}}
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
          - {when: '"steps"', status: 429, headers: {Retry-After: "3600"}}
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

- name: A request that a proxy blocks for a whole lease fails its own job, and no other
  nodes: [lossy]
  steps:
    - enqueue_many:
        - - {queue: $queue, type: result}
          - {queue: $queue, type: hung_up}
          - {queue: $queue, type: step}
          - {queue: $queue, type: next}
          - {queue: $queue, type: children}
          - {queue: $queue, type: wait}
          - {queue: $queue, type: error, backoff: {seconds: 3600}}
          - {queue: $queue, type: log}
          - {queue: $queue, type: fine}
    - {proxy: {lease_seconds: 3600, refusals: [{when: taboo, always: true, status: 403}, {when: poison, always: true, raw: ""}]}}
    - work: {queues: $queue, concurrency: 9, lease_seconds: 1}
      types:
        result: [{return: taboo}]
        hung_up: [{return: poison}]
        step: [{step_of: [page, [{return: poison}]]}]
        next: [{enqueue_next: [{queue: $queue, payload: taboo}]}]
        children: [{gather: [parts, [{queue: $queue, payload: taboo}]]}]
        wait: [{sleep: [taboo, 3600]}]
        error: [{fail: taboo}]
        log: [{log: taboo}, {return: 1}]
        fine: [{step: [page, 2]}]
    - iter_jobs: [{queue: $queue}]
      gives:
        - &blocked {status: DEAD, attempt: 1, errors: [{error: {like: result.* blocked}}]}
        - *blocked
        - {status: DEAD, errors: [{error: {like: '\bpage\b.* blocked'}}]}
        - {status: DEAD, errors: [{error: {like: jobs.* blocked}}]}
        - {status: DEAD, errors: [{error: {like: children.* blocked}}]}
        - {status: DEAD, errors: [{error: {like: blocked}}]}
        - {status: SCHEDULED, errors: [{error: {like: blocked}}]}
        - {status: CONCLUDED, result: 1}
        - {status: CONCLUDED, result: 2}

- name: A request that only times out for a whole lease fails its attempt, and not its job
  realtime: true
  nodes: [lossy]
  steps:
    - enqueue_many:
        - - {queue: $queue, type: result, backoff: &hour {seconds: 3600}}
          - {queue: $queue, type: step, backoff: *hour}
          - {queue: $queue, type: next, backoff: *hour}
          - {queue: $queue, type: children, backoff: *hour}
    - {proxy: {lease_seconds: 3600, refusals: [{when: taboo, always: true, silent: true}]}}
    - work: {queues: $queue, concurrency: 4, lease_seconds: 1}
      types:
        result: [{return: taboo}]
        step: [{catch: [{step_of: [page, [{return: taboo}]]}]}]
        next: [{enqueue_next: [{queue: $queue, payload: taboo}]}]
        children: [{gather: [parts, [{queue: $queue, payload: taboo}]]}]
    - iter_jobs: [{queue: $queue}]
      gives: [&retried {status: SCHEDULED, errors: [{error: {like: timed out for}}]}, *retried, *retried, *retried]

- name: A job whose children a proxy does not let it read is dead
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - {proxy: {lease_seconds: 3600, refusals: [{when: '^/jobs/\d+/children', always: true, status: 403}]}}
    - {work: {queues: $queue, lease_seconds: 1}, types: {parent: [{gather: [parts, [{queue: $queue, type: part}]]}], part: [{return: 1}]}}
    - {get: [$parent], gives: {status: DEAD, errors: [{error: {like: children.* blocked}}]}}

- name: A worker gives a job up if a proxy also blocks the failure of that job
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue}], as: added}
    - {proxy: {lease_seconds: 3600, refusals: [{when: ^/jobs/(conclude|fail), always: true, status: 403}]}}
    - {work: {queues: $queue, lease_seconds: 1}, types: {"*": [{echo: true}]}}
    - {get: [$added], gives: {status: IN_PROGRESS, attempt: 1}}

- name: Reports do not wait for a request that a proxy leaves unanswered
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: silent}]}
    - {enqueue: [1, {queue: $queue, type: later}], as: later}
    - {proxy: {refusals: [{when: taboo, always: true, silent: true}]}}
    - {work: {queues: $queue, lease_seconds: 3600, until_empty: false}, types: {silent: [{return: taboo}], later: [{wait_for_go: true}, {return: 2}]}}
    - {requests: taboo, eventually: true, gives: {count: {at_least: 1}}}
    - {go: true}
    - {result: [$later], gives: 2}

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

- name: A job whose payload a proxy blocks in the answer to a dequeue is left to its lease, and the other jobs run
  release: true
  nodes: [lossy]
  steps:
    - {enqueue: [fine, {queue: $queue, type: echo, max_attempts: 1}], as: before}
    - {enqueue: [forbidden, {queue: $queue, type: echo, max_attempts: 1}], as: blocked}
    - {enqueue: [fine, {queue: $queue, type: echo, max_attempts: 1}], as: after}
    - {proxy: {refusals: [{when: '^/jobs/(dequeue|conclude)', always: true, answer_has: forbidden}]}}
    - {work: {queues: $queue, lease_seconds: 3600, until_empty: false}, types: {echo: [{echo: true}]}}
    - {wait: [$before], gives: {status: CONCLUDED, attempt: 1}}
    - {wait: [$after], gives: {status: CONCLUDED, attempt: 1}}
    - {get: [$blocked], gives: {status: IN_PROGRESS, attempt: 1}}

- name: The time for which a step waits for a node does not count for the time limit
  realtime: true
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: order, max_attempts: 1}], as: added}
    - {proxy: {refusals: [{when: '"steps"|^/jobs/extend', always: true, status: 403}]}}
    - {work: {queues: $queue, lease_seconds: 3600, timeout_s: 3}, beside: true, types: {order: [{step_of: [charge, [{return: 3}]]}]}}
    - {requests: '"steps"', eventually: true, gives: {count: {at_least: 6}}}
    - {proxy: {refusals: []}}
    - {ended: true}
    - {get: [$added], gives: {status: CONCLUDED, result: 3}}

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

# -- outages

- name: In an outage a handler that sees the request to stop is given back, and the result of another handler counts
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: deaf, max_attempts: 1}], as: deaf}
    - {enqueue: [1, {queue: $queue, type: listens, max_attempts: 1}], as: listens}
    - {proxy: {lease_seconds: 3600}}
    - work: {queues: $queue, lease_seconds: 1, until_empty: false}
      types:
        deaf: [{first_and_later: [[{log: began}, {wait_for_go: true}, {return: once}], [{return: twice}]]}]
        listens: &listens [{first_and_later: [[{log: began}, {catch: [{wait_for_stop: true}]}, {return: early}], [{return: whole}]]}]
    - &deaf_began {log: [$deaf], eventually: true, gives: {lines: [{text: began}]}}
    - &listens_began {log: [$listens], eventually: true, gives: {lines: [{text: began}]}}
    - &outage {proxy: {refusals: [{when: "^/jobs/[a-z]", always: true, raw: ""}]}} # the test itself still reaches single jobs
    - {hear: [lease_lost]}
    - {go: true}
    - {requests: '"once"', eventually: true, gives: {count: {at_least: 2}}}
    - &return {proxy: {refusals: []}}
    - {wait: [$deaf], gives: {status: CONCLUDED, result: once, attempt: 1}}
    - {wait: [$listens], gives: {status: CONCLUDED, result: whole, attempt: 1}}

- name: A finished step is stored after an outage, unless the step has seen the request to stop
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: deaf, max_attempts: 1}], as: deaf}
    - {enqueue: [1, {queue: $queue, type: listens, max_attempts: 1}], as: listens}
    - {proxy: {lease_seconds: 3600}}
    - work: {queues: $queue, lease_seconds: 1, until_empty: false}
      types:
        deaf: [{step_of: [work, [{first_and_later: [[{log: began}, {wait_for_go: true}, {return: once}], [{return: twice}]]}]]}]
        listens: [{step_of: [work, *listens]}]
    - *deaf_began
    - *listens_began
    - *outage
    - {hear: [lease_lost]}
    - {go: true}
    - {requests: '"once"', eventually: true, gives: {count: {at_least: 2}}}
    - *return
    - {wait: [$deaf], gives: {status: CONCLUDED, result: once}}
    - {wait: [$listens], gives: {status: CONCLUDED, result: whole}}

- name: No job begins while its lease is in doubt, and a request to stop that no handler has seen is withdrawn
  realtime: true
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: deaf, max_attempts: 1}], as: deaf}
    - {enqueue: [1, {queue: $queue, type: listens}], as: listens}
    - {enqueue: [1, {queue: $queue, type: ahead}], as: ahead}
    - {proxy: {lease_seconds: 3600}}
    - work: {queues: $queue, concurrency: 2, prefetch: 1, lease_seconds: 2, until_empty: false}
      types:
        deaf: [{first_and_later: [[{log: began}, {wait_for_go: true}, {pause: 1.5}, {progress: [50]}, {return: once}], [{return: twice}]]}]
        listens: *listens
        ahead: [{say: began}]
    - *deaf_began
    - *listens_began
    - {get: [$ahead], gives: {status: IN_PROGRESS}}
    - *outage
    - {hear: [lease_lost]}
    - {requests: ^/jobs/release, eventually: true, gives: {count: {at_least: 2}}}
    - {purge: [$ahead, {force: true}]}
    - *return
    - {result: [$listens], gives: whole}
    - {go: true}
    - {result: [$deaf], gives: once}
    - {stop: []}

# -- run time

- name: Every outcome of a handler says for how long the handler ran
  nodes: [lossy]
  steps:
    - {enqueue_many: [[{queue: $queue, type: result}, {queue: $queue, type: next}, {queue: $queue, type: error}, {queue: $queue, type: wait}]]}
    - work: {queues: $queue}
      types:
        result: [&work {pause: 0.12}]
        next: [*work, {enqueue_next: [{queue: $queue-next}]}]
        error: [*work, {dead: broken}]
        wait: [*work, {sleep: [night, 3600]}]
    - {requests: '^/jobs/conclude.*"run_seconds":(0\.)?[1-9]', gives: &sent {count: {at_least: 1}}}
    - {requests: '^/jobs/\d+/conclude.*"run_seconds":(0\.)?[1-9]', gives: *sent}
    - {requests: '^/jobs/fail.*"run_seconds":(0\.)?[1-9]', gives: *sent}
    - {requests: '^/jobs/release.*"run_seconds":(0\.)?[1-9]', gives: *sent}

- name: The run time leaves out the time that a job has waited in the worker
  realtime: true
  nodes: [lossy]
  steps:
    - {enqueue_many: [[{queue: $queue, type: slow}, {queue: $queue, type: quick}]]}
    - {work: {queues: $queue, concurrency: 1, prefetch: 1}, types: {slow: [{pause: 1}], quick: [{return: quick}]}}
    - {requests: '"quick",[^}]*"run_seconds":0\b|"run_seconds":0\b[^}]*"quick"', gives: *sent}

- name: A refused log line is dropped, and a refused error is shortened, but the progress of the job arrives
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: fails, backoff: {seconds: 3600}}], as: added}
    - proxy:
        refusals:
          - {when: '"log":', always: true, status: 422, json: {code: invalid_field, detail: "/jobs/0/log: too long"}}
          - {when: '"error":".{4200}', always: true, status: 422, json: {code: invalid_field, detail: "/jobs/0/error: too long"}}
    - {work: {queues: $queue}, types: {fails: [{progress: [40]}, {log: a line}, {throw_long: 5000}]}}
    - {get: [$added], gives: {status: SCHEDULED, progress: {percent: 40}, errors: [{error: {like: x. the end}}]}}

- name: A throttled step pauses the key of its job, and what a handler has used replaces its estimate
  steps:
    - {send: [PATCH, /queues/$queue, '{"key_cost_per_second": 1}']}
    - {enqueue: [1, {queue: $queue, type: throttled, limit_key: ada, max_attempts: 1, cost: 9000}], as: throttled}
    - {enqueue: [1, {queue: $queue, type: costly, limit_key: bob}], as: costly}
    - work: {queues: $queue, until_empty: false, concurrency: 1, prefetch: 0}
      types: {throttled: [{catch: [{step_of: [ask, [{throttled: 600}], 3, 0]}]}], costly: [{used: 400}, {used: 500}]}
    - {get: [$costly], gives: {status: CONCLUDED}, eventually: true}
    - {stop: []}
    - {enqueue: [1, {queue: $queue, type: later, limit_key: bob}], as: later}
    - {get: [$throttled], gives: {status: QUEUED, attempt: 0}}
    - {send: [GET, /jobs/$throttled.id/explain, ""], gives: {reasons: [next, key_throttled]}}
    - {send: [GET, /jobs/$later.id/explain, ""], gives: {reasons: [next, key_cost_limit]}}

- name: A 429 that is only replayed from a stored step pauses nothing, and the step runs again
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: asks, max_attempts: 1}], as: added}
    - work: {queues: $queue}
      types: {asks: [{catch: [{step_of: [ask, [{fail: "429"}]]}]}, {wait_for: [go]}]}
    - {answer: [$added, go, 1]}
    - work: {queues: $queue}
      types: {asks: [{first_and_later: [[{catch: [{step: [ask, 7]}]}, {throttled: 600}], [{step: [ask, 7]}]]}]}
    - {get: [$added], gives: {status: CONCLUDED, result: 7}}

- name: What a handler has used counts as soon as a step is stored
  steps:
    - {send: [PATCH, /queues/$queue, '{"cost_per_second": 1}']}
    - {enqueue: [1, {queue: $queue, type: agent}], as: agent}
    - work: {queues: $queue, until_empty: false}
      types: {agent: [{step_of: [ask, [{used: 900}]]}, {wait_for_go: true}]}
    - {get: [$agent], eventually: true, gives: {steps: [{name: ask}]}}
    - {enqueue: [1, {queue: $queue, type: later}], as: later}
    - {send: [GET, /jobs/$later.id/explain, ""], gives: {reasons: [next, cost_limit]}}
    - {go: true}
    - {stop: []}

- name: A job is parked if a step's error has led to another step, and then to a throttle
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: asks, max_attempts: 1}], as: added}
    - work: {queues: $queue}
      types: {asks: [{rethrow: [[{step_of: [ask, [{fail_once: "429"}]]}], [{step: [notify, 1]}], throttled]}]}
    - {get: [$added], gives: {parked: {reason: {like: notify}}, steps: [{name: notify}, {name: ask#handled}]}}
