# What every client does, by the names of the Python client. A step is a call with its arguments, the last of which are
# options; or one of these:
#
#     work: settings of a worker, and the actions of its handlers by job type. It runs until the queue is empty, or
#           with `until_empty: false` until `stop`. With `fails`, it ends with an error. The type "*" stands for all
#           others, and `limits` has the time limits of single types
#     go: let the handler go on that is in `wait_for_go`
#     stop: send it SIGTERM, and compare what its handlers have printed
#     insist: send it SIGTERM until it has ended with an error
#     hear: wait until its handlers have printed these lines
#     lose: so many answers from now on
#     proxy: what the server of `lossy` and `login` does from now on; tests/scenarios/lossy.py has the names
#     together: how often to make a call at the same time, with the calls `beside` it. It gives the count of each outcome
#     open, make_worker: make a client or a worker with these settings
#     fill: add so many jobs of the type `echo`, each of which has one attempt
#     kill: the leader of the nodes
#     concluded: wait until so many jobs are
#     send: an HTTP request of the test itself
#
# as: a name for the result, for `$name` in later steps. gives: what the result has, at least. raises: or the error.
# `{like: pattern}` stands for a text in which this regular expression is found, or for a list in whose JSON it is.
# eventually: repeat the call until it gives that. $queue is a queue of the scenario's own.
# With `tls`, the server of `lossy` has HTTPS. $certificates is the folder of the files, and $nodes the address.
# A scenario with `realtime` needs a machine that keeps up with the clock, and runs in `make realtime`.

# -- calls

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

- name: A dead letter has failed
  steps:
    - {send: [PATCH, /queues/$queue, '{"dead_letter_queue": "$queue-dead"}']}
    - {enqueue: [1, {queue: $queue}], as: added}
    - {dequeue: [{queue: $queue}], as: job}
    - {fail: [$job, {retryable: false}]}
    - {result: [$added], raises: {error: JobFailed}}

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
    - {result: [$dead], raises: {error: JobFailed, message: {like: 'job \d+ is DEAD: no such customer'}}}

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

# -- proxies

- name: A request that a proxy has not passed on is repeated, even without keys
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {proxy: {refusals: [{status: 408}, {status: 425, headers: {Retry-After: "Wed, 21 Oct 2026 07:28:00 GMT"}}, {status: 503, headers: {Retry-After: "0"}}]}}
    - {enqueue: [1, {queue: $queue}]}

- name: An error of a proxy leaves the outcome unknown
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {proxy: {refusals: [{status: 502}, {status: 504}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: http_502}}
    - {dequeue: [{queue: $queue}], gives: null}

- name: A refusal of a proxy is raised
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{status: 301, headers: {Location: /elsewhere}}, {status: 400}, {status: 403}, {status: 413}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_301}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_400}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_403}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_413}}

- name: The page of another server is refused, unless the address has led to a node before
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{status: 404}, {status: 200}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_404}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_200}}
    - {enqueue: [1, {queue: $queue}]}
    - {proxy: {refusals: [{status: 404}, {status: 200}]}}
    - {enqueue: [2, {queue: $queue}]}

- name: A call does not begin a pause that is longer than its time limit
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{status: 429, headers: {Retry-After: "3600"}}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Unavailable, code: http_429}}

- name: An outcome stays unknown although later tries did nothing
  nodes: [lossy]
  steps:
    - {proxy: {losing: 1, refusals: [{status: 503, headers: {Retry-After: "3600"}}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: no_answer}}

- name: A name and a password in the address are for a proxy
  nodes: [login]
  steps:
    - {proxy: {login: Basic YW5uOnNlQGNyZXQ=}}
    - {enqueue: [1, {queue: $queue}]}

- name: A client checks the certificate of the server, and shows its own certificate and its token
  nodes: [lossy]
  tls: true
  steps:
    - {proxy: {login: Bearer secret}}
    - {open: [$nodes, {ca_file: $certificates/other.pem, timeout_s: 0.1}]}
    - {enqueue: [1, {queue: $queue}], raises: {error: Unavailable, code: unreachable}}
    - {open: [$nodes, {ca_file: $certificates/ca.pem, token: secret, timeout_s: 0.1}]}
    - {enqueue: [2, {queue: $queue}], raises: {code: {like: unreachable|no_answer}}}
    - {open: [$nodes, {ca_file: $certificates/ca.pem, cert_file: $certificates/client.pem, key_file: $certificates/client.key, token: secret, consumer: one}]}
    - {enqueue_many: [[{queue: $queue, payload: 3}, {queue: $queue, payload: 4}]]}
    - {dequeue: [{queue: $queue}], gives: {payload: 3, consumer: one}}
    - {dequeue: [{queue: $queue, consumer: two}], gives: {payload: 4, consumer: two}}

- name: An answer that a proxy has cut off leaves the outcome unknown
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - proxy:
        refusals:
          - {raw: "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":1"}
          - {raw: "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n{\"id\":1"}
          - {raw: "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n"}
          - {raw: "HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{\"id\":1}"}
    - &cut {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: no_answer}}
    - *cut
    - *cut
    - {enqueue: [1, {queue: $queue}], gives: {id: 1}}

# -- nodes that fail

- name: A node that cannot be reached is skipped
  nodes: [closed, node]
  steps:
    - {enqueue: [1, {queue: $queue}]}
    - {dequeue: [{queue: $queue}], gives: {payload: 1}}

- name: A node that is silent is skipped
  nodes: [lossy, node]
  settings: {answer_s: 1}
  steps:
    - {proxy: {refusals: [{silent: true}]}}
    - {enqueue: [1, {queue: $queue}]}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 1}}

- name: Without keys a report is repeated only if a second one does no harm
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {fill: 2}
    - {dequeue: [{queue: $queue}], as: first}
    - {dequeue: [{queue: $queue}], as: second}
    - {lose: 5}
    - {progress: [$first, {log: [once]}], raises: {error: OutcomeUnknown}}
    - {extend: [$first.id, {lease_seconds: 600}], raises: {error: OutcomeUnknown}}
    - {fail: [$second], raises: {error: OutcomeUnknown}}
    - {redrive: [$second], raises: {error: OutcomeUnknown}}
    - {conclude: [$first], gives: {status: CONCLUDED}}
    - {log: [$first], gives: {lines: [{text: once}]}}

- name: Without any node nothing was done
  nodes: [closed]
  settings: {timeout_s: 0.5}
  steps:
    - {enqueue: [1, {queue: $queue}], raises: {error: Unavailable, code: unreachable}}

- name: An enqueue whose answer is lost adds one job
  nodes: [lossy]
  steps:
    - {lose: 2}
    - {enqueue: [1, {queue: $queue}]}
    - {dequeue_many: [10, {queue: $queue}], gives: [{payload: 1}]}

- name: Without keys the outcome is unknown
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {lose: 1}
    - {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: no_answer}}

- name: A dequeue whose answer is lost costs no attempt
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, max_attempts: 1}]}
    - {lose: 1}
    - {dequeue: [{queue: $queue}], as: job, gives: {attempt: 1}}
    - {enqueue: [2, {queue: $queue, max_attempts: 1}]}
    - {lose: 1}
    - {conclude_and_next: [$job, {next: {queue: $queue}}], as: job, gives: {payload: 2, attempt: 1}}
    - {fill: 3}
    - {lose: 1}
    - {fail_and_next: [$job, {next: {queue: $queue}}], as: job, gives: {status: IN_PROGRESS, attempt: 1}}
    - {lose: 1}
    - {conclude_and_next: [$job, {key: $queue, next: {queue: $queue}}], as: job, gives: {attempt: 1}}
    - {conclude: [$job], gives: {status: CONCLUDED}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 1, in_progress: 0}}

- name: A report whose answer is lost takes effect once
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, backoff: {seconds: 0}}], as: added}
    - {dequeue: [{queue: $queue}], as: job}
    - {lose: 1}
    - {progress: [$job, {log: [once]}]}
    - {lose: 1}
    - {fail: [$job, {error: busy}], gives: {errors: [{error: busy}]}}
    - {dequeue: [{queue: $queue}], as: job}
    - {lose: 1}
    - {conclude: [$job, {result: 1}], gives: {status: CONCLUDED}}
    - {log: [$added], gives: {lines: [{text: once}]}}

- name: A deletion whose answer is lost has succeeded
  nodes: [lossy]
  steps:
    - {send: [PUT, /schedules/$queue, '{"cron": "0 6 1 1 *", "job": {"queue": "$queue"}}']}
    - {send: [PATCH, /queues/$queue, '{"max_depth": 5}']}
    - {lose: 1}
    - {run_schedule: [$queue]}
    - {dequeue_many: [5, {queue: $queue}], as: jobs, gives: [{attempt: 1}]}
    - {release_many: [$jobs]}
    - {dequeue: [{queue: $queue}], as: job}
    - {lose: 1}
    - {purge: [$job, {force: true}]}
    - {lose: 1}
    - {delete_schedule: [$queue]}
    - {lose: 1}
    - {delete_queue: [$queue]}

# -- workers

- name: A worker runs the handler of each type
  steps:
    - {enqueue: [{n: 1}, {queue: $queue, type: echo}], as: first}
    - {enqueue: [2, {queue: $queue, type: answer}], as: second}
    - {enqueue: [3, {queue: $queue, type: other}], as: third}
    - {enqueue: [4, {queue: $queue, type: nothing}], as: fourth}
    - {work: {queues: $queue}, types: {echo: [{echo: true}], answer: [{return: [42]}], nothing: []}}
    - {get: [$first], gives: {status: CONCLUDED, result: {n: 1}}}
    - {get: [$second], gives: {status: CONCLUDED, result: [42]}}
    - {get: [$third], gives: {status: QUEUED}}
    - {get: [$fourth], gives: {status: CONCLUDED}}

- name: Handlers fail, retry and give up
  steps:
    - {enqueue: [1, {queue: $queue, type: retry, max_attempts: 2}], as: retried}
    - {enqueue: [1, {queue: $queue, type: dead}], as: dead}
    - {enqueue: [1, {queue: $queue, type: throw, backoff: {seconds: 0}}], as: thrown}
    - {work: {queues: $queue}, types: {retry: [{retry: busy}], dead: [{dead: no address}], throw: [{throw: odd}]}}
    - {get: [$retried], gives: {status: DEAD, errors: [{error: busy}, {error: busy}]}}
    - {get: [$dead], gives: {status: DEAD, attempt: 1, errors: [{error: no address}]}}
    - {get: [$thrown], gives: {attempt: 2, status: CONCLUDED}}

- name: A mistake of one handler fails only its own job
  steps:
    - {enqueue: [1, {queue: $queue, type: circle}], as: circle}
    - {enqueue: [1, {queue: $queue, type: progress, max_attempts: 1}], as: progress}
    - {enqueue: [1, {queue: $queue, type: twice}], as: twice}
    - {enqueue: [1, {queue: $queue, type: later}], as: later}
    - {enqueue: [1, {queue: $queue, type: echo}], as: echo}
    - work: {queues: $queue}
      types: {circle: [{circle: true}], progress: [{progress: [101]}], twice: [{step: [a, 1]}, {step: [a, 2]}], later: [{later: 3600}], echo: [{echo: true}]}
    - {get: [$circle], gives: {status: DEAD, attempt: 1}}
    - {get: [$progress], gives: {status: DEAD}}
    - {get: [$twice], gives: {status: DEAD, attempt: 1}}
    - {get: [$later], gives: {status: SCHEDULED, errors: [{error: later}]}}
    - {get: [$echo], gives: {status: CONCLUDED}}

- name: Every value of JSON is a result, and a result that a node refuses fails only its own job
  steps:
    - enqueue_many:
        - - {queue: $queue, payload: 0}
          - {queue: $queue, payload: ""}
          - {queue: $queue, type: nested}
          - {queue: $queue, payload: []}
          - {queue: $queue, type: text, payload: 1048576}
          - {queue: $queue, type: half}
          - {queue: $queue, type: other, payload: "\0ü"}
    - {enqueue_many: [[&large {queue: $queue-large, type: text, payload: 250000}, *large, *large, *large, *large]]}
    - work: {queues: [$queue, $queue-large], concurrency: 12}
      types: {"*": [{echo: true}], nested: [{nested: 200}], text: [{text: true}], half: [{return: "\ud800"}]}
    - iter_jobs: [{queue: $queue}]
      gives:
        - {status: CONCLUDED, result: 0}
        - {status: CONCLUDED, result: ""}
        - &refused {status: DEAD, errors: [{error: {like: "^the result was refused: "}}]}
        - {status: CONCLUDED, result: []}
        - *refused
        - *refused
        - {status: CONCLUDED, result: "\0ü"}
    - {send: [GET, "/jobs/count?status=CONCLUDED&queue=$queue-large", ''], gives: {matched: 5}}

- name: What a handler reports is cut to what a node accepts, or refused within the handler
  steps:
    - {send: [PATCH, /queues/$queue, '{"backoff": {"seconds": 3600}}']}
    - {enqueue: [1, {queue: $queue, type: lines}], as: lines}
    - {enqueue: [1, {queue: $queue, type: error}], as: error}
    - {enqueue_many: [[{queue: $queue, type: note}, {queue: $queue, type: time}, {queue: $queue, type: silent, max_attempts: 2}, {queue: $queue, type: excused}]]}
    - work: {queues: $queue, middleware: [lenient]}
      types:
        lines: [{log_long: [250, 1001]}, {log: last}]
        error: [{log: ""}, {log: "half \ud800"}, {progress: [50, "half \ud800"]}, {throw_long: 70000}]
        note: [{note_long: 1025}]
        time: [{later: -1}]
        silent: [{retry: ""}]
        excused: [{throw: odd}]
    - {log: [$error], gives: {lines: [{text: ""}, {text: {like: "^half .$"}}]}}
    - {log: [$lines], gives: {lines: {like: '^\[(\{[^}]*"text": "x{1000}"[^}]*\}, ){199}\{[^}]*"text": "last"[^}]*\}\]$'}}}
    - iter_jobs: [{queue: $queue}]
      gives:
        - {status: CONCLUDED}
        - {status: SCHEDULED, progress: {percent: 50, note: {like: "^half .$"}}, errors: [{error: {like: '^(?=.{65536}$).*x. the end'}}]}
        - {status: SCHEDULED, errors: [{error: {like: "note: expected"}}]}
        - {status: SCHEDULED, errors: [{error: {like: "in_?[sS]econds: expected"}}]}
        - {status: DEAD, errors: [{event: retry_now, error: null}, {event: give_up, error: null}]}
        - {status: CONCLUDED, attempt: 1, result: null}

- name: A worker whose queue has an invalid name ends with an error
  steps:
    - {work: {queues: /}, types: {echo: []}, fails: true}

- name: A handler that hangs gives up its place and its order key at the time limit of its type
  steps:
    - {enqueue: [1, {queue: $queue, type: hangs, order_key: k, max_attempts: 1}], as: first}
    - {enqueue: [2, {queue: $queue, type: next, order_key: k}], as: second}
    - work: {queues: $queue, concurrency: 1, prefetch: 0, timeout_s: 3600, limits: {hangs: 0.05}, cleanup_s: 0, until_empty: false}
      types: {hangs: [{pause: 3600}], next: [{pause: 0.1}, {echo: true}]}
    - {result: [$second], gives: 2}
    - {get: [$first], gives: {status: DEAD, errors: [{error: timed out after 0.05 s}]}}

- name: What a handler does after a cancel is kept, and what it does after the end of its lease is not
  steps:
    - work: {queues: $queue, concurrency: 1, prefetch: 0, lease_seconds: 3600, until_empty: false}
      types:
        deaf: [{say: began}, {catch: [{report_for_ever: true}]}, {log: cleaned up}, {return: late}]
        steps: [{step_of: [work, [{say: began}, {catch: [{report_for_ever: true}]}]]}, {step: [more, 1]}]
        slow: [{step_of: [work, [{say: began}, {wait_for_go: true}, {return: mine}]]}]
        late: [{say: began}, {wait_for_go: true}, {return: late}]
    - {enqueue: [1, {queue: $queue, type: deaf}], as: deaf}
    - {hear: [began]}
    - {cancel: [$deaf]}
    - {wait: [$deaf], gives: {status: CANCELLED, result: late, errors: []}}
    - {log: [$deaf], gives: {lines: [{text: cleaned up}]}}
    - {enqueue: [1, {queue: $queue, type: steps}], as: steps}
    - {hear: [began]}
    - {cancel: [$steps]}
    - {wait: [$steps], gives: {status: CANCELLED, steps: [{name: work, value: caught}]}}
    - {enqueue: [1, {queue: $queue, type: late, max_attempts: 1}], as: late}
    - {hear: [began]}
    - {end_lease: [$late.id]}
    - {go: true}
    - {enqueue: [1, {queue: $queue, type: slow, max_attempts: 1}], as: lost}
    - {hear: [began]}
    - {end_lease: [$lost.id]}
    - {go: true}
    - {enqueue: [1, {queue: $queue, type: slow, max_attempts: 1}], as: answered}
    - {hear: [began]}
    - {get: [$late], gives: {status: DEAD, result: null}}
    - {get: [$lost], gives: {status: DEAD, result: null, steps: []}}
    - {answer: [$answered, work, theirs]}
    - {go: true}
    - {wait: [$answered], gives: {status: CONCLUDED, result: theirs, errors: []}}

- name: A worker that is stopped stores the running steps, and returns a job whose handler catches the stop
  steps:
    - {enqueue_many: [[{queue: $queue, type: steps}, {queue: $queue, type: catches}, {queue: $queue, type: steps}]]}
    - work: {queues: $queue, concurrency: 2, prefetch: 0, grace_s: 0, cleanup_s: 600, until_empty: false}
      types:
        steps: [{step_of: [work, [{say: began}, {catch: [{report_for_ever: true}]}]]}, {step: [more, 1]}]
        catches: [{say: began}, {catch: [{report_for_ever: true}]}, {catch: [{step: [more, 1]}]}, {dead: some have failed}]
    - {hear: [began, began]}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 1, in_progress: 2}}
    - {stop: []}
    - iter_jobs: [{queue: $queue}]
      gives: [{status: QUEUED, attempt: 0, steps: [{name: work}]}, &unharmed {status: QUEUED, attempt: 0, steps: []}, *unharmed]

- name: A mistake with steps is not retried, even if the handler catches it
  steps:
    - {enqueue_many: [[{queue: $queue, type: twice}, {queue: $queue, type: within}, {queue: $queue, type: circle}, {queue: $queue, type: large, payload: 1048576}, {queue: $queue, type: many}]]}
    - work: {queues: $queue}
      types:
        twice: [{step: [row, 1]}, {catch: [{step: [row, 2]}]}]
        within: [{catch: [{step_of: [outer, [{step: [inner, 1]}]]}]}]
        circle: [{catch: [{step_of: [page, [{circle: true}]]}]}]
        large: [{catch: [{step_of: [page, [{text: true}]]}]}]
        many: [{catch: [{many_steps: 1001}]}]
    - iter_jobs: [{queue: $queue}]
      gives:
        - {status: DEAD, errors: [{error: {like: two steps with the name row}}]}
        - {status: DEAD, errors: [{error: {like: the step inner is within another step}}]}
        - {status: DEAD, errors: [{error: {like: the result of the step page cannot be stored}}]}
        - {status: DEAD, errors: [{error: {like: the step page was refused}}]}
        - {status: DEAD, errors: [{error: {like: the step row 1000 is one too many}}]}

- name: Answers, times and retries decide where a job with steps goes on
  steps:
    - {send: [PATCH, /queues/$queue, '{"dead_letter_queue": "$queue-dead", "backoff": {"seconds": 0}}']}
    - {enqueue: [1, {queue: $queue, type: answered}], as: answered}
    - {answer: [$answered, charge, 3]}
    - {answer: [$answered, withdrawn, 1]}
    - {answer: [$answered, paid, 2]}
    - {answer: [$answered, unused, 1]}
    - {enqueue: [1, {queue: $queue, type: until}], as: until}
    - {enqueue: [1, {queue: $queue, type: backoff}], as: backoff}
    - {enqueue: [1, {queue: $queue, type: patient}], as: patient}
    - {enqueue: [1, {queue: $queue, type: last, max_attempts: 1}], as: last}
    - work: {queues: $queue}
      types:
        answered: [{each: [{step: [charge, 4]}, {wait_for_any: [[paid, withdrawn]]}, {wait_for: [paid]}, {wait_for_any: [[paid, withdrawn], 0]}]}]
        until: [{sleep_until: [past, "2020-01-01T00:00:00Z"]}, {return: on time}]
        backoff: [{step_of: [call, [{throw: odd}], 2, 3600]}]
        patient: [{each: [{catch: [{step_of: [down, [{say: down}, {throw: odd}], 3, 0]}]}, {catch: [{step_of: [fatal, [{say: fatal}, {dead: never}], 3, 0]}]}]}]
        last: [{log_if_last: true}, {step: [charge, 3]}, {dead: undo it}]
    - {get: [$answered], gives: {result: [3, [withdrawn, 1], 2, null]}}
    - {log: [$answered], gives: {lines: [{text: "the handler did not ask for these stored steps: unused"}]}}
    - {get: [$until], gives: {result: on time}}
    - {get: [$backoff], gives: {status: SCHEDULED, waiting_for: call, attempt: 0}}
    - {get: [$patient], gives: {result: [caught, caught], attempt: 1}}
    - {hear: [down, down, down, fatal]}
    - {enqueue: [1, {queue: $queue-dead, type: again, max_attempts: 2, backoff: {seconds: 0}}], as: again}
    - work: {queues: $queue-dead}
      types:
        last: [{step: [refund, 3]}]
        again: [{log_if_last: true}, {throw: odd}, {step: [one, 1]}, {log_if_last: true}]
    - {get: [$last], gives: {status: CONCLUDED, steps: [{name: charge}, {name: refund}]}}
    - {log: [$last], gives: {lines: [{text: last}, {text: charge}, {text: refund}]}}
    - {log: [$again], gives: {lines: [{text: not last}, {text: last}, {text: one}, {text: not last}]}}

- name: A worker takes jobs by the order of its queues and by tags
  steps:
    - {enqueue: [1, {queue: $queue-low, type: low, tags: {shop: north}}]}
    - {enqueue: [1, {queue: $queue, type: high, tags: {shop: south}}], as: other}
    - {enqueue: [1, {queue: $queue, type: high, tags: {shop: north}}]}
    - {work: {queues: [$queue, $queue-low], tags: {shop: north}, concurrency: 1, prefetch: 0}, types: {low: [{say: low}], high: [{say: high}]}}
    - {hear: [high, low]}
    - {get: [$other], gives: {status: QUEUED}}

- name: A worker with the address of another server ends with an error
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{status: 404}, {status: 404}, {status: 404}]}}
    - {work: {queues: $queue}, types: {echo: []}, fails: true}

- name: Middleware runs around a handler that returns, fails or waits
  steps:
    - {enqueue: [1, {queue: $queue, type: echo}], as: echo}
    - {enqueue: [1, {queue: $queue, type: throw}], as: thrown}
    - {enqueue: [1, {queue: $queue, type: sleep}], as: asleep}
    - work: {queues: $queue, concurrency: 1, prefetch: 0, middleware: [outer, inner]}
      types: {echo: [{say: handler}, {echo: true}], throw: [{throw: odd}], sleep: [{sleep: [night, 3600]}]}
    - {hear: ["outer:before", "inner:before", handler, "inner:after", "outer:after"]}
    - {hear: ["outer:before", "inner:before", "inner:after", "outer:after"]}
    - {hear: ["outer:before", "inner:before", "inner:after", "outer:after"]}
    - {get: [$echo], gives: {result: 1}}
    - {get: [$thrown], gives: {status: DEAD, errors: [{error: inner has caught odd}]}}
    - {get: [$asleep], gives: {waiting_for: night}}

- name: What a handler sets in its context ends with its job
  steps:
    - {enqueue: [1, {queue: $queue, type: sleep}]}
    - {enqueue: [1, {queue: $queue, type: tenant}], as: first}
    - {enqueue: [1, {queue: $queue, type: tenant}], as: second}
    - {work: {queues: $queue, concurrency: 1, prefetch: 5}, types: {sleep: [{tenant: acme}, {sleep: [night, 3600]}], tenant: [{tenant: other}]}}
    - {result: [$first], gives: {before: none}}
    - {result: [$second], gives: {before: none}}

- name: A job gathers its children, and adds the next job with its result
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - work: {queues: $queue}
      types:
        parent: [{enqueue_next: [{queue: $queue-next, payload: next}]}, {gather: [parts, [{queue: $queue, type: echo, payload: 1}, {queue: $queue, type: echo, payload: 2}]]}]
        echo: [{echo: true}]
    - {get: [$added], gives: {result: [1, 2]}}
    - {dequeue_many: [5, {queue: $queue-next}], gives: [{payload: next}]}

- name: A result that is too large for a proxy fails only its own job
  nodes: [lossy]
  steps:
    - {enqueue: [20000, {queue: $queue, type: text}], as: large}
    - {enqueue: [3, {queue: $queue, type: text}], as: small}
    - {proxy: {bytes_max: 10000}}
    - {work: {queues: $queue}, types: {text: [{text: true}]}}
    - {get: [$large], gives: {status: DEAD, attempt: 1}}
    - {get: [$small], gives: {result: xxx}}

- name: A worker outlasts the refusals of a proxy
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: echo, max_attempts: 1}], as: added}
    - {proxy: {refusals: [{status: 403}, {status: 502}]}}
    - {work: {queues: $queue}, types: {echo: [{echo: true}]}}
    - {get: [$added], gives: {status: CONCLUDED}}

- name: A report of progress ends a handler whose job was cancelled
  steps:
    - {enqueue: [1, {queue: $queue, type: busy}], as: added}
    - {work: {queues: $queue, until_empty: false}, types: {busy: [{report_for_ever: true}]}}
    - {get: [$added], eventually: true, gives: {progress: {percent: 1}}}
    - {cancel: [$added]}
    - {get: [$added], eventually: true, gives: {status: CANCELLED}}
    - {stop: []}

- name: A second signal ends a worker at once
  steps:
    - {enqueue: [1, {queue: $queue, type: slow}]}
    - {work: {queues: $queue, grace_s: 3600, until_empty: false}, types: {slow: [{say: began}, {pause: 3600}]}}
    - {hear: [began]}
    - {insist: true}

- name: Progress and log lines arrive before the result
  steps:
    - {enqueue: [1, {queue: $queue, type: report}], as: added}
    - {work: {queues: $queue}, types: {report: [{log: "one\ntwo"}, {progress: [50, half]}, {log: three}]}}
    - {log: [$added], gives: {lines: [{text: one}, {text: two}, {text: three}]}}
    - {get: [$added], gives: {progress: {percent: 50, note: half}}}

- name: A handler reads the results of the jobs that it depends on
  steps:
    - {enqueue: [1, {queue: $queue, type: first}], as: first}
    - {send: [PUT, /jobs/enqueue, '{"queue": "$queue", "type": "second", "depends_on": [$first.id]}'], as: second}
    - {work: {queues: $queue}, types: {first: [{return: 10}], second: [{parents: true}]}}
    - {get: [$second.id], gives: {result: [10]}}

- name: A job does not run without the result of a parent that was purged
  steps:
    - {enqueue: [1, {queue: $queue, type: first}], as: first}
    - {send: [PUT, /jobs/enqueue, '{"queue": "$queue", "type": "second", "depends_on": [$first.id]}'], as: second}
    - {work: {queues: $queue}, types: {first: [{return: 10}]}}
    - {purge: [$first]}
    - {work: {queues: $queue}, types: {second: [{parents: true}]}}
    - {get: [$second.id], gives: {status: DEAD, attempt: 1}}

- name: A retry goes on after the last step
  steps:
    - {enqueue: [1, {queue: $queue, type: order, backoff: {seconds: 0}}], as: added}
    - {work: {queues: $queue}, types: {order: [{step: [charge, {id: 3}]}, {throw: odd}, {step: [ship, [1, 2]]}]}}
    - {get: [$added], gives: {status: CONCLUDED, attempt: 2, result: [1, 2], steps: [{name: charge, value: {id: 3}, attempt: 1}, {name: ship, attempt: 2}]}}
    - {log: [$added], gives: {lines: [{text: charge}, {text: ship}]}}

- name: A job sleeps without a worker
  steps:
    - {enqueue: [1, {queue: $queue, type: order, max_attempts: 1}], as: added}
    - {work: {queues: $queue}, types: {order: [{log: evening}, {sleep: [night, 3600]}, {return: morning}]}}
    - {get: [$added], gives: {status: SCHEDULED, waiting_for: night, attempt: 0}}
    - {answer: [$added, night, null], gives: {status: QUEUED}}
    - {work: {queues: $queue}, types: {order: [{log: evening}, {sleep: [night, 3600]}, {return: morning}]}}
    - {get: [$added], gives: {status: CONCLUDED, attempt: 1, result: morning}}
    - {log: [$added], gives: {lines: [{text: evening}, {text: evening}]}}

- name: A job waits for an answer, which may come first
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: late}
    - {enqueue: [2, {queue: $queue, type: order}], as: early}
    - {answer: [$early, approval, Ada]}
    - {answer: [$early, approval, Bob], raises: {error: Refused, code: step_exists}}
    - {work: {queues: $queue, until_empty: false}, types: {order: [{wait_for: [approval]}]}}
    - {result: [$early], gives: Ada}
    - {get: [$late], eventually: true, gives: {waiting_for: approval}}
    - {answer: [$late, approval, true]}
    - {result: [$late], gives: true}
    - {answer: [$late, more, true], raises: {error: Refused, code: already_finished}}
    - {stop: []}

- name: A wait ends after its time
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {work: {queues: $queue, until_empty: false}, types: {order: [{wait_for: [approval, 0.2]}, {step: [reject, rejected]}]}}
    - {result: [$added], gives: rejected}
    - {get: [$added], gives: {steps: [{name: approval, value: null}, {name: reject}]}}
    - {stop: []}

- name: A step that is removed from the program stays, and the log names it
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {work: {queues: $queue}, types: {order: [{step: [count, 1]}, {step: [charge, 2]}, {dead: later}]}}
    - {redrive: [$added], gives: {status: QUEUED}}
    - {work: {queues: $queue}, types: {order: [{step: [check, 3]}, {step: [charge, 4]}]}}
    - {get: [$added], gives: {status: CONCLUDED, result: 2, steps: [{name: count}, {name: charge}, {name: check}]}}
    - {log: [$added], gives: {lines: [{text: count}, {text: charge}, {text: check}, {text: "the handler did not ask for these stored steps: count"}]}}

- name: A program that no longer fits the steps of a consumer that stores no errors fails at once
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {dequeue: [{queue: $queue}]}
    - {send: [POST, /jobs/progress, '{"jobs": [{"id": $added.id, "steps": [{"name": "reserve", "value": 1}, {"name": "charge", "value": 2}]}]}']}
    - {fail: [$added, {error: later, retryable: false}]}
    - {redrive: [$added], gives: {status: QUEUED}}
    - {work: {queues: $queue}, types: {order: [{step: [reserve, 1]}, {step: [pay, 2]}]}}
    - {get: [$added], gives: {status: DEAD, errors: [{error: later}, {error: "the program no longer fits the steps of this job: pay would be a new one, but the handler has not asked for charge, which an earlier attempt has stored"}]}}
    - {redrive: [$added, {from_step: charge}], gives: {steps: [{name: reserve}]}}
    - {work: {queues: $queue}, types: {order: [{step: [reserve, 1]}, {step: [pay, 2]}]}}
    - {get: [$added], gives: {status: CONCLUDED, result: 2}}

- name: Leases are extended while a handler runs
  realtime: true
  steps:
    - {enqueue: [1, {queue: $queue, type: slow, max_attempts: 1}], as: added}
    - {work: {queues: $queue, lease_seconds: 2}, types: {slow: [{pause: 5}, {return: done}]}}
    - {get: [$added], gives: {status: CONCLUDED, attempt: 1, result: done}}

- name: Handlers that block cost others no lease
  realtime: true
  steps:
    - {enqueue: [1, {queue: $queue, type: block, max_attempts: 1}], as: first}
    - {enqueue: [2, {queue: $queue, type: block, max_attempts: 1}], as: second}
    - {enqueue: [3, {queue: $queue, type: block, max_attempts: 1}], as: third}
    - {work: {queues: $queue, lease_seconds: 4, concurrency: 3}, types: {block: [{block: 1.5}]}}
    - {get: [$first], gives: {status: CONCLUDED}}
    - {get: [$second], gives: {status: CONCLUDED}}
    - {get: [$third], gives: {status: CONCLUDED}}

- name: A handler learns that its job was cancelled
  realtime: true
  steps:
    - {enqueue: [1, {queue: $queue, type: wait}], as: added}
    - {work: {queues: $queue, lease_seconds: 3, until_empty: false}, types: {wait: [{wait_for_stop: true}]}}
    - {get: [$added], eventually: true, gives: {status: IN_PROGRESS}}
    - {cancel: [$added]}
    - {get: [$added], eventually: true, gives: {status: CANCELLED}}
    - {stop: [cancelled]}

- name: A handler learns that it has lost the lease
  realtime: true
  steps:
    - {enqueue: [1, {queue: $queue, type: wait}], as: added}
    - {work: {queues: $queue, lease_seconds: 3, until_empty: false, concurrency: 1, prefetch: 0}, types: {wait: [{wait_for_stop: true}]}}
    - {get: [$added], eventually: true, gives: {status: IN_PROGRESS}}
    - {purge: [$added, {force: true}]}
    - {enqueue: [1, {queue: $queue, type: wait}], as: next}
    - {get: [$next], eventually: true, gives: {status: IN_PROGRESS}}
    - {cancel: [$next]}
    - {get: [$next], eventually: true, gives: {status: CANCELLED}}
    - {stop: [lease_lost, cancelled]}

- name: A handler that takes too long fails
  steps:
    - {enqueue: [1, {queue: $queue, type: wait, max_attempts: 1}], as: added}
    - {work: {queues: $queue, timeout_s: 0.5}, types: {wait: [{wait_for_stop: true}]}}
    - {get: [$added], gives: {status: DEAD, errors: [{error: timed out after 0.5 s}]}}

- name: A worker that is stopped returns its jobs at no cost of an attempt
  steps:
    - {enqueue: [1, {queue: $queue, type: wait}], as: first}
    - {enqueue: [2, {queue: $queue, type: wait}], as: second}
    - {work: {queues: $queue, concurrency: 1, prefetch: 5, grace_s: 0.5, until_empty: false}, types: {wait: [{progress: [1]}, {wait_for_stop: true}]}}
    - {get: [$first], eventually: true, gives: {progress: {percent: 1}}}
    - {get: [$second], eventually: true, gives: {status: IN_PROGRESS}}
    - {stop: [stopping]}
    - {get: [$first], gives: {status: QUEUED, attempt: 0}}
    - {get: [$second], gives: {status: QUEUED, attempt: 0}}

- name: A worker that is stopped refunds the rate of the jobs that it has not begun
  steps:
    - {send: [PATCH, /queues/$queue, '{"rate_per_second": 0.001, "rate_burst": 2}']}
    - {enqueue: [1, {queue: $queue, type: wait}], as: first}
    - {enqueue: [2, {queue: $queue, type: wait}], as: second}
    - {work: {queues: $queue, concurrency: 1, prefetch: 5, grace_s: 0, until_empty: false}, types: {wait: [{progress: [1]}, {wait_for_stop: true}]}}
    - {get: [$first], eventually: true, gives: {progress: {percent: 1}}}
    - {get: [$second], eventually: true, gives: {status: IN_PROGRESS}}
    - {stop: [stopping]}
    - {dequeue_many: [5, {queue: $queue}], gives: [{payload: 1}]}

- name: A job that waits in a worker beyond the expiry of its queue does not begin
  steps:
    - {send: [PATCH, /queues/$queue, '{"expires_in_seconds": 1, "paused": true}']}
    - {enqueue: [1, {queue: $queue, type: slow, expires_in_seconds: 3600}]}
    - {enqueue: [2, {queue: $queue, type: slow}], as: second}
    - {work: {queues: $queue, concurrency: 1, prefetch: 5, until_empty: false}, types: {slow: [{pause: 1.2}]}}
    - {send: [POST, /queues/$queue/resume, '']}
    - {get: [$second], eventually: true, gives: {status: EXPIRED, attempt: 0}}

- name: A worker that ends with the last job waits for a rate limit, and for nothing else
  steps:
    - {enqueue: [0, {queue: $queue, type: echo}]}
    - {dequeue: [{queue: $queue, lease_seconds: 3600}]}
    - {enqueue: [0, {queue: $queue, type: echo, delay_seconds: 3600}]}
    - {enqueue: [0, {queue: $queue, type: other}]}
    - {send: [PATCH, /queues/$queue, '{"rate_per_second": 5, "rate_burst": 1}']}
    - {fill: 4}
    - {work: {queues: $queue}, types: {echo: [{echo: true}]}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 1, scheduled: 1, in_progress: 1}}

- name: A worker that ends with the last job does not wait for a paused queue
  steps:
    - {fill: 2}
    - {send: [POST, /queues/$queue/pause, '']}
    - {work: {queues: $queue}, types: {echo: [{echo: true}]}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 0, paused: 2}}

- name: The next job of an order key waits for a handler that has passed its time limit
  steps:
    - {enqueue: [1, {queue: $queue, type: late, order_key: k, max_attempts: 1}], as: first}
    - {enqueue: [2, {queue: $queue, type: next, order_key: k, max_attempts: 1}], as: second}
    - work: {queues: $queue, concurrency: 2, timeout_s: 0.1, cleanup_s: 600, until_empty: false}
      types: {late: [{pause: 1}, {say: ended}], next: [{say: began}]}
    - {get: [$second], eventually: true, gives: {attempt: 1}}
    - {get: [$first], gives: {status: DEAD, errors: [{error: timed out after 0.1 s}]}}
    - {hear: [ended, began]}

- name: A worker that is stopped lets handlers finish
  realtime: true
  steps:
    - {enqueue: [1, {queue: $queue, type: slow}], as: added}
    - {work: {queues: $queue, until_empty: false}, types: {slow: [{progress: [1]}, {pause: 2}, {return: done}]}}
    - {get: [$added], eventually: true, gives: {status: IN_PROGRESS, progress: {percent: 1}}}
    - {stop: []}
    - {get: [$added], gives: {status: CONCLUDED, result: done}}

- name: A worker ends in time if no node answers any more
  realtime: true
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: slow}], as: added}
    - {work: {queues: $queue, grace_s: 2, until_empty: false}, types: {slow: [{pause: 1}]}}
    - {get: [$added], eventually: true, gives: {status: IN_PROGRESS}}
    - {lose: 1000000}
    - {stop: []}

- name: A worker survives lost answers
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: echo, max_attempts: 1}], as: first}
    - {enqueue: [2, {queue: $queue, type: echo, max_attempts: 1}], as: second}
    - {lose: 2}
    - {work: {queues: $queue, concurrency: 1, prefetch: 0}, types: {echo: [{echo: true}]}}
    - {get: [$first], gives: {status: CONCLUDED, result: 1}}
    - {get: [$second], gives: {status: CONCLUDED, result: 2}}

- name: Nothing is lost when the leader is killed
  nodes: [cluster]
  steps:
    - {fill: 500}
    - {work: {queues: $queue, concurrency: 2, prefetch: 10, until_empty: false}, types: {echo: [{pause: 0.01}, {echo: true}]}}
    - {concluded: 50}
    - {kill: leader}
    - {enqueue: [7, {queue: $queue, type: echo}], as: added}
    - {result: [$added], gives: 7}
    - {concluded: 501}
    - {stop: []}
