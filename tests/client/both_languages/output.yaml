# The output that handlers write, and that clients read. test_scenarios.py describes the format.

- name: Output arrives while the handler runs, and its last chunks come before its end
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: writes}], as: added}
    - {work: {queues: $queue}, beside: true, types: {writes: [{write: [a, b]}, {wait_for_go: true}, {write: [c]}]}}
    - {send: [GET, /jobs/$added.id/output, ""], eventually: true, gives: {events: [{value: a}, {value: b}]}}
    - {lose: 1}
    - {go: true}
    - {output: [$added], gives: {text: a b c, status: CONCLUDED, cut: false}}
    - {ended: true}

- name: After a failure and a sleep, the output is that of one successful call, in its order
  steps:
    - {enqueue: [1, {queue: $queue, type: writes, backoff: {seconds: 0}}], as: added}
    - work: {queues: $queue, until_empty: false}
      types:
        writes:
          - {write_attempt: true}
          - {step_of: [one, [{write_elsewhere: one}, {write_attempt: true}]]}
          - {write: [between]}
          - {catch: [{step_of: [given up, [{write: [half]}, {fail: odd}]]}]}
          - {step_of: [two, [{write: [two]}, {write_attempt: true}, {throw: once}]]}
          - {step_of: [three, [{write_for: [not repeated, ""]}]]}
          - {sleep: [rest, 0.05]}
          - {write: [last]}
    - {result: [$added]}
    - {stop: []}
    - {output: [$added], gives: {text: 5 one 1 between two 5 last, status: CONCLUDED, cut: false}}

- name: A job that writes too much goes on, and its readers learn that the output is cut
  steps:
    - {enqueue: [1, {queue: $queue, type: writes}], as: added}
    - {work: {queues: $queue}, types: {writes: [{write_long: 300}, {return: done}]}}
    - {result: [$added], gives: done}
    - {output: [$added], gives: {count: 104, status: CONCLUDED, cut: true}}

- name: Output that a node refuses does not fail the job, and is reported as cut
  nodes: [lossy]
  steps:
    - {enqueue: [1, {queue: $queue, type: writes}], as: added}
    - {proxy: {refusals: [{when: forbidden, always: true, status: 413}]}}
    - {work: {queues: $queue}, types: {writes: [{write: [a]}, {step: [one, 1]}, {write: [forbidden]}]}}
    - {output: [$added], gives: {text: a, status: CONCLUDED, cut: true}}

- name: A handler cannot write for a step that does not run
  steps:
    - {enqueue: [1, {queue: $queue, type: writes, max_attempts: 1}], as: added}
    - {work: {queues: $queue}, types: {writes: [{step: [one, 1]}, {write_for: [late, one]}]}}
    - {get: [$added], gives: {status: DEAD, errors: [{error: {like: '\bstep\b'}}]}}
