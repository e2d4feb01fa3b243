"""Classifies every error code with which a node can refuse a worker's report.

    outage      passes by itself, or with a renewed token. The worker keeps the lease, and sends the report again
    fixable     an operator can fix it. The worker does the same, and logs the remedy; see also `refused_reports`
    no_capacity the jobs that the report adds do not fit now. Their job is released, so that the queue can drain
    lost        the worker no longer holds the job
    content     the handler's own data is invalid or beyond a limit, so the job becomes DEAD

`make contract` copies both tables to the Node.js package, and a test compares the codes with those of the routes.
"""

from collections.abc import Mapping
from typing import Final, Literal

Kind = Literal["outage", "fixable", "no_capacity", "lost", "content"]

BEYOND_MAX_DEPTH: Final = "beyond_max_depth"
"""The worker's code for the `invalid_field` with which a node refuses more next jobs than an empty queue holds."""
_PROXY: Final = "make the proxy in front of the nodes pass the worker's requests on unchanged"

REMEDIES: Final[Mapping[str, str]] = {
    "insufficient_scope": (
        "give the worker's token the roles consumer and producer, and the queues of all jobs that its handlers add"
    ),
    "too_many_queues": "delete the queues that you do not need",
    "several_clusters": "move the queues and shared limits of this job and of the jobs that it adds into one cluster",
    BEYOND_MAX_DEPTH: "raise the max_depth of that queue",
    "headers_too_large": "use a shorter token, or let the proxy in front of the nodes add fewer headers",
    "invalid_http": _PROXY,
    "method_not_allowed": _PROXY,
    "origin_not_allowed": _PROXY,
    "unsupported_media_type": _PROXY,
    "unsupported_transfer_coding": _PROXY,
    "uri_too_long": _PROXY,
}

_CODES: Final[Mapping[Kind, tuple[str, ...]]] = {
    "outage": (
        "no_leader",
        "not_ready",
        "shutting_down",
        "overloaded",
        "index_not_reached",
        "outcome_unknown",
        "too_slow",
        "keys_full",
        "key_reused",
        "too_many_requests",
        "too_many_failures",
        "unauthenticated",
        "invalid_token",
    ),
    "fixable": tuple(REMEDIES),
    "no_capacity": ("queue_full", "disk_full", "not_upgraded", "unique_key_taken"),
    "lost": ("lease_lost", "not_in_progress", "gone", "not_found"),
    "content": (
        "invalid_json",
        "invalid_field",
        "body_too_large",
        "steps_full",
        "parent_not_found",
        "token_required",
        "step_exists",
        "step_not_found",
        "internal",  # only after it has met the same report for a whole lease, while extensions passed
    ),
}

REFUSALS: Final[Mapping[str, Kind]] = {code: kind for kind, codes in _CODES.items() for code in codes}
NO_CAPACITY: Final = frozenset(_CODES["no_capacity"])
LOST: Final = frozenset(_CODES["lost"])
