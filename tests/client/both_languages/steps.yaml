# Handlers with steps, waits and children.
# test_scenarios.py describes the format.

- name: A mistake with steps is not retried, even if the handler catches it
  release: true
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
        - {status: DEAD, errors: [{error: {like: '\brow\b'}}]}
        - {status: DEAD, errors: [{error: {like: '\binner\b'}}]}
        - {status: DEAD, errors: [{error: {like: '\bpage\b'}}]}
        - {status: DEAD, errors: [{error: {like: '\bpage\b'}}]}
        - {status: DEAD, errors: [{error: {like: row 1000}}]}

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
    - {log: [$answered], gives: {lines: [{text: {like: '\bunused$'}}]}}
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

- name: A job gathers its children, and adds the next job with its result
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - work: {queues: $queue}
      types:
        parent: [{enqueue_next: [{queue: $queue-next, payload: next}]}, {gather: [parts, [{queue: $queue, type: echo, payload: 1}, {queue: $queue, type: echo, payload: 2}]]}]
        echo: [{echo: true}]
    - {get: [$added], gives: {result: [1, 2]}}
    - {dequeue_many: [5, {queue: $queue-next}], gives: [{payload: next}]}

- name: A retry goes on after the last step
  steps:
    - {enqueue: [1, {queue: $queue, type: order, backoff: {seconds: 0}}], as: added}
    - {work: {queues: $queue}, types: {order: [{step: [charge, {id: 3}]}, {throw: odd}, {step: [ship, [1, 2]]}]}}
    - {get: [$added], gives: {status: CONCLUDED, attempt: 2, result: [1, 2], steps: [{name: charge, value: {id: 3}, attempt: 1}, {name: ship, attempt: 2}]}}
    - {log: [$added], gives: {lines: [{text: charge}, {text: ship}]}}

- name: A loop around a failing step takes the same course in later calls of the handler
  steps:
    - {enqueue: [1, {queue: $queue, type: pay, max_attempts: 1}], as: added}
    - {work: {queues: $queue, until_empty: false}, types: {pay: [{each: [{loop_around: [type, type, range]}, {wait_for: [approval]}]}]}}
    - {get: [$added], eventually: true, gives: {waiting_for: approval}}
    - {answer: [$added, approval, Ada]}
    - {result: [$added], gives: [[type, type, range, 4], Ada]}
    - {stop: []}

- name: Invalid settings for the retries of a step are named
  steps:
    - {send: [PATCH, /queues/$queue, '{"backoff": {"seconds": 3600}}']}
    - {enqueue_many: [[{queue: $queue, type: attempts}, {queue: $queue, type: kind}, {queue: $queue, type: misspelt}, {queue: $queue, type: text}, {queue: $queue, type: valid}]]}
    - work: {queues: $queue}
      types:
        attempts: [{retrying: {max_attempts: 0}}]
        kind: [{retrying: {backoff: {kind: odd}}}]
        misspelt: [{retrying: {backoff: {second: 1}}}]
        text: [{retrying: {backoff: "1"}}]
        valid: [{retrying: {max_attempts: 1, backoff: {kind: linear, seconds: 1}}}]
    - iter_jobs: [{queue: $queue}]
      gives:
        - {status: SCHEDULED, errors: [{error: {like: "Error: max_?[aA]ttempts: expected"}}]}
        - {status: SCHEDULED, errors: [{error: {like: "Error: (backoff|kind): expected"}}]}
        - {status: SCHEDULED, errors: [{error: {like: "Error: (backoff|second)"}}]}
        - {status: SCHEDULED, errors: [{error: {like: "Error: backoff: expected"}}]}
        - {status: CONCLUDED, steps: [{name: call}]}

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

- name: A job waits with the note of its question, and never with that of an earlier one
  steps:
    - {enqueue: [1, {queue: $queue, type: ask}], as: added}
    - work: {queues: $queue, until_empty: false}
      types:
        ask:
          - {progress: [10, "Pay 10?"]}
          - {wait_for: [first]}
          - {progress: [20, "Pay 5000?"]}
          - {progress: [30]}
          - {sleep: [pause, 0]}
          - {wait_for: [second]}
          - {progress: [40]}
          - {wait_for: [third]}
          - {progress: [50, "Pay now?"]}
          - {wait_for: [fourth, 0]}
          - {wait_for: [fifth]}
    - {get: [$added], eventually: true, gives: {waiting_for: first, progress: {percent: 10, note: "Pay 10?"}}}
    - {answer: [$added, first, true]}
    - {get: [$added], eventually: true, gives: {waiting_for: second, progress: {percent: 30, note: "Pay 5000?"}}}
    - {answer: [$added, second, true]}
    - {get: [$added], eventually: true, gives: {waiting_for: third, progress: {percent: 40, note: ""}}}
    - {answer: [$added, third, true]}
    - {get: [$added], eventually: true, gives: {waiting_for: fifth, progress: {percent: 50, note: ""}}}
    - {stop: []}

- name: A question that is asked again after a timeout keeps its note until it is answered
  steps:
    - {enqueue: [1, {queue: $queue, type: ask}], as: added}
    - work: {queues: $queue, until_empty: false}
      types:
        ask:
          - {progress: [10, "Pay 10?"]}
          - {wait_for: [approval, 0]}
          - {progress: [20]}
          - {wait_for: [approval]}
          - {progress: [30]}
          - {wait_for: [approval]}
    - {get: [$added], eventually: true, gives: {status: SCHEDULED, progress: {percent: 20, note: "Pay 10?"}}}
    - {answer: [$added, approval, true]}
    - {get: [$added], eventually: true, gives: {status: SCHEDULED, progress: {percent: 30, note: ""}}}
    - {stop: []}

- name: A wait ends after its time
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {work: {queues: $queue, until_empty: false}, types: {order: [{wait_for: [approval, 0.2]}, {step: [reject, rejected]}]}}
    - {result: [$added], gives: rejected}
    - {get: [$added], gives: {steps: [{name: approval, value: null}, {name: reject}]}}
    - {stop: []}

- name: A job is parked before a new step that takes the place of a stored one
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {work: {queues: $queue}, types: {order: [{step: [count, 1]}, {step: [charge, 2]}, {dead: later}]}}
    - {redrive: [$added], gives: {status: QUEUED}}
    - {work: {queues: $queue}, types: {order: [{step: [check, 3]}, {step: [charge, 4]}]}}
    - {get: [$added], gives: {steps: [{name: count}, {name: charge}], parked: {reason: {like: '\bcheck\b.*\bcount\b'}}}}

- name: A program that no longer fits the steps of a consumer that stores no errors parks the job
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {dequeue: [{queue: $queue}]}
    - {send: [POST, /jobs/progress, '{"jobs": [{"id": $added.id, "steps": [{"name": "reserve", "value": 1}, {"name": "charge", "value": 2}]}]}']}
    - {fail: [$added, {error: later, retryable: false}]}
    - {redrive: [$added], gives: {status: QUEUED}}
    - {work: {queues: $queue}, types: {order: [{step: [reserve, 1]}, {step: [pay, 2]}]}}
    - {get: [$added], gives: {errors: [{error: later}], parked: {reason: {like: '\bpay\b.*\bcharge\b'}}}}
    - {redrive: [$added, {from_step: charge}], gives: {steps: [{name: reserve}]}}
    - {work: {queues: $queue}, types: {order: [{step: [reserve, 1]}, {step: [pay, 2]}]}}
    - {get: [$added], gives: {status: CONCLUDED, result: 2}}

- name: A job without room for its wait is dead
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {proxy: {refusals: [{when: ^/jobs/release, status: 200, json: {results: [{id: 1, code: steps_full}]}}]}}
    - {work: {queues: $queue}, types: {order: [{sleep: [night, 3600]}]}}
    - {get: [$added], gives: {status: DEAD, errors: [{error: {like: max_steps_bytes}}]}}

- name: A step that ends after its attempt was given up is not stored
  steps:
    - {enqueue: [1, {queue: $queue, type: slow, max_attempts: 1}], as: added}
    - work: {queues: $queue, timeout_s: 0.5, grace_s: 0, cleanup_s: 0, until_empty: false}
      types: {slow: [{catch: [{step_of: [slow, [{wait_for_go: true}]]}]}, {say: left}]}
    - {wait: [$added], gives: {status: DEAD}}
    - {go: true}
    - {hear: [left]}
    - {get: [$added], gives: {steps: []}}

- name: An error of a step is stored if the handler goes on, and removed if the handler asks for a retry
  steps:
    - {send: [PATCH, /queues/$queue, '{"backoff": {"seconds": 0}}']}
    - {enqueue: [1, {queue: $queue, type: survives}], as: survives}
    - {enqueue: [1, {queue: $queue, type: raises}], as: raises}
    - {enqueue: [1, {queue: $queue, type: retries}], as: retries}
    - {enqueue: [1, {queue: $queue, type: last, max_attempts: 2}], as: last}
    - work: {queues: $queue}
      types:
        survives: [{each: [{catch: [&card {step_of: [card, [{log: card}, {throw: declined}, {return: paid}], 1, 0]}]}, {step_of: [mail, [{log: mail}, {throw: down}]]}, {sleep: [night, 0]}]}]
        raises: [{rethrow: [[*card], [{sleep: [night, 0]}], same]}]
        retries: [{rethrow: [[*card], [{sleep: [night, 0]}], retry]}]
        last: [{log_if_last: true}, {throw: odd}, {step_of: [one, []]}, {log_if_last: true}, {retry: again}]
    - {get: [$survives], gives: {result: [caught, null, null], step_errors: [{name: card}]}}
    - {log: [$survives], gives: {lines: [{text: card}, {text: mail}, {text: mail}]}}
    - {get: [$raises], gives: {status: DEAD, attempt: 1, step_errors: [{name: card}]}}
    - {get: [$retries], gives: {result: paid, attempt: 2, step_errors: []}}
    - {get: [$last], gives: {status: DEAD, attempt: 3}}
    - {log: [$last], gives: {lines: [{text: not last}, {text: last}, {text: not last}, {text: last}, {text: last}]}}

# -- branches of a handler

- name: Steps run side by side, and a wait or a failure beside them takes effect when they are stored
  steps:
    - {enqueue: [1, {queue: $queue, type: waits}], as: waits}
    - {enqueue: [1, {queue: $queue, type: fails, max_attempts: 1}], as: fails}
    - {enqueue: [1, {queue: $queue, type: race}], as: race}
    - work: {queues: $queue, until_empty: false}
      types:
        waits:
          - all:
              - [{wait_for: [approval]}]
              - [{step_of: [a, [{log: ran}, {set: a}, {until: b}, {return: 1}]]}]
              - [{step_of: [b, [{log: ran}, {set: b}, {until: a}, {return: 2}]]}]
        fails:
          - all:
              - [{step_of: [mail, [{set: begun}, {until: failing}, {pause: 0.2}]]}, {step_of: [later, []]}]
              - [{step_of: [crm, [{until: begun}, {set: failing}, {fail: refused}]]}]
        race:
          - each:
              - race: [[{step_of: [slow, [{until: won}, {return: slow}]]}], [{step_of: [fast, [{return: fast}]]}]]
              - {set: won}
              - {sleep: [night, 0]}
    - {get: [$waits], eventually: true, gives: {waiting_for: approval, steps: [{attempt: 1}, {attempt: 1}]}}
    - {answer: [$waits, approval, Ada]}
    - {result: [$waits], gives: [Ada, 1, 2]}
    - {log: [$waits], gives: {lines: [{text: ran}, {text: ran}]}}
    - {wait: [$fails], gives: {status: DEAD, steps: [{name: mail}]}}
    - {get: [$race], eventually: true, gives: {result: [fast, null, null], steps: [{name: fast}, {name: slow}, {name: night}]}}

- name: Waits side by side each have their own end and their own answer
  steps:
    - {enqueue: [1, {queue: $queue, type: sleeps}], as: sleeps}
    - {enqueue: [1, {queue: $queue, type: same}], as: same}
    - {enqueue: [1, {queue: $queue, type: race}], as: race}
    - work: {queues: $queue, until_empty: false}
      types:
        sleeps: [{all: [[{sleep: [long, 18000]}], [{sleep: [short, 7200]}]]}]
        same: [{all: [[{sleep: [pause, 7200]}], [{sleep: [pause, 0]}]]}, {all: [[{wait_for: [ok]}], [{wait_for: [ok]}]]}]
        race: [{race: [[{wait_for: [paid]}], [{sleep: [patience, 0]}]]}, {step_of: [remind, []]}, {wait_for: [paid, 7200]}]
    - {get: [$sleeps], eventually: true, gives: {waiting_for: short, run_at: {hours_ahead: 2}}}
    - {answer: [$sleeps, short, null]}
    - {get: [$sleeps], eventually: true, gives: {waiting_for: long, run_at: {hours_ahead: 5}}}
    - {get: [$same], eventually: true, gives: {waiting_for: pause, run_at: {hours_ahead: 2}}}
    - {answer: [$same, pause, null]}
    - &waits_for_ok {get: [$same], eventually: true, gives: {status: SCHEDULED, waiting_for: ok}}
    - {answer: [$same, ok, Ann]}
    - *waits_for_ok
    - {answer: [$same, ok, Bob]}
    - {result: [$same], gives: [Ann, Bob]}
    - {get: [$race], eventually: true, gives: {waiting_for: paid, run_at: {hours_ahead: 2}}}
    - {answer: [$race, paid, 100]}
    - {result: [$race], gives: 100}

# -- children and next jobs

- name: A redrive runs the failed children again, and only an attempt that succeeds adds the next jobs
  steps:
    - {send: [PATCH, /queues/$queue-next, '{"max_depth": 1}']}
    - {enqueue: [0, {queue: $queue-next}], as: blocker}
    - {enqueue: [1, {queue: $queue, type: first, backoff: {seconds: 0}}], as: first}
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - {enqueue_many: [[{queue: $queue, type: keyed}, {queue: $queue, type: misspelt}, {queue: $queue, type: within}]]}
    - work: {queues: $queue}
      types:
        first: &first [{enqueue_next: [{queue: $queue-next, payload: 7}]}, {throw: odd}, {return: done}]
        parent: &parent [{gather: [parts, [{queue: $queue, type: good}, {queue: $queue, type: bad}]]}]
        good: [{return: 1}]
        bad: [{dead: no price}]
        keyed: [{catch: [{gather: [parts, [{queue: $queue, order_key: k}]]}]}]
        misspelt: [{catch: [{gather: [parts, [{queue: $queue, max_atempts: 1}]]}]}]
        within: [{catch: [{step_of: [next, [{enqueue_next: [{queue: $queue}]}]]}]}]
    - iter_jobs: [{queue: $queue, type: [keyed, misspelt, within]}]
      gives:
        - {status: DEAD, errors: [{error: {like: order_key}}]}
        - {status: DEAD, errors: [{error: {like: "/enqueue/0/max_atempts: unknown field"}}]}
        - {status: DEAD, errors: [{error: {like: 'enqueue_next|enqueueNext'}}]}
    - {get: [$parent], gives: {status: DEAD, errors: [{error: {like: '\b1\b.*\b2\b.*\bparts\b.*DEAD.*no price$'}}]}}
    - {get: [$first], gives: {status: {like: SCHEDULED|QUEUED}, attempt: 1, progress: {note: {like: -next}}}}
    - {purge: [$blocker]}
    - {update: [$first, {delay_seconds: 0}]}
    - {redrive: [$parent]}
    - {work: {queues: $queue}, types: {first: *first, parent: *parent, good: [{return: 3}], bad: [{return: 2}]}}
    - {get: [$parent], gives: {result: [1, 2]}}
    - {get: [$first], gives: {result: done, attempt: 2}}
    - {dequeue_many: [5, {queue: $queue-next}], gives: [{payload: 7}]}

- name: Other children than in the last call park the job, whatever the handler catches
  release: true
  steps:
    - {enqueue_many: [[{queue: $queue, type: shorter}, {queue: $queue, type: reordered}]]}
    - work: {queues: $queue}
      types:
        "*": [{gather: [parts, [&one {queue: $queue-parts, payload: 1}, &two {queue: $queue-parts, payload: 2}]]}]
    - work: {queues: [$queue, $queue-parts]}
      types:
        shorter: [{catch: [{gather: [parts, [*one]]}]}]
        reordered: [{catch: [{gather: [parts, [*two, *one]]}]}]
        "*": [{echo: true}]
    - iter_jobs: [{queue: $queue}]
      gives:
        - {parked: {reason: {like: '\b2\b.*\b1\b'}}}
        - {parked: {reason: {like: payload}}}

- name: A handler that has gone on sees the same failed child again, although that child has succeeded since
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - work: {queues: $queue}
      types: &goes_on
        parent: [{each: [{catch: [{gather: [parts, [{queue: $queue-parts}]]}]}, {wait_for: [approval]}]}]
    - {dequeue: [{queue: $queue-parts}], as: child}
    - {fail: [$child, {error: no price, retryable: false}]}
    - {work: {queues: $queue}, types: *goes_on}
    - {redrive: [$child]}
    - {work: {queues: $queue-parts}, types: {"*": [{return: 5}]}}
    - {answer: [$parent, approval, Ada]}
    - {work: {queues: $queue}, types: *goes_on}
    - {get: [$parent], gives: {result: [caught, Ada]}}

- name: Children that have won a race against a wait win it again
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - work: {queues: $queue}
      types: &races
        parent:
          - each:
              - race: [[{wait_for: [deadline]}], [{gather: [parts, [{queue: $queue, type: part}]]}]]
              - {wait_for: [later]}
        part: [{return: 5}]
    - {answer: [$parent, deadline, over]}
    - {answer: [$parent, later, now]}
    - {work: {queues: $queue}, types: *races}
    - {get: [$parent], gives: {result: [[5], now]}}

- name: A dead letter with a clean-up does not continue
  steps:
    - {send: [PATCH, /queues/$queue, '{"dead_letter_queue": "$queue-dead"}']}
    - {enqueue: [1, {queue: $queue, type: order, on_failure: refund, cleanup_max_attempts: 30}]}
    - work: {queues: $queue}
      types: {order: [{dead: out of stock}], refund: [{return: refunded}]}
    - work: {queues: $queue-dead}
      types: {order: [{return: shipped}]}
    - iter_jobs: [{queue: $queue}]
      gives: [{result: refunded, max_attempts: 30}]
    - iter_jobs: [{queue: $queue-dead}]
      gives: [{status: DEAD, errors: [{error: {like: out of stock}}, {error: {like: clean-up}}]}]

- name: A dead letter that its family has given up does not run
  release: true
  steps:
    - {send: [PATCH, /queues/$queue-parts, '{"dead_letter_queue": "$queue-dead"}']}
    - {enqueue: [1, {queue: $queue, type: order}], as: added}
    - {work: {queues: $queue}, types: {order: [{gather: [parts, [{queue: $queue-parts, type: ship}]]}]}}
    - {work: {queues: $queue-parts}, types: {ship: [{dead: the carrier is down}]}}
    - {cancel: [$added]}
    - {work: {queues: $queue-dead}, types: {ship: [{return: shipped}]}}
    - iter_jobs: [{queue: $queue-dead}]
      gives: [{status: DEAD, errors: [{error: {like: carrier}}, {error: {like: given it up}}]}]

- name: A handler for all types can report a dead letter with a clean-up, but can run no step
  release: true
  steps:
    - {send: [PATCH, /queues/$queue, '{"dead_letter_queue": "$queue-dead"}']}
    - &order {enqueue: [1, {queue: $queue, type: order, on_failure: refund}]}
    - &dies {work: {queues: $queue}, types: {order: [{dead: out of stock}], refund: [{return: refunded}]}}
    - {work: {queues: $queue-dead}, types: {"*": [{return: reported}]}}
    - *order
    - *dies
    - {work: {queues: $queue-dead}, types: {"*": [{step_of: [ship, [{return: shipped}]]}]}}
    - iter_jobs: [{queue: $queue-dead}]
      gives:
        - {result: reported}
        - {status: DEAD, errors: [{error: {like: out of stock}}, {error: {like: clean-up}}]}

- name: The error for a step that is too large for a request names the setting
  steps:
    - {enqueue: [1100000, {queue: $queue, type: read}], as: added}
    - {work: {queues: $queue}, types: {read: [{step_of: [a, [{text: true}]]}]}}
    - {get: [$added], gives: {status: DEAD, errors: [{error: {like: body-bytes-max}}]}}

- name: The queue sets the limit for the steps of a job, and the error names it
  steps:
    - {enqueue: [600000, {queue: $queue, type: read}]}
    - work: {queues: $queue}
      types: {read: [{step_of: [a, [{text: true}]]}, {step_of: [b, [{text: true}]]}, {return: read}]}
    - {send: [PATCH, /queues/$queue, '{"max_steps_bytes": 100}']}
    - {enqueue: [200, {queue: $queue, type: read}]}
    - work: {queues: $queue}
      types: {read: [{step_of: [a, [{text: true}]]}]}
    - iter_jobs: [{queue: $queue}]
      gives: [{result: read}, {status: DEAD, errors: [{error: {like: max_steps_bytes}}]}]

- name: An equal answer before the second wait is reported as ignored, and is used if it has its number
  steps:
    - {enqueue: [1, {queue: $queue, type: agent}], as: added}
    - {answer: [$added, approval, Ada]}
    - {answer: [$added, approval, Ada], gives: {repeated_answers: 1}}
    - {answer: [$added, "approval#2", Ada]}
    - {work: {queues: $queue}, types: {agent: [{each: [{wait_for: [approval]}, {wait_for: [approval]}]}]}}
    - {get: [$added], gives: {result: [Ada, Ada]}}

- name: A rewind to an answer waits for its correction, and leaves later answers with their own waits
  steps:
    - {enqueue: [1, {queue: $queue, type: agent}], as: added}
    - {answer: [$added, approval, wrong]}
    - {answer: [$added, "approval#2", second]}
    - {cancel: [$added]}
    - {redrive: [$added, {from_step: approval}], gives: {steps: [{name: "approval#2"}]}}
    - {work: {queues: $queue}, types: {agent: [{each: [{wait_for: [approval]}, {wait_for: [approval]}]}]}}
    - {answer: [$added, approval, first]}
    - {work: {queues: $queue}, types: {agent: [{each: [{wait_for: [approval]}, {wait_for: [approval]}]}]}}
    - {get: [$added], gives: {result: [first, second]}}
