# The calls of a client to a node that works.
# test_scenarios.py describes the format.

# -- one call after the other

- name: A job goes through the queue
  steps:
    - {enqueue: [{to: ada}, {queue: $queue, type: mail, priority: 7, tags: {shop: north}}], as: added}
    - {dequeue: [{queue: $queue, consumer: "Zoë"}], as: job, gives: {type: mail, priority: 7, payload: {to: ada}, attempt: 1, consumer: "Zoë"}}
    - {progress: [$job, {percent: 50, note: half, log: [one, two]}], gives: {progress: {percent: 50, note: half}}}
    - {extend: [$job, {lease_seconds: 600}], gives: {status: IN_PROGRESS}}
    - {conclude: [$job, {result: {sent: true}}], gives: {status: CONCLUDED}}
    - {get: [$added], gives: {status: CONCLUDED, result: {sent: true}, tags: {shop: north}}}
    - {result: [$added], gives: {sent: true}}

- name: An empty queue gives nothing
  steps:
    - {dequeue: [{queue: $queue}], gives: null}
    - {dequeue_many: [10, {queue: $queue}], gives: []}

- name: Many jobs are added, taken and concluded at once
  steps:
    - {enqueue_many: [[{queue: $queue, payload: 1}, {queue: $queue, payload: 2, unique_key: a}, {queue: $queue, unique_key: a}]], gives: [{duplicate: false}, {duplicate: false}, {duplicate: true}]}
    - {dequeue_many: [10, {queue: $queue}], as: jobs, gives: [{payload: 1}, {payload: 2}]}
    - {conclude_many: [$jobs], gives: [{status: CONCLUDED}, {status: CONCLUDED}]}

- name: A consumer concludes a job and takes the next one with one request
  steps:
    - {enqueue_many: [[{queue: $queue, payload: 1}, {queue: $queue, payload: 2}]]}
    - {dequeue: [{queue: $queue}], as: first}
    - {conclude_and_next: [$first, {result: 10, next: {queue: $queue}}], as: second, gives: {payload: 2, attempt: 1}}
    - {get: [$first], gives: {status: CONCLUDED, result: 10}}
    - {fail_and_next: [$second, {error: full, retryable: false, next: {queue: $queue}}], gives: null}
    - {get: [$second], gives: {status: DEAD, errors: [{error: full}]}}

- name: A lost lease is refused
  steps:
    - {enqueue: [1, {queue: $queue}]}
    - {dequeue: [{queue: $queue}], as: job}
    - {release: [$job], gives: {status: QUEUED, attempt: 0}}
    - {conclude: [$job], raises: {error: Refused, code: lease_lost}}
    - {conclude_many: [[$job]], gives: [{code: lease_lost}]}

- name: Waiting jobs are changed, cancelled and redriven
  steps:
    - {enqueue: [1, {queue: $queue, delay_seconds: 3600}], as: added}
    - {update: [$added, {delay_seconds: 0, priority: 3}], gives: {status: QUEUED, priority: 3}}
    - {cancel: [$added], gives: {status: CANCELLED}}
    - {result: [$added], raises: {error: JobFailed, code: job_failed}}
    - {redrive: [$added], gives: {status: QUEUED}}
    - {purge: [$added]}
    - {get: [$added], raises: {error: Refused, code: gone}}

- name: A call that waits for a result ends when the job is concluded, or becomes a dead letter
  nodes: [lossy]
  steps:
    - {send: [PATCH, /queues/$queue, '{"dead_letter_queue": "$queue-dead"}']}
    - {enqueue: [1, {queue: $queue}], as: first}
    - {enqueue: [2, {queue: $queue}], as: second}
    - {begin: [1, result, [$first.id]], beside: [[result, [$second.id]]]}
    - {requests: wait=, eventually: true, gives: {count: {at_least: 2}}}
    - {dequeue: [{queue: $queue}], as: job}
    - {conclude_and_next: [$job, {result: {sent: true}, next: {queue: $queue}}], as: job}
    - {fail: [$job, {error: no such customer, retryable: false}]}
    - {end: all, gives: {done: 1, job_failed: 1}, last: [{result: {sent: true}}, {message: {like: "QUEUED.* $queue-dead.*no such customer"}}]}

- name: A result that takes too long is an error
  steps:
    - {enqueue: [1, {queue: $queue}], as: added}
    - {result: [$added, 0.1], raises: {error: JobNotFinished, code: job_not_finished}}

- name: Whole numbers above 2^53 are exact in the text of the payload
  steps:
    - {send: [PUT, /jobs/enqueue, '{"queue":"$queue","payload":{"a":[{"payload":"}\"]"}],"n":12345678901234567890}}']}
    - {dequeue: [{queue: $queue}], gives: {payload_json: '{"a":[{"payload":"}\"]"}],"n":12345678901234567890}'}}

- name: An invalid request says what is wrong
  steps:
    - {enqueue: [1, {queue: $queue, priority: -1}], raises: {error: Refused, code: invalid_field}}

- name: A misspelt field is refused
  steps:
    - {enqueue: [1, {queue: $queue, prio: 1}], raises: {error: Refused, code: invalid_field}}
    - {enqueue: [1, {queue: $queue}], as: added}
    - {dequeue: [{queue: $queue}], as: job}
    - {conclude_many: [[{id: $added.id, results: 1}]], raises: {error: Refused, code: invalid_field}}
    - {get: [$added], gives: {status: IN_PROGRESS}}

- name: A setting out of range is named
  steps:
    - {open: [localhost, {timeout_s: 301}], raises: {error: invalid, argument: timeout_s}}
    - {open: [localhost, {answer_s: 0}], raises: {error: invalid, argument: answer_s}}
    - {make_worker: [{concurrency: 0}], raises: {error: invalid, argument: concurrency}}
    - {make_worker: [{prefetch: -1}], raises: {error: invalid, argument: prefetch}}
    - {make_worker: [{lease_seconds: 0}], raises: {error: invalid, argument: lease_seconds}}
    - {make_worker: [{grace_s: -1}], raises: {error: invalid, argument: grace_s}}
    - {make_worker: [{timeout_s: 0}], raises: {error: invalid, argument: timeout_s}}
    - {make_worker: [{concurrency: "8"}], raises: {error: invalid}}
    - {make_worker: [{concurency: 8}], raises: {error: invalid}}

- name: Each of many jobs is concluded with its own result
  steps:
    - {enqueue: [1, {queue: $queue}], as: first}
    - {enqueue: [2, {queue: $queue}], as: second}
    - {dequeue_many: [2, {queue: $queue}]}
    - {conclude_many: [[{id: $first.id, result: one}, {id: $second.id, result: two}]]}
    - {result: [$first], gives: one}
    - {result: [$second], gives: two}

- name: A job that cannot be settled takes no next one
  steps:
    - {enqueue_many: [[{queue: $queue, payload: 1}, {queue: $queue, payload: 2}]]}
    - {dequeue: [{queue: $queue}], as: job}
    - {release: [$job]}
    - {conclude_and_next: [$job, {next: {queue: $queue}}], raises: {error: Refused, code: lease_lost}}
    - {dequeue_many: [5, {queue: $queue}], gives: [{attempt: 1}, {attempt: 1}]}

- name: A key of the caller makes a call take effect once
  steps:
    - {enqueue: [1, {queue: $queue, key: $queue}]}
    - {enqueue: [1, {queue: $queue, key: $queue}]}
    - {enqueue: [2, {queue: $queue, key: $queue}], raises: {error: Refused, code: key_reused}}
    - {dequeue_many: [5, {queue: $queue}], gives: [{payload: 1}]}

- name: The time for an answer begins after the requested wait
  realtime: true
  settings: {timeout_s: 0.1, answer_s: 1}
  steps:
    - {dequeue: [{queue: $queue, wait: 1.5}], gives: null}

- name: Each job in a report on many has its own outcome
  steps:
    - {fill: 2}
    - {dequeue_many: [2, {queue: $queue}], as: jobs}
    - {extend_many: [$jobs, {lease_seconds: 600}], gives: [{status: IN_PROGRESS}, {status: IN_PROGRESS}]}
    - {release_many: [$jobs], gives: [{status: QUEUED}, {status: QUEUED}]}
    - {dequeue: [{queue: $queue}], as: first}
    - {dequeue: [{queue: $queue}], as: second}
    - {fail_many: [[$first], {error: full, retryable: false}], gives: [{status: DEAD}]}
    - {conclude_many: [[$first, $second, {id: 999999999}]], gives: [{code: lease_lost}, {status: CONCLUDED, code: null}, {status: null, code: not_found}]}

- name: The result of a job may be missing or false, and the error of a failed job says why
  steps:
    - {fill: 3}
    - {dequeue: [{queue: $queue}], as: none}
    - {conclude_and_next: [$none, {next: {queue: $queue}}], as: zero}
    - {conclude_and_next: [$zero, {result: 0, next: {queue: $queue}}], as: dead}
    - {fail: [$dead, {error: no such customer}]}
    - {result: [$none], gives: null}
    - {result: [$zero], gives: 0}
    - {result: [$dead], raises: {error: JobFailed, message: {like: 'DEAD.*no such customer'}}}

- name: A duplicate may replace the payload of a waiting job
  steps:
    - {enqueue: [1, {queue: $queue, unique_key: page, unique_replace: true, unique_max_wait_seconds: 3600, delay_seconds: 600}], as: added}
    - {enqueue: [2, {queue: $queue, unique_key: page, unique_replace: true}], gives: {duplicate: true, replaced: true}}
    - {get: [$added], gives: {payload: 2}}
    - enqueue_many: [[{queue: $queue}, {queue: $queue, payload: 3, unique_key: page, unique_replace: true}, {queue: $queue, unique_key: page}]]
      gives: [{duplicate: false, replaced: false}, {duplicate: true, replaced: true}, {duplicate: true, replaced: false}]

- name: A released job may be the next one, and the end of a lease counts as an attempt
  steps:
    - {enqueue_many: [[{queue: $queue, type: slow}, {queue: $queue, type: fast, max_attempts: 1}]]}
    - {dequeue: [{queue: $queue}], as: job}
    - {release_and_next: [$job, {next: {queue: $queue}}], as: job, gives: {type: slow, attempt: 1}}
    - {release_and_next: [$job, {next: {queue: $queue, types: [fast]}}], as: job, gives: {type: fast}}
    - {end_lease: [$job, {in_seconds: 20}], gives: {status: IN_PROGRESS}}
    - {end_lease: [$job], gives: {status: DEAD, attempt: 1}}

- name: A dequeue without a wait does not use the wait of its queue
  steps:
    - {send: [PATCH, /queues/$queue, '{"wait_seconds": 60}']}
    - {dequeue: [{queue: $queue}], gives: null}
    - {dequeue_many: [2, {queue: $queue}], gives: []}
    - {fill: 1}
    - {dequeue: [{queue: $queue}], as: job}
    - {conclude_and_next: [$job, {next: {queue: $queue}}], gives: null}

- name: A list of jobs goes on over its pages
  steps:
    - {enqueue_many: [[{queue: $queue & more, type: a}, {queue: $queue & more, type: b}, {queue: $queue & more, type: c}, {queue: $queue & more, type: a}]]}
    - {iter_jobs: [{queue: $queue & more, type: [a, c], limit: 1}], gives: [{type: a}, {type: c}, {type: a}]}

- name: A consumer lets a job wait for an answer, and an operator starts the job again from that step
  steps:
    - {fill: 1}
    - {dequeue: [{queue: $queue}], as: job}
    - {release: [$job, {wait_for: approval}], gives: {status: SCHEDULED, waiting_for: approval, attempt: 0}}
    - {answer: [$job, approval, true], gives: {status: QUEUED}}
    - {answer: [$job, approval, true], gives: {status: QUEUED}}
    - {dequeue: [{queue: $queue}], as: job, gives: {attempt: 1, steps: [{name: approval, value: true, attempt: 0}]}}
    - {fail: [$job]}
    - {redrive: [$job, {from_step: bill}], raises: {error: Refused, code: step_not_found}}
    - {redrive: [$job, {from_step: approval}], gives: {status: QUEUED, steps: []}}

- name: An invalid address is refused before any request
  steps:
    - {open: ["ftp://localhost", {}], raises: {error: invalid}}
    - {open: ["http://localhost/path", {}], raises: {error: invalid}}
    - {open: ["http://localhost?b", {}], raises: {error: invalid}}
    - {open: ["http://", {}], raises: {error: invalid}}
    - {open: ["", {}], raises: {error: invalid}}

- name: A client without an address uses the nodes in CQUEUE_NODE
  nodes: [closed, node]
  steps:
    - {open_with_variable: [$nodes]}
    - {enqueue: [1, {queue: $queue}]}
    - {open_with_variable: ["ftp://localhost"], raises: {error: invalid}}
    - {open_with_variable: ["ftp://localhost", $nodes]}
    - {dequeue: [{queue: $queue}], gives: {payload: 1}}

- name: A client keeps the highest index of all answers
  nodes: [lossy]
  steps:
    - {index: [], gives: 0}
    - {enqueue: [1, {queue: $queue}]}
    - {index: [], gives: {like: '^[1-9]\d*$'}}
    - proxy:
        refusals:
          - {raw: "HTTP/1.1 200 OK\r\nX-Cqueue-Index: 7000000000\r\nContent-Length: 8\r\n\r\n{\"id\":1}", stays: true}
          - {raw: "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":1}", stays: true}
    - {enqueue: [2, {queue: $queue}]}
    - {enqueue: [3, {queue: $queue}]}
    - {enqueue: [4, {queue: $queue}]}
    - {index: [], gives: 7000000000}

- name: Calls after each other share one connection, also after a refusal
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue}], as: added}
    - {enqueue: [2, {queue: $queue, priority: -1}], raises: {error: Refused}}
    - {get: [$added]}
    - {seen: {requests: 3, connections: 1}}

- name: A key with quotes or backslashes is the same key as in a request without a client
  steps:
    - {send: [PUT, /jobs/enqueue, '{"queue": "$queue"}', {Idempotency-Key: '"$queue\\user-17"'}]}
    - {enqueue: [1, {queue: $queue, key: '$queue\user-17'}], raises: {error: Refused, code: key_reused}}
    - {send: [PUT, /jobs/enqueue, '{"queue": "$queue"}', {Idempotency-Key: '"{\"$queue\":17}"'}]}
    - {enqueue: [1, {queue: $queue, key: '{"$queue":17}'}], raises: {error: Refused, code: key_reused}}
    - &quoted {enqueue: [1, {queue: $queue, key: '"$queue\"'}]}
    - *quoted
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 3}}

# -- enqueues at the same time

- name: Enqueues at the same time keep their own keys and dependencies
  steps:
    - {together: [12, enqueue, [1, {queue: $queue, unique_key: a}]], beside: [[enqueue, [1, {queue: $queue, depends_on: [{position: 0}]}]]], gives: {done: 12, invalid_field: 1}}
    - {together: [6, enqueue, [1, {queue: $queue}]], beside: [[enqueue, [2, {queue: $queue, key: $queue}]]], gives: {done: 7}}
    - {enqueue: [2, {queue: $queue, key: $queue}]}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 8}}

- name: Without keys, enqueues at the same time are not repeated, and each gets the error
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {lose: 1000}
    - {together: [12, enqueue, [1, {queue: $queue}]], gives: {no_answer: 12}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 12}}
    - {proxy: {login: Basic unknown}}
    - {together: [12, enqueue, [1, {queue: $queue}]], gives: {http_401: 12}}

- name: Enqueues at the same time fill a queue as far as it has room
  settings: {timeout_s: 0.2}
  steps:
    - {send: [PATCH, /queues/$queue, '{"max_depth": 5}']}
    - {together: [12, enqueue, [1, {queue: $queue}]], beside: [[enqueue, [1, {queue: $queue-other}]]], gives: {done: 6, queue_full: 7}}

- name: An invalid job does not fail the enqueues beside it
  steps:
    - {together: [12, enqueue, [1, {queue: $queue}]], beside: [[enqueue, [1, {queue: $queue, priority: -1}]]], gives: {done: 12, invalid_field: 1}}

- name: Enqueues at the same time add one job each although answers are lost
  nodes: [lossy]
  steps:
    - {lose: 3}
    - {together: [12, enqueue, [1, {queue: $queue}]], gives: {done: 12}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 12}}

- name: Enqueues that are too large for a proxy together are sent apart
  nodes: [lossy]
  steps:
    - {proxy: {bytes_max: 100}}
    - {together: [12, enqueue, [1, {queue: $queue}]], gives: {done: 12}}

- name: Enqueues that wait for each other all end with their time limit
  nodes: [closed]
  settings: {timeout_s: 0.3}
  steps:
    - {together: [12, enqueue, [1, {queue: $queue}]], gives: {unreachable: 12}}
