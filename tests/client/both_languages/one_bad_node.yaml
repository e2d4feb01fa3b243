# One node is silent or misconfigured. With `answer_s` of an hour, a client that waits for that node never gets on.
# test_scenarios.py describes the format.

- name: An enqueue whose response does not come is answered by the next node, and adds one job
  nodes: [lossy, node]
  settings: &patient {answer_s: 3600}
  steps:
    - {proxy: {refusals: [{always: true, held: true}]}}
    - &enqueue {enqueue: [1, {queue: $queue}], as: added}
    - &one_job {iter_jobs: [{queue: $queue}], gives: [{payload: 1}]}

- name: More calls than may be copied get past a silent node
  nodes: [lossy, node]
  settings: *patient
  steps:
    - &silent {proxy: {refusals: [{always: true, silent: true}]}}
    - {together: [30, enqueue_many, [[{queue: $queue}]]], gives: {done: 30}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 30}}

- name: An upload gets past a silent node
  nodes: [lossy, node]
  settings: *patient
  steps:
    - *silent
    - {enqueue: [$text(200000), {queue: $queue}], as: added}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 1}}

- name: An upload gets past a dead connection to its only address
  realtime: true
  nodes: [lossy]
  settings: *patient
  steps:
    - {proxy: {refusals: [{silent: true}]}}
    - {enqueue: [$text(40000), {queue: $queue}], as: added}
    - {requests: ^/jobs/enqueue, gives: {count: 2}}

- name: An upload that takes longer than the time limit is sent once
  realtime: true
  nodes: [lossy, node]
  settings: {answer_s: 1.5}
  steps:
    - {proxy: {bytes_per_s: 250000}}
    - {enqueue: [$text(1000000), {queue: $queue}], as: added}
    - {enqueue: [1, {queue: $queue}], as: added}
    - {requests: ^/jobs/enqueue, gives: {count: 2}}

- name: A waiting dequeue leaves a silent node, and the job that this node has leased loses no attempt
  nodes: [lossy, node]
  settings: *patient
  steps:
    - {fill: 1}
    - {proxy: {refusals: [{always: true, held: true}]}}
    - {dequeue: [{queue: $queue, wait: 60, lease_seconds: 3600}], gives: {attempt: 1}}

- name: A dequeue leaves a node that is not ready
  nodes: [lossy, node]
  settings: *patient
  steps:
    - {fill: 1}
    - {proxy: {refusals: [{always: true, when: readyz, status: 503}, {always: true, silent: true}]}}
    - {dequeue: [{queue: $queue}], gives: {attempt: 1}}

- name: A change by a filter is not left with a silent node
  nodes: [lossy, node]
  settings: *patient
  steps:
    - *silent
    - {answer_where: [{queue: $queue}, paid, true], gives: {done: true}}
    - {requests: answer, gives: {count: 0}}

- name: A worker starts although its first node refuses the token
  nodes: [lossy, node]
  steps:
    - {fill: 2}
    - {proxy: {refusals: [{always: true, status: 401, json: &wrong {code: invalid_token, detail: it is unknown}}]}}
    - {work: {queues: $queue}, types: {echo: [{return: 1}]}}
    - {concluded: 2}

- name: A field that one node does not know goes to the next node
  nodes: [lossy, node]
  steps:
    - {proxy: {refusals: [{always: true, unknown: /cost}]}}
    - *enqueue
    - *one_job

- name: A wrong token fails after one round, even if a node is down
  nodes: [lossy, closed]
  steps:
    - {proxy: {refusals: [{always: true, status: 401, json: *wrong}]}}
    - {dequeue: [{queue: $queue}], raises: {error: Refused, code: invalid_token}}
    - {requests: dequeue, gives: {count: 1}}

- name: The refusal of one node does not count while another node puts the call off, or may have carried it out
  nodes: [lossy, lossy]
  steps:
    - proxy:
        refusals:
          - {status: 401, json: *wrong}
          - {status: 503, headers: {Retry-After: "0"}, json: {code: no_leader, detail: no leader}}
          - {raw: ""}
          - {status: 401, json: *wrong}
    - *enqueue
    - {requests: enqueue, gives: {keys: [1, 1, 1, 1, 1]}}

- name: A parent waits for an upgrade if a node does not know a field of its child
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: parent}], as: parent}
    - {proxy: {refusals: [{always: true, when: '"cost"', unknown: /enqueue/0/cost}]}}
    - {work: {queues: $queue}, types: {parent: [{gather: [parts, [{queue: $queue, cost: 5}]]}]}}
    - {get: [$parent], gives: {status: {like: SCHEDULED|QUEUED}, attempt: 0}}

- name: A dead node does not hide that the queue is full
  nodes: [node, closed]
  settings: {timeout_s: 4} # less than the node's Retry-After, so the first round is the last
  steps:
    - {send: [PATCH, /queues/$queue, '{"max_depth": 1}']}
    - *enqueue
    - {enqueue: [2, {queue: $queue}], raises: {error: Unavailable, code: queue_full}}
