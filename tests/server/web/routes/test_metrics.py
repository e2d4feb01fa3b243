"""`GET /metrics`: each metric, and that all workers report the same values."""

from __future__ import annotations

import math
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, get_args

import pytest
import urllib3
from msgspec import structs
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_open_metrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

import cqueue
from cqueue.server.core.types.jobs import STATUSES
from cqueue.server.core.types.schedules import Outcome
from cqueue.server.node import metrics
from cqueue.server.node.metrics import METRICS, Tally
from cqueue.server.web.routes.metrics import QUEUES_AT_A_TIME, TEXT_CHARS_AT_A_TIME
from tests.server.web.callers import Callers, given_secured_app_with_replica
from tests.server.web.routes.samples import Shown, samples_of
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.stream.client import StreamClient
from tests.server.web.web import ANSWER_S, Web
from tests.support import eventually

OPEN_METRICS: Final = "application/openmetrics-text; version=1.0.0"


def shown_by(web: Web) -> Shown:
    """Its current samples."""
    return samples_of(web.send("GET", "/metrics").body.decode())


def requests_between(before: Shown, after: Shown) -> Shown:
    """{labels: requests that were counted between two scrapes}, without the scrapes."""
    name = "cqueue_http_requests_total"
    return {
        labels: count - before.get(name + labels, 0)
        for labels, count in ((key.removeprefix(name), after[key]) for key in after if key.startswith(name))
        if "/metrics" not in labels and count != before.get(name + labels, 0)
    }


def given_jobs_counted(replica: StandInReplica, *queues: str) -> None:
    """Report a job of each queue to the replica, with the times that it waited and ran."""
    tally = Tally()
    for queue in queues:
        for name in ("cqueue_job_wait_seconds", "cqueue_job_run_seconds", "cqueue_job_consumer_wait_seconds"):
            tally.observe((name, queue, "A"), 0.3)
    replica.tallies.report("test", metrics.encode(tally))


def test_every_metric_of_the_table_is_shown_with_its_labels(web: Web, replica: StandInReplica) -> None:
    """And no metric that is not in the table."""
    web.given_job_in_progress()
    given_jobs_counted(replica, "default")
    web.send("PATCH", "/queues/default", {"max_depth": 10})
    web.send("POST", "/queues/default/pause")
    web.send("PUT", "/quotas/*", {"max_bytes": 10_000})
    replica.status = structs.replace(replica.status, capacity={"jobs": (1, 100)})
    web.send("GET", "/metrics")
    families = {family.name: family for family in parse_text(web.send("GET", "/metrics").body.decode())}
    assert families.keys() == {
        name.removesuffix("_total") if metric.kind == "counter" else name for name, metric in METRICS.items()
    }
    for name, metric in METRICS.items():
        family = families[name.removesuffix("_total") if metric.kind == "counter" else name]
        assert (family.type, family.documentation) == (metric.kind, metric.help)
        if (
            name != "cqueue_certificate_expiry_timestamp_seconds"
        ):  # tests/server/web/auth/test_on_nodes.py has a node with TLS
            assert {label for sample in family.samples for label in sample.labels} - {"le"} == set(metric.labels), name


def test_the_metrics_of_a_queue_agree_with_the_state(web: Web, replica: StandInReplica) -> None:
    """Jobs by status, totals of events, and the age of the oldest job."""
    web.given_jobs(5, queue="mail", max_attempts=2)
    web.given_jobs(queue="mail", delay_seconds=60)
    jobs = web.send("POST", "/jobs/dequeue", {"queue": "mail", "count": 4, "lease_seconds": 1}).json["jobs"]
    web.send("POST", f"/jobs/{jobs[0]['id']}/conclude")
    web.send("POST", f"/jobs/{jobs[1]['id']}/fail", {"retryable": False})
    web.send("POST", f"/jobs/{jobs[2]['id']}/fail", {"retry_in_seconds": 60})
    replica.clock_ahead_ms += 5_000
    web.send("POST", "/queues/mail/pause")
    shown = shown_by(web)
    counts = dict.fromkeys(STATUSES, 0) | {"QUEUED": 2, "SCHEDULED": 2, "CONCLUDED": 1, "DEAD": 1}
    assert counts == {status: shown[f'cqueue_jobs{{queue="mail",state="{status}"}}'] for status in STATUSES}
    totals = {"enqueued": 6, "dequeued": 4, "concluded": 1, "failed": 2, "retried": 2, "dead": 1}
    assert totals == {name: shown[f'cqueue_jobs_{name}_total{{queue="mail"}}'] for name in totals}
    assert shown['cqueue_leases_expired_total{queue="mail"}'] == 1
    assert shown['cqueue_queue_paused{queue="mail"}'] == 1
    assert 5 <= shown['cqueue_queue_oldest_job_age_seconds{queue="mail"}'] < 5 + ANSWER_S


def test_the_age_of_the_oldest_job_grows_without_any_operation(web: Web, replica: StandInReplica) -> None:
    """So that an alert detects that no consumer works. Without waiting jobs the age is 0."""
    web.given_jobs()
    replica.clock_ahead_ms += 3_600_000
    assert 3_600 <= shown_by(web)['cqueue_queue_oldest_job_age_seconds{queue="default"}'] < 3_700
    web.send("POST", "/jobs/dequeue")
    assert shown_by(web)['cqueue_queue_oldest_job_age_seconds{queue="default"}'] == 0


def test_schedules_are_counted_by_state_and_their_slots_by_outcome(web: Web, replica: StandInReplica) -> None:
    """An outcome that has not occurred is 0, so that its first occurrence is an increase."""
    for name in ("nightly", "hourly", "off"):
        web.send("PUT", f"/schedules/{name}", {"every_seconds": 60})
    web.send("POST", "/schedules/off/pause")
    replica.tallies.count_occurrences(["enqueued", "missed", "enqueued"])
    shown = {name: value for name, value in shown_by(web).items() if name.startswith("cqueue_schedule")}
    slots = dict.fromkeys(get_args(Outcome), 0) | {"enqueued": 2, "missed": 1}
    assert shown == {
        'cqueue_schedules{state="active"}': 2,
        'cqueue_schedules{state="paused"}': 1,
        "cqueue_schedule_oldest_slot_age_seconds": 0,
        **{f'cqueue_schedule_slots_total{{outcome="{outcome}"}}': count for outcome, count in slots.items()},
    }


def test_the_raft_state_and_the_version_of_the_node_are_shown(web: Web) -> None:
    """With the same values as in `GET /cluster`."""
    shown = shown_by(web)
    names = ("is_leader", "has_leader", "term", "commit_index", "applied_index")
    assert {name: shown[f"cqueue_raft_{name}"] for name in names} == dict(zip(names, (1, 1, 3, 7, 7), strict=True))
    assert shown[f'cqueue_build_info{{version="{cqueue.__version__}"}}'] == 1


def test_a_node_without_a_leader_exports_nothing_of_the_queues(web: Web, replica: StandInReplica) -> None:
    """Its jobs may have ended long ago, and `max by (queue)` would show them for ever."""
    web.given_jobs(queue="mail")
    web.send("PUT", "/schedules/nightly", {"every_seconds": 60})
    replica.status = structs.replace(replica.status, leader=None)
    families = {family.name: family.samples for family in parse_text(web.send("GET", "/metrics").body.decode())}
    of_queues = [name.removesuffix("_total") for name, metric in METRICS.items() if metric.of == "queue"]
    assert not [sample for name in (*of_queues, "cqueue_accepts_jobs") for sample in families[name]]
    assert [sample.value for sample in families["cqueue_raft_has_leader"]] == [0]
    assert families["cqueue_consumers_waiting"]


def test_requests_are_counted_by_route_method_and_status(web: Web) -> None:
    """Also if they are refused. Variables in paths are not labels."""
    before = shown_by(web)
    web.given_job_in_progress()
    web.send("GET", "/jobs/1")
    web.send("GET", "/jobs/999")
    web.request("PUT", "/jobs/enqueue", b"{", {"Content-Type": "application/json"})
    web.request("PUT", "/jobs/enqueue", b"{}", {"Content-Type": "application/json", "Origin": "http://evil.example"})
    web.request("POST", "/jobs/1/conclude")
    after = shown_by(web)
    assert requests_between(before, after) == {
        '{code="201",method="PUT",route="/jobs/enqueue"}': 1,
        '{code="400",method="PUT",route="/jobs/enqueue"}': 1,
        '{code="403",method="PUT",route="none"}': 1,
        '{code="200",method="POST",route="/jobs/dequeue"}': 1,
        '{code="200",method="GET",route="/jobs/{id}"}': 1,
        '{code="404",method="GET",route="/jobs/{id}"}': 1,
        '{code="200",method="POST",route="/jobs/{id}/conclude"}': 1,
    }
    of_job = 'cqueue_http_request_duration_seconds_count{method="GET",route="/jobs/{id}"}'
    assert after[of_job] - before.get(of_job, 0) == 2


def test_clients_cannot_create_labels(web: Web) -> None:
    """Unknown paths and methods have a common label; a known method keeps its name on an unknown path."""
    before = shown_by(web)
    for number in range(3):
        web.request(f"MADEUP{number}", f"/made/up/{number}", None, {"Host": f"h{number}"})
    web.request("PURGE", "/jobs/enqueue")
    web.request("DELETE", "/made/up")
    assert requests_between(before, shown_by(web)) == {
        '{code="404",method="DELETE",route="none"}': 1,
        '{code="404",method="other",route="none"}': 3,
        '{code="405",method="other",route="none"}': 1,
    }


def test_waiting_consumers_are_counted(web: Web, replica: StandInReplica) -> None:
    """By transport: a dequeue with a `wait`, its own or that of its queue, or a WebSocket with credit left."""
    names = {way: f'cqueue_consumers_waiting{{transport="{way}"}}' for way in ("http", "websocket")}

    def waiting(http: int, websocket: int) -> bool:
        shown = shown_by(web)
        return (shown[names["http"]], shown[names["websocket"]]) == (http, websocket)

    streams = 'cqueue_http_requests_total{code="101",method="GET",route="/stream"}'
    before = shown_by(web).get(streams, 0)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1})
        eventually(lambda: waiting(0, 1))
        with ThreadPoolExecutor() as threads:
            wish = {"queue": "other", "wait": 60}
            web.send("PATCH", "/queues/other", {"wait_seconds": 60})
            consumers = [threads.submit(web.send, "POST", "/jobs/dequeue", {"queue": "other"})]
            eventually(lambda: waiting(1, 1))
            consumers.append(threads.submit(web.send, "POST", "/jobs/conclude", {"ids": [9], "next": wish}))
            eventually(lambda: waiting(2, 1))
            web.given_jobs(2, queue="other")
            assert [consumer.result(ANSWER_S).status for consumer in consumers] == [200, 200]
        eventually(lambda: waiting(0, 1))
        web.given_jobs()
        client.jobs(1)
        eventually(lambda: waiting(0, 0))
    eventually(lambda: shown_by(web).get(streams, 0) == before + 1)


def test_a_client_that_accepts_openmetrics_gets_it(web: Web) -> None:
    """Other clients get the older text format of Prometheus."""
    web.given_jobs()
    reply = web.send("GET", "/metrics", accept=OPEN_METRICS)
    assert reply.headers["Content-Type"].startswith(OPEN_METRICS)
    assert {family.name for family in parse_open_metrics(reply.body.decode())} >= {"cqueue_jobs", "cqueue_fenced"}
    assert web.send("GET", "/metrics").headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"


@pytest.mark.parametrize("accept", ["", OPEN_METRICS])
def test_many_queues_are_all_shown(web: Web, accept: str) -> None:
    """Also if they need several queries and several parts of the response. Each is shown once; names are escaped."""
    count = max(QUEUES_AT_A_TIME, TEXT_CHARS_AT_A_TIME // 200) + 10
    names = [f'q{number}"\\' for number in range(count)]
    web.send("PUT", "/jobs/enqueue", [{"queue": name} for name in names])
    text = web.send("GET", "/metrics", accept=accept).body.decode()
    assert text.count("# TYPE cqueue_jobs gauge") == 1
    parse = parse_open_metrics if accept else parse_text
    jobs = next(family for family in parse(text) if family.name == "cqueue_jobs")
    shown = [(sample.labels["queue"], sample.labels["state"]) for sample in jobs.samples]
    assert sorted(shown) == sorted((name, status) for name in names for status in STATUSES)


@pytest.mark.usefixtures("subprocesses")
def test_queues_beyond_the_limit_are_shown_together(own_replica: StandInReplica) -> None:
    """The last ones by name have the label `other`, with their sums and their oldest job, like a queue of that name."""
    web = Web(own_replica, own_replica.path.parent, {"metrics_labels_max": 2})
    web.start()
    try:
        for queue, jobs in (("a", 1), ("other", 2), ("b", 3), ("c", 4), ("d", 5)):
            web.given_jobs(jobs, queue=queue)
            own_replica.clock_ahead_ms += 1_000
        web.send("POST", "/queues/c/pause")
        shown = shown_by(web)
    finally:
        web.stop()
    assert {name: value for name, value in shown.items() if "QUEUED" in name} == {
        'cqueue_jobs{queue="a",state="QUEUED"}': 1,
        'cqueue_jobs{queue="b",state="QUEUED"}': 3,
        'cqueue_jobs{queue="other",state="QUEUED"}': 2 + 4 + 5,
    }
    assert shown['cqueue_jobs_enqueued_total{queue="other"}'] == 2 + 4 + 5
    assert shown['cqueue_queue_paused{queue="other"}'] == 1
    assert 4 <= shown['cqueue_queue_oldest_job_age_seconds{queue="other"}'] < 4 + ANSWER_S


@pytest.mark.usefixtures("subprocesses")
def test_the_disk_under_the_data_directory_is_shown(own_replica: StandInReplica, tmp_path: Path) -> None:
    """Only if the node has a data directory."""
    web = Web(own_replica, own_replica.path.parent, {"data_dir": str(tmp_path)})
    web.start()
    try:
        shown = shown_by(web)
    finally:
        web.stop()
    assert 0 <= shown["cqueue_disk_free_bytes"] <= shown["cqueue_disk_size_bytes"] == shutil.disk_usage(tmp_path).total


def test_without_its_replica_a_node_returns_no_metrics(own_web: Web, own_replica: StandInReplica) -> None:
    """503: a failed scrape is better than incomplete metrics."""
    own_replica.stop()
    reply = eventually(lambda: (given := own_web.send("GET", "/metrics")).status == 503 and given)
    assert reply.json["code"] == "not_ready"


def test_a_viewer_of_some_queues_sees_no_others(own_replica: StandInReplica, tmp_path: Path) -> None:
    """As in `GET /queues`. Every viewer sees the metrics of the node."""
    callers = Callers(tmp_path)
    callers.add("all", "admin")
    callers.add("some", "viewer", queues=("mail-*",))
    with given_secured_app_with_replica(callers, own_replica) as secured:
        secured.call("all", "PUT", "/jobs/enqueue", [{"queue": "mail-a"}, {"queue": "images"}])
        given_jobs_counted(own_replica, "mail-a", "images", "other")
        text = secured.call("some", "GET", "/metrics").get_data(as_text=True)
    assert {
        sample.labels["queue"] for family in parse_text(text) for sample in family.samples if "queue" in sample.labels
    } == {"mail-a"}
    assert 'cqueue_job_wait_seconds_count{queue="mail-a"' in text
    assert "cqueue_raft_term 3\n" in text


@pytest.fixture
def two_workers(own_replica: StandInReplica) -> Iterator[Web]:
    """A web with two workers."""
    web = Web(own_replica, own_replica.path.parent, {"workers": 2})
    try:
        web.start()
        eventually(lambda: len(web.worker_pids()) == 2)
        yield web
    finally:
        web.stop()


def _served_by(web: Web) -> Iterator[urllib3.HTTPConnectionPool]:
    """Clients that each keep one connection, and so stay with one worker."""
    while True:
        yield urllib3.HTTPConnectionPool("127.0.0.1", web.port, maxsize=1, retries=False, timeout=ANSWER_S)


@pytest.mark.usefixtures("subprocesses")
def test_both_workers_return_the_same_totals(two_workers: Web) -> None:
    """They include the requests of both workers, each counted once."""
    name = 'cqueue_http_requests_total{code="201",method="PUT",route="/jobs/enqueue"}'
    for _, caller in zip(range(16), _served_by(two_workers), strict=False):
        with caller:
            assert caller.request("PUT", "/jobs/enqueue").status == 201

    def told() -> set[float]:
        texts = []
        for _, caller in zip(range(16), _served_by(two_workers), strict=False):
            with caller:
                texts.append(caller.request("GET", "/metrics").data.decode())
        return {samples_of(text).get(name, math.nan) for text in texts}

    eventually(lambda: told() == {16}, within_s=ANSWER_S)
