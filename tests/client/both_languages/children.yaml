# The rules for parents and their children. Children are in the queue $queue-parts, so that each runs when the scenario says.

- name: A parent survives new and removed fields, and an update, a move and a redrive of its children
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - work: {queues: $queue}
      types: {parent: [{gather: [parts, [{queue: $queue-parts, type: echo, payload: {page: {n: 1, old: 0}}}, {queue: $queue-parts, type: echo, payload: wrong}]]}]}
    - {dequeue: [{queue: $queue-parts}], as: first}
    - {dequeue: [{queue: $queue-parts}], as: second}
    - {fail: [$first, {error: odd, retryable: false}]}
    - {release: [$second]}
    - {redrive: [$first]}
    - {update: [$first, {queue: $queue-moved}]}
    - {update: [$second, {payload: right, queue: $queue-moved}], gives: {payload_updated: true}}
    - {work: {queues: $queue-moved}, types: {echo: [{echo: true}]}}
    - work: {queues: $queue}
      types: {parent: [{gather: [parts, [{queue: $queue-parts, type: echo, payload: {page: {n: 1, language: en}}}, {queue: $queue-parts, type: echo, payload: wrong}]]}]}
    - {get: [$added], gives: {status: CONCLUDED, result: [{page: {n: 1}}, right]}}

- name: A list of children that differs is noticed before any child is added
  release: true
  steps:
    - {enqueue_many: [[{queue: $queue, type: grown}, {queue: $queue, type: changed}]]}
    - {work: {queues: $queue}, types: {"*": [{gather: [parts, [&ada {queue: $queue-parts, type: echo, payload: {name: ada}}]]}]}}
    - {work: {queues: $queue-parts}, types: {echo: [{echo: true}]}}
    - work: {queues: $queue}
      types:
        grown: [{gather: [parts, [*ada, *ada]]}]
        changed: [{gather: [parts, [{queue: $queue-parts, type: echo, payload: {name: bob}}]]}]
    - iter_jobs: [{queue: $queue}]
      gives:
        - {parked: {reason: {like: '\b1\b.*\b2\b'}}}
        - {parked: {reason: {like: '\bparts\b.*\b0\b'}}}
    - {iter_jobs: [{queue: $queue-parts}], gives: [{status: CONCLUDED}, {status: CONCLUDED}]}

- name: A list of children that was added in part is continued, but only if its beginning is the same
  steps:
    - {enqueue: [1, {queue: $queue, type: same}], as: same}
    - {enqueue: [1, {queue: $queue, type: other}], as: other}
    - {dequeue: [{queue: $queue}], as: one}
    - {dequeue: [{queue: $queue}], as: two}
    - {send: [POST, /jobs/progress, '{"jobs": [{"id": $one.id, "steps": [{"name": "parts#of-2", "value": 2}], "step_errors": []}, {"id": $two.id, "steps": [{"name": "parts#of-2", "value": 2}], "step_errors": []}]}']}
    - {send: [POST, /jobs/$one.id/progress, '{"lease_token": $one.lease_token, "children": "parts", "enqueue": [{"queue": "$queue-parts", "payload": 1}]}']}
    - {send: [POST, /jobs/$two.id/progress, '{"lease_token": $two.lease_token, "children": "parts", "enqueue": [{"queue": "$queue-parts", "payload": 7}]}']}
    - {release: [$one]}
    - {release: [$two]}
    - {work: {queues: $queue}, types: {"*": [{gather: [parts, [{queue: $queue-parts, payload: 1}, {queue: $queue-parts, payload: 2}]]}]}}
    - {get: [$other], gives: {parked: {reason: {like: parts}}}}
    - {iter_jobs: [{queue: $queue-parts}], gives: [{payload: 1}, {payload: 7}, {payload: 2}]}

- name: A parent gets the same errors again, whatever became of its children, and with the line that names the error
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - &seeing
      work: {queues: $queue}
      types: {parent: [{each: [{gather_texts: [parts, [{queue: $queue-parts}, {queue: $queue-parts}, {queue: $queue-parts}]]}, {wait_for: [review]}]}]}
    - {dequeue: [{queue: $queue-parts}], as: first}
    - {dequeue: [{queue: $queue-parts}], as: second}
    - {dequeue: [{queue: $queue-parts}], as: third}
    - {fail: [$first, {error: &python "Traceback (most recent call last):\n  File \"pay.py\", line 3, in pay\n    raise ValueError\nValueError: the card has expired", retryable: false}]}
    - {fail: [$second, {error: "TypeError: no card\n    at pay (pay.js:3:9)", retryable: false}]}
    - {fail: [$third, {error: *python, retryable: false}]}
    - *seeing
    - {get: [$added], gives: {step_errors: [{error: {message: {like: '^0 of 3 done; failed: \d+, \d+, \d+$'}}}]}}
    - {redrive: [$first]}
    - {purge: [$third]}
    - {work: {queues: $queue-parts}, types: {"*": [{return: paid}]}}
    - {answer: [$added, review, true]}
    - *seeing
    - {get: [$added], gives: {result: [[&expired {like: '\d.*DEAD[^\n]*ValueError: the card has expired$'}, {like: '\d.*DEAD[^\n]*TypeError: no card$'}, *expired], true]}}

- name: At the timeout of a gather, the parent gets the results so far, and the other children are cancelled
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - &limited
      work: {queues: $queue}
      types: {parent: [{gather_texts: [parts, [{queue: $queue-parts, type: echo, payload: 1}, {queue: $queue-held}, {queue: $queue-late}], 3600]}]}
    - {work: {queues: $queue-parts}, types: {echo: [{echo: true}]}}
    - {dequeue: [{queue: $queue-held, lease_seconds: 600}], as: held}
    - {get: [$added], gives: {run_at: {hours_ahead: 1}}}
    - {update: [$added, {delay_seconds: 0}]}
    - *limited
    - {get: [$added], gives: {result: [1, &late {like: '^job \d+ had not ended at the timeout$'}, *late]}} # CHILD_TIMED_OUT of matched_texts.py
    - {get: [$held], gives: {cancel_requested: true}}
    - {iter_jobs: [{queue: $queue-late}], gives: [{status: CANCELLED}]}

- name: A gather takes no answer, and a purge by filter leaves its children
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - &waiting {work: {queues: $queue}, types: {parent: [{each: [{gather: [parts, [{queue: $queue-parts, payload: 1}]]}, {wait_for: [review]}]}]}}
    - {answer: [$added, parts, true], raises: {error: Refused, code: step_exists}}
    - {answer: [$added, "parts#2", true], raises: {error: Refused, code: step_exists}}
    - {answer: [$added, "parts#gathered", [5]], raises: {error: Refused, code: step_exists}}
    - {answer: [$added, review, Ada], gives: {status: SCHEDULED}}
    - {work: {queues: $queue-parts}, types: {"*": [{echo: true}]}}
    - {send: [POST, /jobs/purge, '{"filter": {"queue": "$queue-parts"}}'], gives: {matched: 0, refused: {needed_by_parent: 1}}}
    - *waiting
    - {get: [$added], gives: {result: [[1], Ada]}}

- name: A bounded gather releases a child when a sibling ends, and keeps its number if the code changes
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - work: {queues: $queue}
      types: {parent: [{gather_at_once: [parts, &three [{queue: $queue-parts, payload: 1}, {queue: $queue-parts, payload: 2}, {queue: $queue-parts, payload: 3}], 1]}]}
    - {iter_jobs: [{queue: $queue-parts}], gives: [{status: QUEUED}, {status: BLOCKED}, {status: BLOCKED}]}
    - {dequeue: [{queue: $queue-parts}], as: first}
    - {conclude: [$first, {result: 1}]}
    - {iter_jobs: [{queue: $queue-parts}], gives: [{status: CONCLUDED}, {status: QUEUED}, {status: BLOCKED}]}
    - {work: {queues: $queue-parts}, types: {"*": [{echo: true}]}}
    - {work: {queues: $queue}, types: {parent: [{gather_at_once: [parts, *three, 2]}]}}
    - {get: [$added], gives: {status: CONCLUDED, result: [1, 2, 3]}}

- name: A bound beyond the most children is accepted, and a bound beside depends_on or below 1 is not
  steps:
    - {enqueue_many: [[{queue: $queue, type: wide}, {queue: $queue, type: linked}, {queue: $queue, type: closed, max_attempts: 1}]]}
    - work: {queues: $queue}
      types:
        wide: [{gather_at_once: [parts, [{queue: $queue-parts}], 20000]}]
        linked: [{gather_at_once: [parts, [{queue: $queue-parts}, {queue: $queue-parts, depends_on: [{position: 0}]}], 1]}]
        closed: [{gather_at_once: [parts, [{queue: $queue-parts}], 0]}]
    - iter_jobs: [{queue: $queue}]
      gives: [{status: SCHEDULED}, {status: DEAD, errors: [{error: {like: depends_on}}]}, {status: DEAD, errors: [{error: {like: 'at_once|atOnce'}}]}]
    - {iter_jobs: [{queue: $queue-parts}], gives: [{status: QUEUED}]}

- name: A bounded gather waits for an upgrade if a node does not know the bound
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - {proxy: {refusals: [{always: true, when: '"at_once"', unknown: /at_once}]}}
    - &bounded {work: {queues: $queue}, types: {parent: [{gather_at_once: [parts, [{queue: $queue-parts}, {queue: $queue-parts}], 1]}]}}
    - &waits_for_upgrade {get: [$parent], gives: {status: {like: SCHEDULED|QUEUED}, attempt: 0, progress: {note: {like: refused}}}}

- name: A bounded gather waits for an upgrade if the cluster's feature level is too low
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - {proxy: {refusals: [{always: true, when: '"at_once"', status: 503, headers: {Retry-After: "5"}, json: {code: not_upgraded, detail: the level is 16}}]}}
    - *bounded
    - *waits_for_upgrade

- name: Retention deletes children before their parent
  steps:
    - {send: [PATCH, /queues/$queue, '{"retention_jobs": 1}']}
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - work: {queues: $queue}
      types: {parent: [{gather_texts: [parts, [{queue: $queue, type: echo, payload: 1}, {queue: $queue, type: bad}]]}], echo: [{echo: true}], bad: [{dead: unreadable}]}
    # The dead child is gone. The newest success keeps its share beside a parent with failed children.
    - {iter_jobs: [{queue: $queue}], gives: [{type: parent, result: [1, {like: unreadable}]}, {type: echo}]}

- name: A redrive from the outcomes of a gather runs the failed children of a waiting parent again
  release: true
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - &repaired {work: {queues: $queue}, types: {parent: [{each: [{gather_texts: [parts, [{queue: $queue-parts}]]}, {wait_for: [review]}]}]}}
    - {work: {queues: $queue-parts}, types: {"*": [{dead: unreadable}]}}
    - *repaired
    - {redrive: [$added, {from_step: "parts#gathered"}]}
    - {answer: [$added, review, true]}
    - {work: {queues: $queue-parts}, types: {"*": [{return: read}]}}
    - *repaired
    - {get: [$added], gives: {result: [[read], true]}}

- name: A large integer stays whole in an answer, a step, and the payload and result of a child
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: added}
    - {send: [POST, /jobs/answer, '{"ids": [$added.id], "name": "id", "value": 9007199254740993}']}
    - {work: {queues: $queue}, types: {parent: [{pass_on: [id, {queue: $queue, type: echo}]}], echo: [{echo: true}]}}
    - {get: [$added], gives: {result: "9007199254740993"}}

- name: A clean-up reads the job that has failed, which then needs force to run again
  steps:
    - {enqueue: [1, {queue: $queue, type: order, on_failure: undo}], as: added}
    - work: {queues: $queue}
      types: {order: [{step: [charge, 3]}, {dead: out of stock}], undo: [{parents: true}]}
    - iter_jobs: [{queue: $queue}]
      gives: [{status: DEAD, on_failure: undo}, {type: undo, status: CONCLUDED, result: [null]}]
    - {redrive: [$added], raises: {error: Refused, code: cleanup_begun}}
    - {redrive: [$added, {force: true}], gives: {status: QUEUED}}
