# How a worker takes jobs, runs their handlers and stops.
# test_scenarios.py describes the format.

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

- name: Handlers are checked when they are registered
  steps:
    - {run_without_handlers: [$nodes], raises: {error: invalid}}
    - {register: [[[a], [b, c], []]]}
    - {register: [[[a], [b, a]]], raises: {error: invalid, argument: a}}
    - {register: [[[], []]], raises: {error: invalid}}
    - {register: [[[a]], {timeout_s: -1}], raises: {error: invalid, argument: timeout_s}}
    - {register: [[10000]]}
    - {register: [[10001]], raises: {error: invalid}}
    - {register: [[[], 10001]]}

- name: A stop before the first run ends that run, and not the next one
  steps:
    - {enqueue: [1, {queue: $queue, type: echo}], as: added}
    - {work: {queues: $queue, stopped_early: true, until_empty: false}, types: {echo: [{echo: true}]}}
    - {hear: [returned]}
    - {get: [$added], gives: {status: QUEUED, attempt: 0}}
    - {go: true}
    - {result: [$added], gives: 1}
    - {stop: []}

- name: Handlers fail, retry and give up
  steps:
    - {enqueue: [1, {queue: $queue, type: retry, max_attempts: 2}], as: retried}
    - {enqueue: [1, {queue: $queue, type: dead}], as: dead}
    - {enqueue: [1, {queue: $queue, type: throw, backoff: {seconds: 0}}], as: thrown}
    - {enqueue: [1, {queue: $queue, type: later}], as: later}
    - {enqueue: [1, {queue: $queue, type: soon, backoff: {kind: fixed, seconds: 7200, jitter: 0}}], as: soon}
    - {enqueue: [1, {queue: $queue, type: abort, max_attempts: 1}], as: aborted}
    - work: {queues: $queue}
      types: {retry: [{retry: busy}], dead: [{dead: no address}], throw: [{throw: odd}], later: [{later: 18000}], soon: [{later: null}], abort: [{abort: mine}]}
    - {get: [$later], gives: {status: SCHEDULED, run_at: {hours_ahead: 5}}}
    - {get: [$soon], gives: {status: SCHEDULED, run_at: {hours_ahead: 2}}}
    - {get: [$aborted], gives: {status: DEAD, errors: [{error: {like: mine}}]}}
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
    - {get: [$progress], gives: {status: CONCLUDED, progress: {percent: 100}}}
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
        - &refused {status: DEAD, errors: [{error: {like: result}}]}
        - {status: CONCLUDED, result: []}
        - *refused
        - {status: CONCLUDED, result: "\ufffd"}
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
        - {status: CONCLUDED, progress: {note: {like: "^.{1024}$"}}}
        - {status: SCHEDULED, errors: [{error: {like: "in_?[sS]econds: expected"}}]}
        - {status: DEAD, errors: [{event: retry_now, error: null}, {event: give_up, error: null}]}
        - {status: CONCLUDED, attempt: 1, result: null}

- name: A worker whose queue has an invalid name ends with an error
  steps:
    - {work: {queues: /}, types: {echo: []}, fails: true}

- name: A handler that hangs gives up its place and its order key at the time limit of its type
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: hangs, order_key: k, max_attempts: 1}], as: first}
    - {enqueue: [2, {queue: $queue, type: next, order_key: k}], as: second}
    - work: {queues: $queue, concurrency: 1, prefetch: 0, timeout_s: 3600, limits: {hangs: 0.05}, cleanup_s: 0, until_empty: false}
      types: {hangs: [{pause: 3600}], next: [{pause: 0.1}, {echo: true}]}
    - {result: [$second], gives: 2}
    - {get: [$first], gives: {status: DEAD, errors: [{error: {like: 0\.05 s}}]}}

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
    # Python first logs where the handler was at the cancel.
    - {log: [$deaf], gives: {lines: {like: '"text": "cleaned up"[^}]*\}\]$'}}}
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

- name: A worker that is stopped returns a job whose handler or step catches the stop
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
      gives: [&unharmed {status: QUEUED, attempt: 0, steps: []}, *unharmed, *unharmed]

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
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: first}], as: first}
    - {send: [PUT, /jobs/enqueue, '{"queue": "$queue", "type": "second", "depends_on": [$first.id]}'], as: second}
    - {work: {queues: $queue}, types: {first: [{return: 10}]}}
    - {purge: [$first]}
    - {work: {queues: $queue}, types: {second: [{parents: true}]}}
    - {get: [$second.id], gives: {status: DEAD, attempt: 1}}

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
    - {get: [$added], gives: {status: DEAD, errors: [{error: {like: 0\.5 s}}]}}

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
    - {dequeue_many: [5, {queue: $queue, wait: 20}], gives: [{payload: 1}]}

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

- name: Only the next job of its order key waits for a handler that has passed its time limit
  steps:
    - {enqueue: [0, {queue: $queue, type: busy}]} # fills one slot: with only one, Python starts no second thread
    - {enqueue: [1, {queue: $queue, type: late, order_key: ann, max_attempts: 1}], as: first}
    - {enqueue: [2, {queue: $queue, type: next, order_key: ann}], as: second}
    - {enqueue: [3, {queue: $queue, type: next, order_key: bob}], as: other}
    - work: {queues: $queue, concurrency: 2, prefetch: 0, limits: {late: 0.05}, cleanup_s: 600, until_empty: false}
      types: {busy: [{hang: true}], late: [{wait_for_go: true}], next: [{echo: true}]}
    - {result: [$other], gives: 3}
    - {get: [$first], gives: {status: IN_PROGRESS}}
    - {get: [$second], gives: {attempt: 0}}
    - {go: true}
    - {result: [$second], gives: 2}
    - {get: [$first], gives: {status: DEAD, errors: [{error: {like: 0\.05 s}}]}}

- name: A worker that stops when its queue is empty takes new jobs while a handler runs
  steps:
    - {enqueue: [1, {queue: $queue, type: slow}], as: first}
    - {work: {queues: $queue, concurrency: 2}, beside: true, types: {slow: [{say: began}, {pause: 0.5}, {say: paused}, {wait_for_go: true}], echo: [{echo: true}]}}
    - {hear: [began, paused]}
    - {enqueue: [2, {queue: $queue, type: echo}], as: second}
    - {result: [$second], gives: 2}
    - {go: true}
    - {ended: true}

- name: No more handlers run at a time than the concurrency allows
  steps:
    - {fill: 12}
    - {work: {queues: $queue, concurrency: 3, prefetch: 9}, types: {echo: [{crowd: 3}]}}
    - {iter_jobs: [{queue: $queue}], gives: [&three {result: {at_most: 3}}, *three, *three, *three, *three, *three, *three, *three, *three, *three, *three, *three]}
- name: A worker that is stopped gives back the jobs that it has not begun, and lets handlers finish
  steps:
    - {enqueue: [1, {queue: $queue, type: slow}], as: first}
    - {enqueue: [2, {queue: $queue, type: slow}], as: second}
    - {work: {queues: $queue, concurrency: 1, prefetch: 1, grace_s: 3600, until_empty: false}, types: {slow: [{say: began}, {wait_for_go: true}, {return: done}]}}
    - {hear: [began]}
    - {get: [$second], gives: {status: IN_PROGRESS}}
    - {signal: SIGINT}
    - {get: [$second], eventually: true, gives: {status: QUEUED, attempt: 0}}
    - {go: true}
    - {ended: true}
    - {get: [$first], gives: {status: CONCLUDED, result: done}}

- name: After its grace a worker gives back the job of a handler that does not stop, and ends
  steps:
    - {enqueue: [1, {queue: $queue, type: deaf}], as: deaf}
    - {work: {queues: $queue, grace_s: 0, cleanup_s: 0, until_empty: false}, types: {deaf: [{say: began}, {hang: true}]}}
    - {hear: [began]}
    - {stop: []}
    - {get: [$deaf], eventually: true, gives: {status: QUEUED, attempt: 0}}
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
    - {begin: [1, dequeue, [{queue: $queue-waits, wait: 60}]]}
    - {concluded: 50}
    - {begin: [100, enqueue, [$n, {queue: $queue-other}]]}
    - {kill: leader}
    - {enqueue: [7, {queue: $queue, type: echo}], as: added}
    - {end: all, gives: {done: 100}}
    - {dequeue_many: [100, {queue: $queue-other, lease_seconds: 3600}]}
    - {dequeue: [{queue: $queue-other}], gives: null}
    - {enqueue: [8, {queue: $queue-waits}]}
    - {end: all, gives: {done: 1}, last: [{result: {payload: 8}}]}
    - {result: [$added], gives: 7}
    - {concluded: 501}
    - {stop: []}
