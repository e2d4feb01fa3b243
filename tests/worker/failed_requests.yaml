# What a worker does after a request about its jobs has failed. The workers in Python and in JavaScript are both tested
# with this table. cqueue/worker/engine/decisions.py explains the rules.
#
#   error           the class of the client's error and its code; `detail` is its text
#   timed_out       whether the client has given up waiting for the response; false unless given
#   parts           how many parts the request can be split into; 1 unless given
#   blocked_leases  for how many leases the request has failed although nodes answer extensions: 0 after the
#                   first such failure, and missing if nodes do not answer
#   if_never        what follows if the request can never pass: `fail_job` unless given, `give_up` for the failure that
#                   replaces such a request, and `drop` for progress and log lines, which do not get a whole lease
#   then            the decision

# -- The cluster is down, or asks for a later try.
- {error: [Unavailable, unreachable], then: repeat}
- {error: [Unavailable, unreachable], parts: 100, then: repeat}
- {error: [Unavailable, no_leader], parts: 100, then: repeat}
- {error: [Unavailable, no_leader], if_never: drop, then: repeat}
- {error: [Unavailable, overloaded], blocked_leases: 5, then: repeat}

# -- The token is refused. No job causes that, and the token's file may be renewed.
- {error: [Refused, invalid_token], then: repeat}
- {error: [Refused, unauthenticated], parts: 100, then: repeat}

# -- An operator can fix the refusal.
- {error: [Refused, insufficient_scope], then: repeat}
- {error: [Refused, insufficient_scope], parts: 2, then: split}
- {error: [Refused, insufficient_scope], if_never: drop, then: give_up}
- {error: [Refused, invalid_field], detail: "the queue a holds at most 2 jobs, but the report brings 3", then: repeat}
- {error: [Refused, headers_too_large], if_never: give_up, then: repeat}
- {error: [OutcomeUnknown, unsupported_transfer_coding], blocked_leases: 5, then: repeat}

# -- A node is too old for the request.
- {error: [Unavailable, not_upgraded], parts: 2, then: split}
- {error: [Unavailable, not_upgraded], then: repeat}
- {error: [Refused, invalid_field], detail: "/jobs/0/steps: unknown field", then: repeat}
- {error: [Refused, invalid_field], detail: "/enqueue/12/cost: unknown field", then: repeat}
- {error: [Unavailable, not_upgraded], if_never: drop, then: give_up}

# -- A node refuses the request, or the request is too large for a proxy.
- {error: [Refused, invalid_field], parts: 2, then: split}
- {error: [Refused, invalid_field], then: fail_job}
- {error: [Refused, invalid_field], detail: "/enqueue/0/colour: unknown field", then: fail_job}
- {error: [Refused, body_too_large], then: fail_job}
- {error: [Refused, http_413], parts: 1000, then: split}
- {error: [Refused, http_413], then: fail_job}
- {error: [Refused, forbidden], if_never: give_up, then: give_up}
- {error: [Refused, invalid_field], if_never: drop, then: give_up}

# -- The cause is unclear, and extensions fail, too: that is an outage, however long it lasts.
- {error: [OutcomeUnknown, no_answer], parts: 100, then: repeat}
- {error: [OutcomeUnknown, outcome_unknown], then: repeat}
- {error: [OutcomeUnknown, http_502], parts: 100, then: repeat}
- {error: [Refused, http_403], then: repeat}
- {error: [Refused, http_403], if_never: drop, then: repeat}
- {error: [Unavailable, http_429], parts: 100, then: repeat}

# -- The cause is unclear, but extensions are answered: a proxy blocks this request.
- {error: [OutcomeUnknown, no_answer], parts: 100, blocked_leases: 0, then: split}
- {error: [Refused, http_403], parts: 2, blocked_leases: 0, then: split}
- {error: [Unavailable, http_408], parts: 2, blocked_leases: 0, then: split}
- {error: [Refused, http_403], blocked_leases: 0, then: repeat}
- {error: [OutcomeUnknown, no_answer], blocked_leases: 0.9, then: repeat}
- {error: [OutcomeUnknown, no_answer], blocked_leases: 1, then: fail_job}
- {error: [Refused, http_403], blocked_leases: 1, then: fail_job}
- {error: [OutcomeUnknown, http_404], blocked_leases: 1.5, then: fail_job}
- {error: [OutcomeUnknown, internal], blocked_leases: 1, then: fail_job}
- {error: [Refused, http_403], blocked_leases: 0.5, if_never: give_up, then: repeat}
- {error: [Refused, http_403], blocked_leases: 1, if_never: give_up, then: give_up}
- {error: [Refused, http_403], blocked_leases: 0, if_never: drop, then: repeat} # an outage may just have ended
- {error: [Refused, http_403], blocked_leases: 0.01, if_never: drop, then: give_up}

# -- The request only times out. Another attempt may have a better link.
- {error: [OutcomeUnknown, no_answer], timed_out: true, then: repeat}
- {error: [OutcomeUnknown, no_answer], timed_out: true, parts: 2, blocked_leases: 1, then: split}
- {error: [OutcomeUnknown, no_answer], timed_out: true, blocked_leases: 0.9, then: repeat}
- {error: [OutcomeUnknown, no_answer], timed_out: true, blocked_leases: 1, then: fail_attempt}
- {error: [OutcomeUnknown, no_answer], timed_out: true, blocked_leases: 1, if_never: give_up, then: give_up}
