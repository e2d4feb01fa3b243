# Which node gets a request, how often, and with which key.
# test_scenarios.py describes the format.

- name: A node that cannot serve a request is skipped at once
  nodes: [lossy, lossy, lossy, lossy, lossy]
  steps:
    - proxy:
        refusals:
          - &no_leader {status: 503, headers: {Retry-After: "3600"}, json: {code: no_leader, detail: no leader}}
          - {status: 504, json: {code: outcome_unknown, detail: no quorum}}
          - {status: 500, json: {code: internal, detail: a fault}}
          - {raw: ""}
    - &enqueue {enqueue: [1, {queue: $queue}]}
    - {requests: enqueue, gives: {keys: [1, 1, 1, 1, 1]}}

- name: The node that has answered is asked first
  nodes: [lossy, node]
  steps:
    - {proxy: {refusals: [{<<: *no_leader, always: true}]}}
    - &open {open: [$nodes, {}]}
    - &dequeue_none {dequeue: [{queue: $queue}], gives: null}
    - *dequeue_none
    - {requests: dequeue, gives: {count: 1}}

- name: If all nodes are unavailable, a call waits for the shortest time that they give
  nodes: [lossy, lossy, lossy]
  steps:
    - {proxy: {refusals: [*no_leader, {<<: *no_leader, headers: {Retry-After: "0"}}, *no_leader]}}
    - *enqueue
    - {requests: enqueue, gives: {keys: [1, 1, 1, 1]}}

- name: The pauses between the tries of a call grow
  nodes: [lossy]
  settings: {timeout_s: 1}
  steps:
    - {proxy: {refusals: [{always: true, status: 502}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: http_502}}
    - {requests: enqueue, gives: {count: {at_most: 5}}}

- name: A client logs once that no node answers
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{always: true, raw: ""}]}}
    - {begin: [1, enqueue, [1, {queue: $queue}]]}
    - {logged: [], eventually: true, gives: [no_node_reached]}
    - {proxy: {refusals: [{raw: ""}]}}
    - {end: all, gives: {done: 1}}
    - {logged: [], gives: [no_node_reached]}

- name: A refusal has the details of its answer, and each node gives it at most once
  nodes: [lossy, lossy]
  steps:
    - {enqueue: [1, {queue: $queue, quuee: mail}], raises: {error: Refused, code: invalid_field, pointer: /quuee, request_id: {like: '^(?!null)\w'}, message: {like: unknown field}}}
    - {proxy: {refusals: [{status: 414, headers: {X-Request-Id: r1}}, {status: 431}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_414, request_id: r1}}
    - {enqueue: [1, {queue: $queue}], raises: {error: Refused, code: http_431}}
    - {requests: enqueue, gives: {count: 4}}

- name: A refusal is read although the proxy does not read the request
  nodes: [lossy]
  settings: {answer_s: 3600}  # A client that reads only after its time limit never gets on.
  steps:
    - {proxy: {bytes_max: 1000, hasty: true}}
    - {enqueue: [$text(8000000), {queue: $queue}], raises: {error: Refused, code: http_413}}
    - *enqueue
    - {let_go: true}
    - *enqueue
    - *enqueue

- name: A node that stays silent leaves the outcome unknown
  nodes: [lossy]
  settings: {timeout_s: 0.1, answer_s: 0.2}
  steps:
    - {proxy: {refusals: [{always: true, silent: true}]}}
    - {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: no_answer}}

- name: A client connects again after its kept connection was closed
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{raw: "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":1}"}]}}
    - *enqueue
    - {enqueue: [2, {queue: $queue}], as: added}
    - {get: [$added], gives: {payload: 2}}

- name: The scheme of an address also holds for the addresses after it
  nodes: [lossy]
  tls: true
  steps:
    - {open: ["https://$closed, $lossy,", {ca_file: $certificates/ca.pem, cert_file: $certificates/client.pem, key_file: $certificates/client.key}]}
    - *enqueue

- name: An answer by a filter is repeated until the node is done, and the counts are added up
  nodes: [lossy]
  steps:
    - proxy:
        refusals:
          - {status: 200, json: {matched: 500, done: false, after: 777, refused: {step_exists: 2}}}
          - {when: '"after":777', status: 200, json: {matched: 20, done: true, refused: {step_exists: 1}}}
    - {answer_where: [{queue: $queue}, paid, true], gives: {matched: 520, done: true, refused: {step_exists: 3}}}

# -- idempotency keys

- name: All tries of a call have one key, and calls in a row share a session, even with a new client
  nodes: [lossy]
  steps:
    - {wall_clock: [1000]}
    - {proxy: {refusals: [{raw: ""}, {status: 504}]}}
    - *enqueue
    - *open
    - *enqueue
    - {wall_clock: [null]}
    - {requests: enqueue, gives: {keys: [1, 1, 1, 2], sessions: [1, 1, 1, 1], awaited: ["1", "1", "1", "2"]}}

- name: A session is not used again while its call is under way, after an unknown outcome, or after a pause
  nodes: [lossy]
  steps:
    - {wall_clock: [2000]}
    - {proxy: {refusals: [{held: true}]}}
    - {begin: [1, enqueue, [1, {queue: $queue}]]}
    - {holding: 1}
    - {enqueue: [2, {queue: $queue-other}]}
    - {let_go: true}
    - {end: all, gives: {done: 1}}
    - {requests: '"payload":2', gives: {awaited: ["1"]}}
    - {wall_clock: [2006]}
    - {proxy: {refusals: [{raw: ""}, *no_leader]}}
    - {enqueue: [3, {queue: $queue}], raises: {error: OutcomeUnknown}}
    - {enqueue: [4, {queue: $queue}]}
    - {wall_clock: [null]}
    - {requests: '"payload":[234]', gives: {sessions: [1, 2, 2, 3], awaited: ["1", "1", "1", "1"]}}

- name: The key of the caller is sent with all tries, and a conclusion with a lease token needs no key
  nodes: [lossy]
  steps:
    - {lose: 1}
    - {enqueue: [1, {queue: $queue, key: $queue}]}
    - {requests: enqueue, gives: {keys: [1, 1], awaited: [null, null]}}
    - {dequeue_many: [5, {queue: $queue}], as: jobs, gives: [{payload: 1}]}
    - {lose: 1}
    - {conclude_many: [$jobs], gives: [{status: CONCLUDED}]}
    - {requests: conclude, gives: {keys: [0, 0]}}

- name: A call that could take effect twice is sent once, unless it has a key
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {proxy: {refusals: [{always: true, raw: ""}]}}
    - {enqueue_many: [[{queue: $queue}]], raises: &unknown {error: OutcomeUnknown}}
    - {conclude: [1], raises: *unknown}
    - {conclude_many: [[1]], raises: *unknown}
    - {fail_many: [[1]], raises: *unknown}
    - {release: [1], raises: *unknown}
    - {progress: [1], raises: *unknown}
    - {end_lease: [1, {lease_token: 4}], raises: *unknown}
    - {update: [1, {priority: 1}], raises: *unknown}
    - {purge: [1], raises: *unknown}
    - *open
    - {transfer_leadership: [], raises: *unknown}
    - {requests: "", gives: {keys: [0, 0, 0, 0, 0, 0, 0, 0, 0, 0]}}

- name: The 5xx of a proxy leaves the outcome unknown, even with Retry-After
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {proxy: {refusals: [{status: 502, headers: {Retry-After: "0"}}, {status: 503, headers: {Retry-After: "0"}}]}}
    - {enqueue_many: [[{queue: $queue}]], raises: {error: OutcomeUnknown, code: http_502, message: {like: may still take effect}}}
    - {enqueue_many: [[{queue: $queue}]], raises: {error: OutcomeUnknown, code: http_503}}

- name: A change whose route takes no key is not repeated after an unknown outcome
  nodes: [lossy]
  steps:
    - {lose: 1}
    - {answer_where: [{queue: $queue}, paid, true], raises: *unknown}
    - {requests: answer, gives: {keys: [0]}}

- name: A pause is repeated under a key, and does without one while the memory for keys is full
  nodes: [lossy]
  steps:
    - {lose: 1}
    - {pause_queue: [$queue]}
    - {requests: pause, gives: {keys: [1, 1]}}
    - {proxy: {refusals: [{<<: *no_leader, json: {code: keys_full, detail: it is full}}]}}
    - {resume_queue: [$queue]}
    - {requests: resume, gives: {keys: [1, 0]}}

- name: After a lost response, a refusal counts only if the cluster has stored it
  nodes: [lossy]
  steps:
    - {lose: 1}
    - {delete_queue: [$queue], raises: {error: Refused, code: queue_not_found}}
    - {lose: 1}
    - {delete_queue: [$queue, {key: $queue}], raises: *unknown}
    - {proxy: {refusals: [{raw: ""}, {status: 401, json: {code: invalid_token, detail: it is revoked}}]}}
    - {delete_queue: [$queue], raises: *unknown}

# -- jobs whose answer does not arrive

- name: The next dequeue returns the jobs of a dequeue that has failed
  nodes: [lossy]
  steps:
    - {fill: 2}
    - {dequeue: [{queue: $queue}]}
    - {proxy: {losing: 1, refusals: [*no_leader]}}
    - {dequeue: [{queue: $queue}], raises: *unknown}
    - {dequeue_many: [5, {queue: $queue}], gives: [{attempt: 1}]}

- name: A dequeue with the caller's key does not report an empty queue while an earlier try may still lease a job
  nodes: [lossy]
  steps:
    - {dequeue: [{queue: $queue, key: $queue}], gives: null}
    - &bad_gateway {proxy: {refusals: [{status: 502}]}}
    - {dequeue: [{queue: $queue, key: $queue}], raises: *unknown}
    - *bad_gateway
    - {dequeue_many: [5, {queue: $queue, key: $queue}], raises: *unknown}
    - *bad_gateway
    - {dequeue: [{queue: $queue}], gives: null}
    - {enqueue: [1, {queue: $queue}]}
    - *bad_gateway
    - {dequeue: [{queue: $queue, key: $queue}], gives: {payload: 1}}

- name: A dequeue that is stopped returns the job that is on its way
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, max_attempts: 1}], as: added}
    - {proxy: {refusals: [{held: true}]}}
    - {begin: [1, dequeue, [{queue: $queue}]]}
    - {holding: 1}
    - {end: abort, gives: {aborted: 1}}
    - {get: [$added], eventually: true, gives: {status: QUEUED, attempt: 0}}

- name: A dequeue that is stopped while it waits takes no later job
  steps:
    - {begin: [1, dequeue, [{queue: $queue, wait: 60}]]}
    - {send: [GET, /cluster, ''], eventually: true, gives: {consumers_waiting: {at_least: 1}}}
    - {end: abort, gives: {aborted: 1}}
    - {enqueue: [1, {queue: $queue}]}
    - {dequeue: [{queue: $queue, wait: 60}], gives: {payload: 1, attempt: 1}}

- name: A dequeue never returns jobs that the consumer has got, or may still get
  nodes: [lossy]
  steps:
    - {fill: 16}
    - {proxy: {refusals: [{without: X-Cqueue-Index}]}}
    - &dequeue {dequeue: [{queue: $queue, lease_seconds: 3600}], gives: {attempt: 1}}
    - *dequeue
    - {together: [12, dequeue, [{queue: $queue, lease_seconds: 3600}]], gives: {done: 12}}
    - {proxy: {refusals: [{held: true}]}}
    - {begin: [1, dequeue, [{queue: $queue, lease_seconds: 3600}]]}
    - {holding: 1}
    - {begin: [1, dequeue, [{queue: $queue, lease_seconds: 3600}]]}
    - {end: all, gives: {done: 1}}
    - {let_go: true}
    - {end: all, gives: {done: 1}}
    - {send: [POST, /jobs/left, '{"queue": "$queue"}'], gives: {ready: 0, in_progress: 16}}

# -- requests that several enqueues share

- name: Many enqueues need few requests, and each gets the id of its own job
  nodes: [lossy]
  steps:
    - {begin: [1100, enqueue, [$n, {queue: $queue}]]}
    - {end: all, gives: {done: 1100}}
    - {requests: enqueue, gives: {count: {at_most: 12}}}
    - {requests: '^[^{]*(\{[^{]*){1001}', gives: {count: 0}}
    - {together: [32, enqueue, [$n, {queue: $queue}]], gives: {done: 32}}

- name: A shared request is no larger than a node accepts, and a large job has a request of its own
  nodes: [lossy]
  steps:
    - {begin: [80, enqueue, [$text(15000), {queue: $queue}]], beside: [[enqueue, [$text(70000), {queue: $queue, type: large}]]]}
    - {end: all, gives: {done: 81}}
    - {requests: enqueue, gives: {count: {at_most: 12}, bytes: {at_most: 1000000}}}
    - {requests: large, gives: {bytes: {at_least: 70000, at_most: 70100}}}

- name: A shared request with an unknown outcome is repeated as it was, even if the queue is full then
  nodes: [lossy]
  steps:
    - proxy:
        refusals:
          - {when: 'enqueue \[', raw: ""}
          - {when: 'enqueue \[', status: 503, headers: {Retry-After: "0"}, json: {code: queue_full, detail: it is full}}
    - {begin: [50, enqueue, [$n, {queue: $queue}]]}
    - {end: all, gives: {done: 50}}
    - {requests: 'enqueue \[', gives: {keys: [1, 1, 1], bodies: [1, 1, 1]}}

- name: A refusal that no job has caused is not repeated for each job of a shared request
  nodes: [lossy]
  steps:
    - {proxy: {refusals: [{always: true, status: 401, json: {code: invalid_token, detail: the token is wrong}}]}}
    - {begin: [100, enqueue, [1, {queue: $queue}]]}
    - {end: all, gives: {invalid_token: 100}}
    - {requests: enqueue, gives: {count: {at_most: 5}}}
    - {proxy: {refusals: [{always: true, status: 401}], requests: []}}
    - {begin: [100, enqueue, [1, {queue: $queue}]]}
    - {end: all, gives: {http_401: 100}}
    - {requests: enqueue, gives: {count: {at_most: 5}}}

- name: Each enqueue of a shared request gets the outcome that it would get on its own
  steps:
    - {enqueue: [old, {queue: $queue, unique_key: b, delay_seconds: 3600}]}
    - begin: [8, enqueue, [$n, {queue: $queue}]]
      beside:
        - [enqueue, [1, {queue: $queue, priority: -1}]]
        - [enqueue, [1, {queue: $queue, unique_key: b}]]
        - [enqueue, [new, {queue: $queue, unique_key: b, unique_replace: true}]]
        - [enqueue, [1, {queue: $queue}]]
    - end: all
      gives: {done: 11, invalid_field: 1}
      last: [{error: Refused, pointer: /priority, message: {like: ^/priority}}, {result: {duplicate: true, replaced: false}}, {result: {duplicate: true, replaced: true}}, {result: {duplicate: false}}]
