"""`GET /metrics`: the metrics of `cqueue.server.node.metrics.METRICS`, in Prometheus or OpenMetrics format.

Figures about queues come from the replicated state, one page of queues at a time, and cost nothing between scrapes. A
node that knows no leader leaves them out: `max by (queue)` would show jobs that ended long ago. All others are counted
as events happen, by the replica and by all workers of the node. No page blocks the replica, and no part of the text
blocks this worker, for more than a few milliseconds.
"""

import os
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import accumulate, chain
from pathlib import Path
from typing import Final

import gevent
from flask import Response
from msgspec import structs

import cqueue
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.queries import ListQuotas
from cqueue.server.core.types.results import QueueState, QuotaState
from cqueue.server.node import metrics
from cqueue.server.node.config import Settings
from cqueue.server.node.ipc import STATUS, TALLY, NodeStatus, decode_status
from cqueue.server.node.metrics import METRICS, OTHER, Histogram, Metric, Series, Tally
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import MONITORS, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import Tls
from cqueue.server.web.replica.client import STALE, ReplicaClient
from cqueue.server.web.replica.status import StatusReader, member_findings
from cqueue.server.web.routes.route_spec import REPLICA, Application, ResponseSpec, node_spec, route
from cqueue.server.web.schemas import queues
from cqueue.server.web.schemas.quotas import decode_quotas
from cqueue.status_problems import KINDS

Values = tuple[str, ...]
"""The label values of a sample, in the order of its metric's labels."""

Simple = tuple[str, Iterable[tuple[Values, float]]]
"""The name of a counter or a gauge, and its samples."""
Histograms = tuple[str, list[tuple[Values, Histogram]]]

PROMETHEUS: Final = "text/plain"
OPEN_METRICS: Final = "application/openmetrics-text"

QUEUES_AT_A_TIME: Final = 100
"""Queues in one query to the replica."""
TEXT_CHARS_AT_A_TIME: Final = 65_536
"""Characters written before other greenlets run."""
TURN_S: Final = 0.001
"""The pause between parts of the text. With 0, gevent would run only ready greenlets, and not poll the sockets."""

_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})

TOTALS: Final[dict[str, tuple[str, ...]]] = {
    "cqueue_jobs_enqueued_total": queues.EVENTS["enqueued"],
    "cqueue_jobs_dequeued_total": queues.EVENTS["dequeued"],
    "cqueue_jobs_concluded_total": queues.EVENTS["concluded"],
    "cqueue_jobs_failed_total": queues.EVENTS["failed"],
    "cqueue_jobs_retried_total": ("retry", "retry_now", "lose_lease"),
    "cqueue_jobs_dead_total": queues.EVENTS["died"],
    "cqueue_leases_expired_total": queues.EVENTS["leases_lost"],
}
"""The counters of a queue, and the events that each one counts."""


def add_routes(
    app: Application,
    replica: ReplicaClient,
    settings: Settings,
    access: Access,
    tls: Tls | None,
    *,
    reader: StatusReader,
) -> None:
    """Add the route to `app`. `access` and `tls` have the credentials whose ends the metrics show."""
    response = ResponseSpec("the metrics", (), (), (PROMETHEUS, OPEN_METRICS))

    @route(app, "GET /metrics", node_spec(response, *REPLICA, roles=MONITORS))
    def get_metrics(environ: Environ) -> Response:
        """Metrics of this node and its queues for Prometheus; docs/reference/metrics.md describes each one."""
        replica.counts.report()
        tally, status = metrics.decode(replica.ask(TALLY)[0]), decode_status(replica.ask(STATUS)[0])
        states = [] if status.leader is None else _queues(replica, environ, settings.metrics_labels_max)
        quotas = [] if status.leader is None else replica.query(environ, decode_quotas, ListQuotas(), STALE)[0].quotas
        simple = chain(
            _of_queues(states),
            _of_quotas(quotas),
            _of_node(status),
            _of_problems(reader, environ, status, {state.queue for state in states}),
            _of_disk(settings.data_dir),
            _of_credentials(settings, access, tls),
            _counted(tally, status),
        )
        histograms = _histograms(tally, principal_of(environ).queues)
        is_open = OPEN_METRICS in environ.get("HTTP_ACCEPT", "")
        text = _in_turns(_parts(simple, histograms, is_open=is_open))
        if is_open:
            return Response(f"{text}# EOF\n", content_type=f"{OPEN_METRICS}; version=1.0.0; charset=utf-8")
        return Response(text, content_type=f"{PROMETHEUS}; version=0.0.4; charset=utf-8")


def _in_turns(parts: Iterable[str]) -> str:
    """Join the parts, and let other greenlets run now and then."""
    text: list[str] = []
    chars = 0
    for part in parts:
        text.append(part)
        chars += len(part)
        if chars >= TEXT_CHARS_AT_A_TIME:
            chars = 0
            gevent.sleep(TURN_S)
    return "".join(text)


def _queues(replica: ReplicaClient, environ: Environ, labels_max: int) -> list[QueueState]:
    """Read the caller's queues from this node's state. All after the first `labels_max` are merged into `OTHER`."""
    shown: list[QueueState] = []
    rest: QueueState | None = None
    for page, _ in replica.queue_pages(environ, STALE, count=QUEUES_AT_A_TIME):
        for state in page:
            # A queue that is itself called `OTHER` is combined as well: two samples must not have the same labels.
            if state.queue != OTHER and len(shown) < labels_max:
                shown.append(state)
            else:
                rest = state if rest is None else _together(rest, state)
    return shown if rest is None else [*shown, structs.replace(rest, queue=OTHER)]


def _together(one: QueueState, other: QueueState) -> QueueState:
    """Combine two queues into one. It counts as paused, or as failing to push, if one of them does."""
    counts = {status: jobs + other.counts[status] for status, jobs in one.counts.items()}
    totals = {event: one.totals.get(event, 0) + other.totals.get(event, 0) for event in one.totals | other.totals}
    ready_ms = min(filter(None, (one.ready_ms, other.ready_ms)), default=0)
    return structs.replace(
        one,
        settings=other.settings if other.settings.paused else one.settings,
        counts=counts,
        totals=totals,
        push=other.push if _is_failing(other) else one.push,
        ready_ms=ready_ms,
        now_ms=max(one.now_ms, other.now_ms),
        bytes=one.bytes + other.bytes,
        runnable=one.runnable + other.runnable,
        parked=one.parked + other.parked,
    )


def _has_depth_limit(state: QueueState) -> bool:
    return state.settings.max_depth > 0 and state.queue != OTHER


def _of_queues(states: list[QueueState]) -> Iterator[Simple]:
    yield "cqueue_jobs", (((each.queue, status), jobs) for each in states for status, jobs in each.counts.items())
    for name, events in TOTALS.items():
        yield name, [((each.queue,), sum([each.totals.get(event, 0) for event in events])) for each in states]
    ages_s = (((each.queue,), (each.now_ms - each.ready_ms) / 1000 if each.ready_ms else 0) for each in states)
    yield "cqueue_queue_oldest_job_age_seconds", ages_s
    yield "cqueue_queue_runnable_jobs", (((each.queue,), each.runnable) for each in states)
    yield "cqueue_queue_parked_jobs", (((each.queue,), each.parked) for each in states)
    yield "cqueue_queue_bytes", (((each.queue,), each.bytes) for each in states)
    limited = filter(_has_depth_limit, states)
    yield "cqueue_queue_depth_allowed", [((each.queue,), each.settings.max_depth) for each in limited]
    yield "cqueue_queue_paused", (((each.queue,), int(each.settings.paused)) for each in states)
    yield "cqueue_queue_push_failing", (((each.queue,), int(_is_failing(each))) for each in states)


def _of_quotas(quotas: list[QuotaState]) -> Iterator[Simple]:
    yield "cqueue_quota_used_bytes", [((each.pattern,), each.bytes - each.deletable_bytes) for each in quotas]
    yield "cqueue_quota_allowed_bytes", [((each.pattern,), each.max_bytes) for each in quotas]


def _is_failing(state: QueueState) -> bool:
    return state.push is not None and state.push.state != "taking"


def _of_node(status: NodeStatus) -> Iterator[Simple]:
    for name, value in (
        ("cqueue_raft_is_leader", status.role == "leader"),
        ("cqueue_raft_has_leader", status.leader is not None),
        ("cqueue_raft_term", status.term),
        ("cqueue_raft_commit_index", status.commit_index),
        ("cqueue_raft_applied_index", status.applied_index),
        ("cqueue_node_excluded", status.is_excluded),
        ("cqueue_members_differing", len(status.differing)),
    ):
        yield name, [((), int(value))]
    yield "cqueue_disk_required_bytes", [((), status.disk_required_bytes)] if status.disk_required_bytes else []
    yield "cqueue_disk_low", [((), int(status.disk_low))]
    yield "cqueue_accepts_jobs", [] if status.leader is None else [((), int(status.accepts_jobs))]
    capacity = {} if status.leader is None else status.capacity
    yield "cqueue_capacity_used", [((name,), used) for name, (used, _) in capacity.items()]
    yield "cqueue_capacity_allowed", [((name,), allowed) for name, (_, allowed) in capacity.items()]
    offset_ms = status.clock_offset_ms
    yield "cqueue_clock_offset_seconds", [] if offset_ms is None else [((), offset_ms / 1000)]
    yield "cqueue_build_info", [((cqueue.__version__,), 1)]


def _of_problems(reader: StatusReader, environ: Environ, status: NodeStatus, queues: set[str]) -> Iterator[Simple]:
    """Count the problems by code, and for these `queues`. Without a leader, a node knows only those of the members."""
    found = reader.read(environ, STALE)[0].problems if status.leader else member_findings(status, principal_of(environ))
    counts = Counter([each.code for each in found])
    yield "cqueue_problems", [((code, kind.severity), counts[code]) for code, kind in KINDS.items()]
    with_subject = [each for each in found if each.subject]
    of_queues = [each for each in with_subject if KINDS[each.code].scope == "queue"]
    by_queue = Counter([(each.subject if each.subject in queues else OTHER, each.code) for each in of_queues])
    yield "cqueue_queue_problems", [((*key, KINDS[key[1]].severity), count) for key, count in by_queue.items()]


def _of_disk(data_dir: str) -> Iterator[Simple]:
    """Size and free space of the file system of the data directory, as available to this process."""
    found = os.statvfs(data_dir) if data_dir else None
    yield "cqueue_disk_free_bytes", [((), found.f_bavail * found.f_frsize)] if found else []
    yield "cqueue_disk_size_bytes", [((), found.f_blocks * found.f_frsize)] if found else []


def _of_credentials(settings: Settings, access: Access, tls: Tls | None) -> Iterator[Simple]:
    ends = {} if tls is None else {"http": tls.valid_until}
    if settings.raft_tls_cert:
        from cryptography.x509 import load_pem_x509_certificate  # noqa: PLC0415 - only needed with TLS

        # The replica reads this file for each new link. It may be missing for a moment while it is renewed.
        with suppress(OSError, ValueError):
            ends["raft"] = load_pem_x509_certificate(Path(settings.raft_tls_cert).read_bytes()).not_valid_after_utc
    yield "cqueue_certificate_expiry_timestamp_seconds", [((port,), end.timestamp()) for port, end in ends.items()]
    expiry_s = access.next_expiry_s()
    yield "cqueue_token_expiry_timestamp_seconds", [] if expiry_s is None else [((), expiry_s)]
    yield "cqueue_reload_failed", [((), int(access.reload_failed))]


def _counted(tally: Tally, status: NodeStatus) -> Iterator[Simple]:
    for name, found in (
        ("cqueue_raft_leader_changes_total", tally.counts),
        ("cqueue_fenced_total", tally.counts),
        ("cqueue_deduplicated_total", tally.counts),
        ("cqueue_http_requests_total", tally.counts),
        ("cqueue_schedule_slots_total", tally.counts),
        ("cqueue_schedules", tally.levels),
        ("cqueue_schedule_oldest_slot_age_seconds", tally.levels),
        ("cqueue_consumers_waiting", tally.levels),
    ):
        is_known = METRICS[name].of == "node" or status.leader is not None
        yield name, sorted((dict.fromkeys(METRICS[name].known, 0) | _of(name, found)).items()) if is_known else []


def _histograms(tally: Tally, patterns: Reach | None) -> Iterator[Histograms]:
    """Samples of the histograms in the tally. If they have a `queue` label, only for queues that match `patterns`."""
    for name, metric in METRICS.items():
        if metric.kind == "histogram":
            found = {given: Histogram.of(name) for given in metric.known} | _of(name, tally.histograms)
            if patterns is not None and "queue" in metric.labels:
                named = {given: one for given, one in found.items() if given[0] != OTHER}
                found = {given: one for given, one in named.items() if reaches(patterns, given[0])}
            yield name, sorted(found.items())


def _of[T](name: str, found: dict[Series, T]) -> dict[Values, T]:
    return {series[1:]: value for series, value in found.items() if series[0] == name}


# -- text ----------------------------------------------------------------------------------------
# prometheus_client takes 6 µs for each sample, these functions less than a tenth of that, which matters on a node with
# thousands of queues. The tests parse the output with that library. Sources: Prometheus, exposition formats, 0.0.4;
# OpenMetrics 1.0.


def _parts(simple: Iterable[Simple], histograms: Iterable[Histograms], *, is_open: bool) -> Iterator[str]:
    """Yield the metrics text in small parts: as OpenMetrics if `is_open`, else in the format of Prometheus."""
    for name, samples in simple:
        yield _head(name, is_open=is_open)
        for given, value in samples:
            yield f"{name}{_braces(_labels(METRICS[name], given))} {value!r}\n"
    for name, counted in histograms:
        yield _head(name, is_open=is_open)
        yield from _histogram_lines(name, METRICS[name], counted)


def _histogram_lines(name: str, metric: Metric, samples: list[tuple[Values, Histogram]]) -> Iterator[str]:
    ends = [f'le="{bound}"}} ' for bound in (*metric.bounds, "+Inf")]
    for given, histogram in samples:
        labels = _labels(metric, given)
        bucket = f"{name}_bucket{{{labels}," if labels else f"{name}_bucket{{"
        so_far = list(accumulate(histogram.counts))
        yield "".join([f"{bucket}{end}{count}\n" for end, count in zip(ends, so_far, strict=True)])
        braces = _braces(labels)
        yield f"{name}_count{braces} {so_far[-1]}\n{name}_sum{braces} {histogram.sum!r}\n"


def _head(name: str, *, is_open: bool) -> str:
    family = name.removesuffix("_total") if is_open else name
    return f"# HELP {family} {METRICS[name].help}\n# TYPE {family} {METRICS[name].kind}\n"


def _labels(metric: Metric, given: Values) -> str:
    return ",".join(
        [f'{label}="{value.translate(_ESCAPES)}"' for label, value in zip(metric.labels, given, strict=True)]
    )


def _braces(labels: str) -> str:
    return f"{{{labels}}}" if labels else ""
