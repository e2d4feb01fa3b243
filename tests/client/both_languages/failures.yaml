# The calls of a client through proxies, and to nodes that fail.
# test_scenarios.py describes the format.

# -- proxies

- name: A request that a proxy has not passed on is repeated, even without keys
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {proxy: {refusals: [{status: 408}, {status: 425, headers: {Retry-After: "Wed, 21 Oct 2026 07:28:00 GMT"}}, {status: 429, headers: {Retry-After: "0"}}]}}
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
    - {proxy: {losing: 1, refusals: [{status: 429, headers: {Retry-After: "3600"}}]}}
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

- name: An answer is read in chunks, after an interim answer, compressed, and until the end of its connection
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - proxy:
        refusals:
          - {raw: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n{\"i\r\n5\r\nd\":1}\r\n0\r\n\r\n", stays: true}
          - {raw: "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":2}", stays: true}
          - {gzip: '{"id":3}'}
          - {raw: "HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{\"id\":4}"}
    - {enqueue: [1, {queue: $queue}], gives: {id: 1}}
    - {enqueue: [2, {queue: $queue}], gives: {id: 2}}
    - {enqueue: [3, {queue: $queue}], gives: {id: 3}}
    - {enqueue: [4, {queue: $queue}], gives: {id: 4}}
    - {enqueue: [5, {queue: $queue}], as: added}
    - {get: [$added], gives: {payload: 5}}

- name: The second of two answers to one request is not taken for the answer to the next request
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - proxy:
        refusals:
          - {raw: "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":1}HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":2}", stays: true}
          - {raw: "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"id\":3}"}
    - {enqueue: [1, {queue: $queue}], gives: {id: 1}}
    - {enqueue: [2, {queue: $queue}], gives: {id: 3}}

- name: A broken answer leaves the outcome unknown, and its request is not sent again
  nodes: [lossy]
  settings: {keys: false}
  steps:
    - {enqueue: [1, {queue: $queue}]}
    - proxy:
        refusals:
          - {raw: ""}
          - {raw: "SSH-2.0-OpenSSH\r\n"}
          - {raw: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n"}
          - {raw: "HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: 8\r\n\r\n{\"id\":1}"}
    - &broken {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: no_answer}}
    - *broken
    - *broken
    - *broken
    - {seen: {requests: 5, connections: 4}}

- name: An error of TLS within an answer leaves the outcome unknown
  nodes: [lossy]
  tls: true
  steps:
    - {open: [$nodes, {ca_file: $certificates/ca.pem, cert_file: $certificates/client.pem, key_file: $certificates/client.key, keys: false}]}
    - proxy:
        refusals:
          - {raw: "", unencrypted: no record of TLS, stays: true}
          - {raw: "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{", unencrypted: no record of TLS, stays: true}
    - &garbled {enqueue: [1, {queue: $queue}], raises: {error: OutcomeUnknown, code: no_answer}}
    - *garbled
    - {seen: {requests: 2, connections: 2}}

# -- nodes that fail

- name: A node that cannot be reached is skipped
  nodes: [closed, node]
  steps:
    - {enqueue: [1, {queue: $queue}]}
    - {dequeue: [{queue: $queue}], gives: {payload: 1}}

- name: A node that falls silent is skipped, and the request takes effect once
  nodes: [lossy, node]
  settings: {answer_s: 1}
  steps:
    - {proxy: {refusals: [{held: true}]}}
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
