"""Celery's workers and callers with a served node."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from cqueue import Client
from tests.celery.conftest import VERSIONS, OpenShop, holder_of, job_of, url_of
from tests.harness.fixtures import StartNode
from tests.harness.https import DevCa
from tests.harness.processes import CQUEUE, START_S, Node, Ports
from tests.server.web.clusters.two_clusters import Two
from tests.support import eventually

pytestmark = [pytest.mark.celery, pytest.mark.gate("nodes")]


@pytest.mark.parametrize(
    ("version", "pool"),
    [
        *(pytest.param(version, "prefork", marks=pytest.mark.release) for version in VERSIONS[:-1]),
        pytest.param(VERSIONS[-3], "threads", marks=pytest.mark.release),
        pytest.param(VERSIONS[-2], "solo", marks=pytest.mark.release),
        (VERSIONS[-1], "prefork"),
        (VERSIONS[-1], "gevent"),
    ],
)
def test_jobs_end_as_their_tasks_do(version: str, pool: str, node: Node, client: Client, open_shop: OpenShop) -> None:
    """Also a retry, a requeue, an expiry, a redrive, commands and events, and a stop that leaves no job held."""
    released = {"broker_transport": "cqueue.celery:Transport"}
    settings = {"result_backend": url_of(node)} if pool in {"prefork", "gevent"} else released
    shop = open_shop(url_of(node), repr(settings), version)
    calls = "add.delay(2, 3), needs.delay('file'), twice.delay(), requeues.delay(), app.send_task('unknown')"
    added, failed, retried, requeued, unknown = shop(f"[each.id for each in ({calls})]")
    expired = shop("add.apply_async((7, 7), expires=0.001).id")
    worker = shop.worker(pool)

    assert [shop(f"outcome({each!r})") for each in (added, retried, requeued)] == [
        "SUCCESS 5",
        "SUCCESS 1",
        "SUCCESS 'again'",
    ]
    assert shop(f"outcome({expired!r})").startswith("REVOKED")
    job = job_of(client, added)
    assert (job.type, job.payload["args"], job.result) == ("add", "(2, 3)", {"state": "SUCCESS"})
    assert [job_of(client, each).result["state"] for each in (retried, expired)] == ["SUCCESS", "REVOKED"]
    assert "'unknown'" in job_of(client, unknown, ["DEAD"]).errors[-1].error
    job = job_of(client, failed, ["DEAD"])
    assert "in needs" in job.errors[-1].error
    assert "FileNotFoundError" in job.errors[-1].error
    (shop.folder / "file").write_text("there")
    client.redrive(job)
    job_of(client, failed, ["CONCLUDED"])
    assert shop(f"outcome({failed!r})") == "SUCCESS 'there'"

    assert shop("outcome(chord([add.s('a', 'b'), twice.s()], add.s([])).delay().id)") == "SUCCESS ['ab', 1]"
    waiting = job_of(client, shop("needs_later.delay('other').id"), ["SCHEDULED"])
    assert "in needs" in waiting.errors[-1].error
    assert waiting.errors[-1].error.splitlines()[-1].startswith("FileNotFoundError")

    assert [*shop(f"app.control.ping(timeout={START_S}, limit=1)")[0].values()] == [{"ok": "pong"}]
    assert shop("first_event('worker-heartbeat')['pid']") == worker.pid
    shop(f"app.control.add_consumer('extra', reply=True, timeout={START_S}, limit=1)")
    shop(f"app.control.add_consumer('no/name', reply=True, timeout={START_S}, limit=1)")
    eventually(lambda: "queues_left_out" in worker.log)
    assert shop("outcome(twice.apply_async(queue='extra').id)") == "SUCCESS 1"
    assert worker.stop() == 0
    assert client.count_jobs(queue="celery", status=["QUEUED", "IN_PROGRESS"]) == 0
    assert shop.ran == ["2", "a", "['ab',", "1]"]
    assert "Traceback" not in worker.log.partition("Warm shutdown")[2]


def test_the_node_keeps_countdowns_priorities_and_revokes(node: Node, client: Client, open_shop: OpenShop) -> None:
    """No worker is up meanwhile. A countdown can be shortened on the node. Unread messages are no trouble."""
    shop = open_shop(url_of(node))
    later = shop("add.apply_async((20, 0), countdown=3600).id")
    shop("[add.apply_async((number, 0), priority=number) for number in (4, 1, 9, 0, 5, 2)]")
    one, *many = shop("[add.delay(-1, 0).id for _ in range(8)]")
    assert shop(f"app.control.revoke({one!r}), app.control.revoke({many!r})") == [None, None]
    eventually(lambda: client.count_jobs(status="EXPIRED") == 2)
    assert client.status().attention == ()

    shop.worker()
    job_of(client, many[-1])
    eventually(lambda: len(shop.ran) == 6)
    assert shop.ran == ["0", "1", "2", "4", "5", "9"]
    assert {shop(f"outcome({each!r})").split()[0] for each in (one, *many)} == {"REVOKED"}
    client.update(job_of(client, later, ["SCHEDULED"]), delay_seconds=0)
    assert shop(f"outcome({later!r})") == "SUCCESS 20"
    assert client.get_queue("celery-broadcasts.transient").settings.retention_seconds == 60


@pytest.mark.parametrize("with_holder", [False, True], ids=["process", "machine"])
def test_a_killed_worker_loses_no_task(*, with_holder: bool, node: Node, client: Client, open_shop: OpenShop) -> None:
    """A begun task runs again only with `acks_late`. Otherwise it fails in the backend too, and can be redriven."""
    shop = open_shop(url_of(node))
    once, late, waiting = shop("waits.delay('once').id, waits_late.delay('late').id, add.delay(1, 1).id")
    worker = shop.worker("threads", "--concurrency", "2")
    eventually(lambda: len(shop.ran) == 2 and job_of(client, once, ["IN_PROGRESS"]).steps)
    if with_holder:
        worker.pause()
        os.kill(holder_of(worker), signal.SIGKILL)
    worker.kill()
    if with_holder:
        client.end_lease_many(client.list_jobs(status="IN_PROGRESS").jobs)

    shop.let_go()
    shop.worker()
    assert shop(f"outcome({once!r})").startswith("FAILURE WorkerLostError")
    assert [shop(f"outcome({each!r})") for each in (late, waiting)] == ["SUCCESS 'late'", "SUCCESS 2"]
    assert sorted(shop.ran) == ["1", "late", "late", "once"]
    client.redrive(job_of(client, once, ["DEAD"]))
    assert job_of(client, once, ["CONCLUDED"]).result == {"state": "SUCCESS"}


def test_a_task_that_kills_its_process_is_given_up(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Here the first four starts are only steps. Attempts that never began do not count."""
    shop = open_shop(url_of(node))
    task_id = shop("crashes.delay().id")
    for number in range(10):
        job = client.dequeue(queue="celery")
        if number < 4:
            client.progress(job, steps={f"begun-1.{job.lease_token}": True})
        client.end_lease(job)
    shop.worker("prefork")
    assert shop(f"outcome({task_id!r})").startswith("FAILURE WorkerLostError('5 attempts")
    assert (job_of(client, task_id).status, shop.ran) == ("DEAD", ["crashes"])


def test_tasks_that_wait_inside_the_pool_have_not_begun(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Each replaced process lets one more task into the pool. It runs after a kill, but not without its lease."""
    shop = open_shop(url_of(node) + "?lease_seconds=3")
    shop("[add.delay(0, 0) for _ in range(3)], waits.delay('first')")
    taken, lost, waiting = shop("add.delay(1, 1).id, waits.delay('second', file='never').id, add.delay(2, 2).id")
    worker = shop.worker("prefork", "--max-tasks-per-child", "1")
    eventually(lambda: "first" in shop.ran and f"{waiting}] received" in worker.log, within_s=START_S)
    client.purge(job_of(client, taken, ["IN_PROGRESS", "QUEUED"]), force=True)
    eventually(lambda: "lease_lost" in worker.log)
    shop.let_go()
    eventually(lambda: "second" in shop.ran, within_s=START_S)
    worker.kill()
    shop.worker()
    assert shop(f"outcome({waiting!r})") == "SUCCESS 4"
    assert shop(f"outcome({lost!r})").startswith("FAILURE WorkerLostError")
    assert shop.ran == ["0", "0", "0", "first", "second", "2"]


@pytest.mark.release
def test_the_calls_of_celery_batches_end(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Also those of a batch with `acks_late` that runs while its worker stops."""
    shop = open_shop(url_of(node), version="5.6")
    shop("[batched.delay(number) for number in range(8)]")
    worker = shop.worker("prefork")
    eventually(lambda: client.count_jobs(queue="celery", status="CONCLUDED") == 8)
    last = shop("batched.delay('waits').id")
    eventually(lambda: "waits" in shop.ran)
    worker.send_signal(signal.SIGTERM)
    eventually(lambda: "Warm shutdown" in worker.log)
    shop.let_go()
    assert worker.wait() == 0
    assert (job_of(client, last).status, shop.ran) == ("CONCLUDED", [*"01234567", "waits"])


def test_the_url_has_the_application_and_its_options(node: Node, client: Client, open_shop: OpenShop) -> None:
    """`celery migrate` moves tasks between two such URLs."""
    url = url_of(node)
    shop = open_shop(f"{url}/1?high_priority_first=true")
    job = job_of(client, shop("add.apply_async((1, 1), priority=3).id"), ["QUEUED"])
    assert (job.queue, job.priority) == ("1-celery", 497)
    assert shop(f"app.connection('{url}/0').transport.broker.prefix") == ""
    assert shop(f"app.connection('{url}/a?token=secret&timeout_s=1').clone().as_uri()") == f"{url}/a?timeout_s=1"
    assert "'lease'" in shop(f"app.connection('{url}?lease=1').transport")
    assert "lease_seconds" in shop(f"app.connection('{url}?lease_seconds=long').transport")
    shop("setattr(sys.modules['kombu'], 'VERSION', (5, 2))")
    assert "kombu 5.3" in shop("app.connection().transport")

    shop.celery("migrate", f"{url}/1", f"{url}/2", "--queues", "celery", "--ack-messages", "--forever")
    assert client.result(job, START_S) is None
    [moved] = client.list_jobs(queue="2-celery").jobs
    assert (moved.tags, moved.payload["body"]) == (job.tags, job.payload["body"])


def test_the_import_hook_loads_nothing_and_accepts_any_kombu(open_shop: OpenShop, tmp_path: Path) -> None:
    """This kombu has no table of transports."""
    python, folder = open_shop("cqueue://").python, tmp_path / "other"
    (folder / "kombu").mkdir(parents=True)
    for name in ("__init__.py", "transport.py"):
        (folder / "kombu" / name).touch()
    program = "import sys, kombu.transport; print(*sys.modules)"
    loaded = subprocess.check_output([python, "-c", program], cwd=folder, text=True, timeout=START_S).split()
    assert {*loaded} & {"_cqueue_kombu", "cqueue", "typing", "celery"} == {"_cqueue_kombu"}


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_task_that_was_given_back_never_begins(pool: str, node: Node, client: Client, open_shop: OpenShop) -> None:
    """The worker has prefetched both tasks. It learns that one is cancelled, and the other's lease is over."""
    shop = open_shop(url_of(node), "{'broker_transport_options': {'lease_seconds': 3}}")
    _, cancelled, taken = shop("waits.delay('first').id, add.delay(1, 1).id, add.delay(2, 2).id")
    worker = shop.worker(pool)
    eventually(lambda: shop.ran and worker.log.count("] received") >= 3)
    client.pause_queue("celery")
    client.cancel(job_of(client, cancelled, ["IN_PROGRESS", "QUEUED"]))
    client.purge(job_of(client, taken, ["IN_PROGRESS", "QUEUED"]), force=True)
    eventually(lambda: "lease_lost" in worker.log)
    shop.let_go()
    job_of(client, cancelled, ["CANCELLED"])
    client.resume_queue("celery")
    assert shop("outcome(add.delay(3, 3).id)") == "SUCCESS 6"
    assert not {"1", "2"} & {*shop.ran}


def test_a_stopping_worker_finishes_its_task_and_gives_back_the_others(
    node: Node, client: Client, open_shop: OpenShop
) -> None:
    """At once, and without an attempt. A task does not overtake the revoke that came just before it."""
    shop = open_shop(url_of(node))
    worker = shop.worker("prefork")
    stamped = "add.s(9, 9).set(stamped_headers=['order'], order='7').delay().id"
    _, revoked = shop(f"app.control.revoke_by_stamped_headers({{'order': '7'}}), {stamped}")
    assert job_of(client, revoked).result == {"state": "REVOKED"}

    running, waiting = shop("waits.delay('first').id, add.delay(1, 1).id")
    eventually(lambda: shop.ran and job_of(client, waiting, ["IN_PROGRESS"]))
    worker.send_signal(signal.SIGTERM)
    assert job_of(client, waiting, ["QUEUED"]).attempt == 0
    shop.let_go()
    assert worker.wait() == 0
    assert (job_of(client, running).result, shop.ran) == ({"state": "SUCCESS"}, ["first"])


def test_a_retry_is_a_failed_attempt(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Also if it has other arguments, or follows very many. A retry that is not raised still runs, once."""
    shop = open_shop(url_of(node))
    shop.worker()
    for call, retries in (("7", 7), ("60", 60), ("9, args=[0]", 1), ("1, throw=False", 1)):
        (shop.folder / "ran").write_text("")
        shop(f"mails.delay({call})")
        eventually(lambda: not client.count_jobs(queue="celery", status=["QUEUED", "IN_PROGRESS"]), within_s=START_S)
        assert shop.ran == [*map(str, range(retries + 1))]
    first = client.list_jobs(queue="celery").jobs[0]
    assert [each.error for each in first.errors] == ["ConnectionError: the server is down"] * 7
    assert [(each.type, each.attempts, each.dead) for each in client.failures().failures] == [("mails", 68, 0)]


def test_corrected_arguments_are_those_that_run(node: Node, client: Client, open_shop: OpenShop) -> None:
    """A description that is shortened, hidden or invalid cannot replace the arguments, so its task does not run."""
    shop = open_shop(url_of(node))
    cases = [
        ("add.delay(1, y=2)", {"args": "(10,)", "kwargs": {"y": 20}}, "SUCCESS 30"),
        ("add.delay(1, 2)", {"body": "[[3, 4], {}, {}]"}, "SUCCESS 7"),
        ("add.delay(1, 2)", {"args": "(1, "}, "FAILURE ValueError"),
        ("add.delay('a', 'x' * 2000)", {"args": "('b', 'xxx...')"}, "FAILURE ValueError"),
        ("add.apply_async((1, 2), argsrepr='(1, 0)')", {"args": "(5, 0)"}, "FAILURE ValueError"),
    ]
    task_ids = [shop(f"{call}.id") for call, _, _ in cases]
    for job, (_, changes, _) in zip(client.list_jobs(queue="celery").jobs, cases, strict=True):
        client.update(job, payload=job.payload | changes)
    shop.worker()
    assert [shop(f"outcome({each!r})").partition("(")[0] for each in task_ids] == [end for _, _, end in cases]
    assert shop.ran == ["10", "3"]


def test_a_retry_inherits_the_revoke_of_its_task(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Even if the worker that has heard the revoke is gone by then."""
    shop = open_shop(url_of(node))
    task_id = shop("waits_to_retry.delay().id")
    worker = shop.worker()
    eventually(lambda: shop.ran)
    shop(f"app.control.revoke({task_id!r})")
    shop.let_go()
    retry = job_of(client, task_id, ["SCHEDULED"])
    worker.kill()
    client.update(retry, delay_seconds=0)
    shop.worker()
    assert (client.result(retry, START_S), shop.ran) == ({"state": "REVOKED"}, ["waits_to_retry"])


def test_chains_go_on_in_a_full_queue(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Only the worker can make room, so its tasks must not wait for room."""
    shop = open_shop(url_of(node), "{'worker_prefetch_multiplier': 1}")
    last_ids = shop("[chain(add.s(number, 1), add.s(1))().id for number in range(20)]")
    spreading = shop("spreads.delay(30).id")
    client.configure_queue("celery", max_depth=10)
    shop.worker()
    assert [shop(f"outcome({each!r})") for each in last_ids] == [f"SUCCESS {number + 2}" for number in range(20)]
    eventually(lambda: shop.ran.count("-1") == 30)
    assert job_of(client, spreading).status == "CONCLUDED"


@pytest.mark.parametrize("pool", ["solo", "threads", "gevent"])
def test_a_worker_outlasts_its_result_backend(pool: str, node: Node, client: Client, open_shop: OpenShop) -> None:
    """A task that cannot store its result is DEAD. A revoked task waits until the revoke can be recorded."""
    shop = open_shop(url_of(node))
    worker = shop.worker(pool)
    assert shop("outcome(add.delay(1, 1).id)") == "SUCCESS 2"
    (shop.folder / "results").rename(shop.folder / "away")
    assert "FileNotFoundError" in job_of(client, shop("add.delay(3, 3).id"), ["DEAD"]).errors[-1].error
    task_id = shop("add.apply_async((2, 2), expires=-1).id")
    eventually(lambda: "task_not_received" in worker.log)
    job_of(client, task_id, ["SCHEDULED"])
    (shop.folder / "away").rename(shop.folder / "results")
    client.update_where({"queue": "celery"}, delay_seconds=0)
    assert shop(f"outcome({task_id!r})").startswith("REVOKED")


def test_a_running_task_outlasts_an_outage(node: Node, client: Client, open_shop: OpenShop) -> None:
    """It blocks all greenlets, and adds a task while the node is down. Other callers get an error then."""
    shop = open_shop(url_of(node), "{'broker_transport_options': {'timeout_s': 2}}")
    worker = shop.worker("gevent")
    task_id = shop("waits.delay('long', then=4).id")
    eventually(lambda: shop.ran)
    node.kill()
    shop.let_go()
    assert shop("add.delay(1, 1)").startswith("raised OperationalError")
    node.start_ready()
    assert job_of(client, task_id).attempt == 1
    eventually(lambda: shop.ran == ["long", "4"])
    eventually(lambda: shop("app.control.ping(timeout=1, limit=1)"), within_s=START_S)
    assert "Connection to broker lost" not in worker.log


def test_a_token_for_some_queues_is_enough_and_never_shown(
    start_node: StartNode, open_shop: OpenShop, tmp_path: Path
) -> None:
    """With `rpc://` as the backend, and a task that beat sends."""
    file = tmp_path / "tokens.toml"
    roles = ("--role", "producer", "--role", "consumer", "--role", "viewer")
    command = [*CQUEUE, "token", "new", "--name", "shop", *roles, "--queues", "shop-*", "--file", str(file)]
    token = subprocess.check_output(command, text=True, timeout=START_S).strip()
    node = start_node(tokens=str(file))
    settings = {
        "result_backend": "rpc://",
        "broker_transport_options": {"queue_name_prefix": "shop-"},
        "beat_schedule": {"often": {"task": "add", "args": (8, 8), "schedule": 0.5}},
    }
    shop = open_shop(url_of(node).replace("://", f"://{token}@"), repr(settings))
    worker = shop.worker("prefork", "--beat")
    assert shop(f"group(add.s(1, 1), chain(add.s(2, 2), add.s(3)))().get(timeout={START_S})") == [2, 7]
    shop("globals().update(polled=add.delay(5, 5))")
    eventually(lambda: shop("polled.state") == "SUCCESS" and "8" in shop.ran)
    ask = f"app.control.inspect(timeout={START_S}, limit=1)"
    shown = str(shop(f"{ask}.stats(), {ask}.conf(), {ask}.report(), app.connection()"))
    assert url_of(node) in shown
    assert token not in shown + worker.log
    assert "retention_not_set" in worker.log


def test_several_clusters_with_tls_are_one_broker(
    ports: Ports, cleanup: ExitStack, open_shop: OpenShop, tmp_path: Path
) -> None:
    """All queues of the application are in the other cluster: tasks, revokes, commands and replies get there."""
    ca = DevCa(tmp_path / "tls")
    two = Two(tmp_path, ports, ca, **ca.flags)
    for node in (two.north, two.south):
        cleanup.callback(node.close)
    two.start_ready()
    options = {"queue_name_prefix": "south-", "ca_file": ca.ca}
    shop = open_shop(url_of(two.north).replace("://", "s://"), repr({"broker_transport_options": options}))
    kept, one, *many = shop("[add.delay(number, 0).id for number in range(8)]")
    assert shop(f"app.control.revoke({one!r}), app.control.revoke({many!r})") == [None, None]
    shop.worker()
    assert [shop(f"outcome({each!r})").split()[0] for each in (kept, one, many[-1])] == ["SUCCESS", *["REVOKED"] * 2]
    assert len(shop(f"app.control.ping(timeout={START_S}, limit=1)")) == 1
    assert shop.ran == ["0"]
    assert shop("outcome(mails.delay(1).id)") == "SUCCESS 1"
    assert shop("app.connection().transport.broker.count_jobs(queue='south-celery', type='mails')") == 1


def test_direct_and_topic_exchanges_route_tasks(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Callers and workers refuse other exchanges, with the reason."""
    queues = "Queue('celery'), Queue('a', Exchange('media'), 'video'), Queue('b', Exchange('news', 'topic'), 'eu.#')"
    shop = open_shop(url_of(node), f"{{'task_queues': [{queues}, Queue('c', Exchange('all', 'fanout'))]}}")
    routed = shop("add.apply_async((1, 1), exchange='media', routing_key='video').id")
    assert job_of(client, routed, ["QUEUED"]).queue == "a"
    assert "task_queues" in shop("add.apply_async((1, 1), exchange='media', routing_key='sound')")
    routed = shop("add.apply_async((2, 2), exchange='news', routing_key='eu.de.sport').id")
    shop.worker("solo", "--queues", "b")
    assert (shop(f"outcome({routed!r})"), job_of(client, routed).queue) == ("SUCCESS 4", "b")
    assert "fanout" in shop("add.apply_async((1, 1), queue='c')")
    worker = shop.celery("worker", "--pool", "solo")
    assert worker.wait() != 0
    assert re.search(r"'all'.* fanout", worker.log)


def test_a_consumer_without_a_prefetch_count_takes_only_what_it_waits_for(node: Node, open_shop: OpenShop) -> None:
    """As with Redis, other consumers get the rest."""
    shop = open_shop(url_of(node))
    shop("globals().update(plain=app.connection().SimpleQueue('plain')), [plain.put(number) for number in range(30)]")
    assert shop(f"[(message.payload, message.ack())[0] for message in (plain.get(timeout={START_S}),)]") == [0]
    eventually(lambda: shop("plain.qsize()") == 29)
    assert shop(f"plain.get_nowait().payload, plain.get(timeout={START_S}).payload") == [1, 2]
    with_closed_consumer = "(message := plain.get(timeout=120), plain.close(), message.ack())[0].payload"
    assert shop(f"(lambda: {with_closed_consumer})()") == 3
    eventually(lambda: Client(node.url).count_jobs(queue="plain", status="CONCLUDED") == 2)


def test_chains_and_links_drain_from_a_full_node(start_node: StartNode, open_shop: OpenShop) -> None:
    """The margin holds six jobs, so the worker must not take the backlog's tasks ahead of their links."""
    node = start_node(max_jobs="24")
    shop = open_shop(url_of(node), "{'worker_prefetch_multiplier': 1}")
    shop("[add.apply_async((1, 1), link=[add.s(1), add.s(1)]).id for _ in range(23)]")
    last = shop("(add.s(1, 1) | add.s(1) | add.s(1))().id")
    worker = shop.worker()
    assert shop(f"outcome({last!r})") == "SUCCESS 4"
    assert "task_waits_for_room" not in worker.log


def test_a_task_that_waits_for_room_resumes_when_its_quota_is_raised(
    node: Node, client: Client, open_shop: OpenShop
) -> None:
    shop = open_shop(url_of(node))
    worker = shop.worker()
    task_id = shop("waits.delay('first', then=7).id")
    eventually(lambda: shop.ran == ["first"], within_s=START_S)
    client.enqueue("x" * 50_000, queue="other")
    client.set_quota("*", 20_000)
    shop.let_go()
    eventually(lambda: "task_waits_for_room" in worker.log, within_s=START_S)
    client.set_quota("*", 10**6)
    assert job_of(client, task_id).status == "CONCLUDED"
    eventually(lambda: shop.ran == ["first", "7"], within_s=START_S)
