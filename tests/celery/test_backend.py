"""cqueue as the result backend of Celery."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from typing import Final
from urllib.request import urlopen

import pytest

from cqueue import Client, Job
from cqueue.celery.frames import REVOKED
from tests.celery.conftest import VERSIONS, OpenShop, Shop, job_of, url_of
from tests.cli.running import run
from tests.harness.fixtures import StartNode
from tests.harness.journals import stored_by
from tests.harness.processes import START_S, Node
from tests.support import eventually

pytestmark = [pytest.mark.celery, pytest.mark.gate("nodes")]

RESULTS: Final = "celery-results.transient"
OLDEST_AND_NEWEST: Final = (pytest.param(VERSIONS[0], marks=pytest.mark.release), VERSIONS[-1])
"""The gate installs only the newest version of Celery."""


@pytest.fixture
def shop(node: Node, open_shop: OpenShop) -> Shop:
    """The application, with the node as its broker and its backend. The backend's URL has several addresses."""
    return open_shop(url_of(node), repr({"result_backend": f"{url_of(node)},{node.host}:{node.port}"}))


def test_results_are_kept_until_they_are_forgotten_or_expire(shop: Shop, node: Node, client: Client) -> None:
    """Also progress and groups. A success is never replaced, and results are no backlog."""
    shop.worker()
    on_progress = "lambda meta: meta['result'] == {'done': 1} and Path('go').touch()"
    assert shop(f"reports.apply_async(task_id='a').get({START_S}, on_message={on_progress})") == "reports"
    saved = shop("group(add.s(1, 1), add.s(2, 2))().save().id")
    assert shop(f"app.GroupResult.restore({saved!r}).get({START_S})") == [2, 4]
    assert shop("app.AsyncResult('unknown').get(0.01)").startswith("raised TimeoutError")
    assert url_of(node) in shop("app.bugreport()")
    assert (client.get_queue(RESULTS).runnable, client.status().attention) == (0, ())

    assert shop("app.backend.mark_as_revoked('a'), app.AsyncResult('a').state") == [None, "SUCCESS"]
    assert shop("app.AsyncResult('a').forget(), app.AsyncResult('a').state") == [None, "PENDING"]
    assert shop("setattr(app.backend, 'expires', 0.1), app.backend.store_result('b', 1, 'SUCCESS')") == [None, 1]
    eventually(lambda: shop("app.AsyncResult('b').state") == "PENDING")


def test_an_erasure_takes_the_result_with_the_task(shop: Shop, client: Client) -> None:
    """The search finds the task by its argument, which the result does not have."""
    shop.worker()
    assert shop("[outcome(add.delay(number, 1).id) for number in (987654320, 1)]") == ["SUCCESS 987654321", "SUCCESS 2"]
    erased = client.erase_where(text="987654320")
    assert (erased.matched, erased.jobs, erased.complete, client.count_jobs(queue=RESULTS)) == (1, 2, True, 1)


@pytest.mark.parametrize("version", OLDEST_AND_NEWEST)
def test_a_whole_workflow_inherits_its_tags(version: str, node: Node, client: Client, open_shop: OpenShop) -> None:
    """So an erasure finds all its tasks and results."""
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node)}), version)
    shop.worker()
    for workflow in ("(add.s(1, 1) | add.s(1) | spreads.s())", "(part.s(1) | group(part.s(), part.s()) | counts.s())"):
        assert shop(f"outcome({workflow}.apply_async(headers={{'cqueue_tags': {{'customer': 4711}}}}).id)")[0] == "S"
    eventually(lambda: client.count_jobs(queue="celery", status="CONCLUDED") == 10)
    assert client.erase_where(tags={"customer": "4711"}).complete
    assert (client.count_jobs(queue="celery"), client.count_jobs(queue=RESULTS, type="result")) == (0, 0)


@pytest.mark.parametrize("version", OLDEST_AND_NEWEST)
def test_a_chord_fails_if_it_loses_a_task(version: str, node: Node, client: Client, open_shop: OpenShop) -> None:
    """The erased task waits, has ended, begins a chain, or is in an inner chord. Another chord goes on."""
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node)}), version)
    own, other = "part.s(1).set(headers={'cqueue_tags': {'customer': 1}})", "part.s(2).set(countdown=3600)"
    late = f"{own}.set(countdown=3600)"
    firsts = [late, own, f"{late} | part.s()", f"chord([{late}, part.s(3)], counts.s())", "part.s(4)"]
    ids = [shop(f"chord([{first}, {other}], counts.s())().id") for first in firsts]
    for body in ("part.si('secret') | counts.s()", "chord([part.si('secret'), part.s()], counts.s())"):
        ids.insert(0, shop(f"chord([{late}, {other}], {body})().id"))
    records = client.iter_jobs(queue=RESULTS, type="chord-unlock-record")
    assert {b"secret" in b64decode(json.loads(job.payload)["body"]) for job in records} == {False}
    shop.worker()
    eventually(lambda: client.count_jobs(queue="celery", status="CONCLUDED") == 3)
    assert len(client.erase_where(tags={"customer": "1"}).chords) == 6
    client.update_where({"queue": "celery"}, delay_seconds=0)
    assert [shop(f"outcome({each!r})")[:18] for each in ids] == ["FAILURE ChordError"] * 6 + ["SUCCESS 2"]


def test_a_chord_fails_if_a_task_ends_after_its_erasure(shop: Shop, client: Client) -> None:
    """Otherwise the body would get the erased task's result, without the tag by which an erasure finds it."""
    own = "waits.s('secret').set(headers={'cqueue_tags': {'customer': 1}})"
    body = shop(f"chord([part.s(2), {own}], counts.s())().id")
    shop.worker()
    eventually(lambda: client.count_jobs(queue="celery", status="CONCLUDED") == 1)
    eventually(lambda: "secret" in shop.ran)
    assert len(client.erase_where(tags={"customer": "1"}).chords) == 1
    shop.let_go()
    assert shop(f"outcome({body!r})").startswith("FAILURE ChordError")


def test_erase_warns_of_workflows_that_change_their_customer(shop: Shop, node: Node) -> None:
    own, other = (f"part.si(1).set(headers={{'cqueue_tags': {{'customer': {each}}}}})" for each in (1, 2))
    for chain in (f"{own} | {other}", f"part.s(1) | group({own}, {other})", f"{own} | {own}", f"{other} | {other}"):
        shop(f"({chain})().id")
    said = run("erase", "--tag", "customer:1", "--dry-run", node=node.url)
    assert re.findall(r"job (\d+) (\w+)", said.stderr) == [("1", "would"), ("2", "stays")]


def test_an_unknown_serializer_leaves_nothing_readable(node: Node, client: Client, open_shop: OpenShop) -> None:
    """Not even in events. The files of the node have all that it was sent."""
    settings = {"task_serializer": "sealed", "result_serializer": "sealed", "accept_content": ["sealed", "json"]}
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node), "task_send_sent_event": True, **settings}))
    shop.worker("solo", "--task-events")
    assert shop("outcome(chord([part.s('ada@example.org')], counts.s())().id)") == "SUCCESS 1"
    assert job_of(client, shop("needs.delay('ada@example.org').id")).errors[0].error == "FileNotFoundError"
    eventually(lambda: all(event in stored_by(node) for event in (b"task-sent", b"task-succeeded", b"task-failed")))
    assert b"ada@example.org" not in stored_by(node)


def test_results_of_rpc_inherit_tags(node: Node, client: Client, open_shop: OpenShop) -> None:
    shop = open_shop(url_of(node), repr({"result_backend": "rpc://"}))
    shop.worker()
    job_of(client, shop("add.apply_async((1, 1), headers={'cqueue_tags': {'customer': 1}}).id"))
    assert client.count_jobs(queue="celery-replies.transient", tags={"customer": "1"}) == 1


def test_the_errback_of_a_dead_process_inherits_tags(shop: Shop, client: Client) -> None:
    """The worker's main process sends that errback, outside of any task."""
    shop.worker("prefork")
    options = "time_limit=0.5, link_error=part.si(5), headers={'cqueue_tags': {'customer': 1}}"
    shop(f"waits.apply_async(('slow',), {options}).id")
    errbacks = eventually(lambda: client.list_jobs(type="part").jobs, within_s=START_S)
    assert {job.tags.get("customer") for job in errbacks} == {"1"}


def test_chords_have_any_shape_and_large_results(shop: Shop, client: Client) -> None:
    """What is too large even when compressed fails, and names the setting. No chord leaves its parts behind."""
    shop.worker()
    nested = "chord([part.s(1), chord([part.s(2)], group(part.s(), counts.s()))], part.s())"
    assert shop(f"outcome({nested}().id)") == "SUCCESS [1, [[2], 1]]"
    assert shop("outcome(chord([part.s(1), needs.s('file')], counts.s())().id)").startswith("FAILURE ChordError")
    assert shop("outcome(chord((page.s(20_000) for _ in range(60)), counts.s())().id)") == "SUCCESS 60"
    for call in ("chord([page.s(1_000_000) for _ in range(2)], counts.s())()", "page.delay(2_000_000)"):
        assert "1048576 bytes; raise --body-bytes-max" in shop(f"outcome({call}.id)")
    eventually(lambda: not client.count_jobs(queue=RESULTS, status="QUEUED"))


@pytest.mark.parametrize("version", OLDEST_AND_NEWEST)
def test_a_failed_chord_fails_the_chords_around_it(version: str, node: Node, open_shop: OpenShop) -> None:
    """Whatever the inner chord's body is, and wherever that chord is in the outer header. The errback runs once."""
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node)}), version)
    task = "add.si(1, 1)"
    bodies = (task, f"{task} | {task}", f"group({task}, {task})", f"chord([{task}, {task}], {task})")
    places = ("{}", f"chain({{}}, {task})", f"chain({task}, {{}})", f"chord([{{}}, {task}], {task})")
    shapes = [place.format(f"chord([needs.si('file'), {task}], {body})") for place in places for body in bodies]
    ends = {
        shape: shop(f"chord([{shape}, {task}], counts.s()).on_error(add.si('errback{at}', ''))().id")
        for at, shape in enumerate(shapes)
    }
    shop.worker()
    for shape, end in ends.items():
        assert shop(f"outcome({end!r})").startswith("FAILURE ChordError"), shape
    assert shop("outcome(add.delay(1, 1).id)") == "SUCCESS 2"
    assert [shop.ran.count(f"errback{at}") for at in range(len(shapes))] == [1] * len(shapes)


@pytest.mark.parametrize("last", ["part.s(2)", "add.s(1, 1)"], ids=["acks_late", "acks_early"])
def test_a_body_is_added_once_although_its_sender_dies(last: str, shop: Shop, client: Client) -> None:
    """The next worker ends the chord."""
    (shop.folder / "die").touch()
    body = shop(f"chord([part.s(1), {last}], counts.s())().id")
    assert shop.celery("worker", "--pool", "solo").wait() != 0
    assert client.count_jobs(queue=RESULTS, status="QUEUED") == 2
    assert client.get_queue(RESULTS).runnable == 0
    shop.worker()
    eventually(lambda: not client.count_jobs(queue=RESULTS, status="QUEUED"))
    assert (shop(f"outcome({body!r})"), client.count_jobs(type="counts")) == ("SUCCESS 2", 1)


def test_cancelled_and_expired_tasks_are_revoked(shop: Shop, client: Client) -> None:
    """Even while no worker is up. A worker then fails the chord, and a redrive still runs the task."""
    body = shop("chord([part.s(1).set(task_id='cancelled'), part.s(2)], counts.s())().id")
    expired = job_of(client, shop("part.apply_async([3], task_id='expired').id"), ["QUEUED"])
    client.update(expired, expires_in_seconds=0.001)
    client.cancel(job_of(client, "cancelled", ["QUEUED"]))
    for name in ("cancelled", "expired"):
        job = job_of(client, name, [name.upper()])
        assert shop(f"outcome({name!r})") == f"REVOKED TaskRevokedError('job {job.id} is {job.status}')"
    shapes = (
        "({} | add.s(1) | add.s(1))",
        "chord([{} | add.s(1), add.s(2, 2)], counts.s())",
        "chord([{} | chord([add.s(1), add.s(2)], counts.s()), add.s(2, 2)], counts.s())",
    )
    ends = [shop(shape.format(f"add.s(1, 1).set(task_id='head{at}')") + "().id") for at, shape in enumerate(shapes)]
    for at in range(len(shapes)):
        client.cancel(job_of(client, f"head{at}", ["QUEUED"]))
    shop.worker()
    for end in ends:
        assert "TaskRevokedError" in shop(f"outcome({end!r})")
    client.pause_queue("celery")
    client.redrive(job_of(client, "head0", ["CANCELLED"]))
    assert [shop(f"app.AsyncResult({each!r}).state") for each in ("head0", ends[0])] == ["PENDING"] * 2
    client.resume_queue("celery")
    eventually(lambda: shop(f"app.AsyncResult({ends[0]!r}).state") == "SUCCESS")
    assert "Dependency cancelled raised TaskRevokedError" in shop(f"outcome({body!r})")
    eventually(lambda: shop("app.backend.stored_meta('expired')['status']") == "REVOKED")
    client.redrive(job_of(client, "cancelled", ["CANCELLED"]))
    eventually(lambda: shop("app.AsyncResult('cancelled').result") == 1)


def test_a_backlog_that_fills_its_quota_is_worked_off(shop: Shop, client: Client) -> None:
    """The results count for the quota, but may use its margin."""
    last = shop("[add.delay(number, 1).id for number in range(100)]")[-1]
    client.set_quota("celery*", client.set_quota("celery*", 10**9).bytes)
    shop.worker()
    assert shop(f"outcome({last!r})") == "SUCCESS 100"


def test_a_large_group_is_read_with_few_requests_and_its_ids_fail_no_task(shop: Shop, node: Node) -> None:
    """Also through the body of a chord. A group that has read its results needs them no longer."""
    shop("globals().update(many=app.GroupResult('many', [app.AsyncResult(f't{n}') for n in range(3000)]))")
    before = requests_of(node)
    assert shop("many.get(0.01)").startswith("raised TimeoutError")
    assert shop("app.AsyncResult('body', parent=many).get(0.01)").startswith("raised TimeoutError")
    assert shop("many.completed_count()") == 0
    assert requests_of(node) - before < 30

    shop("globals().update(two=app.GroupResult('two', many[:2]), called=[]), two.then(lambda *_: called.append(1))")
    shop("[app.backend.store_result(each.id, 7, 'SUCCESS') for each in two], two.ready()")
    shop("[app.backend.forget(each.id) for each in two]")
    assert shop("two.get(0.01), called") == [[7, 7], [1]]

    ids = "[app.AsyncResult(os.urandom(18).hex()) for _ in range(60_000)]"
    request = f"__import__('celery').app.task.Context(_children={ids})"
    assert shop(f"app.backend.store_result('sender', 'sent', 'SUCCESS', request={request})") == "sent"
    assert shop("app.AsyncResult('sender').result, len(app.AsyncResult('sender').children)") == ["sent", 60_000]


def requests_of(node: Node) -> int:
    """How many requests the node has answered."""
    with urlopen(f"{node.url}/metrics") as response:  # noqa: S310 - the test's node
        lines = response.read().decode().splitlines()
    return int(sum(float(line.split()[-1]) for line in lines if line.startswith("cqueue_http_requests_total")))


def test_a_full_node_drains_and_keeps_its_dead_jobs(start_node: StartNode, open_shop: OpenShop) -> None:
    node = start_node(max_bytes="200000")
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node), "broker_transport_options": {"timeout_s": 1}}))
    with Client(node.url) as client:
        dead = client.enqueue("x" * 50_000, queue="other")
        client.fail(client.dequeue(queue="other"), retryable=False)
        while sum(queue.bytes for queue in client.list_queues().queues) < 196_000:
            shop("add.delay(1, 1).id")
        sent = client.count_jobs(queue="celery")
        shop.worker()
        eventually(lambda: client.count_jobs(queue=RESULTS, status="SCHEDULED") == sent, within_s=START_S)
        assert client.get(dead).status == "DEAD"


def test_global_keyprefix_separates_applications(node: Node, client: Client, open_shop: OpenShop) -> None:
    plain = open_shop(url_of(node))
    options = {"global_keyprefix": "billing:", "visiblity_timeout": 1}
    billing = open_shop(url_of(node), repr({"broker_transport_options": options}))
    foreign = plain("add.delay(9, 9).id")
    worker = billing.worker()
    assert billing("outcome(add.delay(1, 1).id)") == "SUCCESS 2"
    untouched = job_of(client, foreign, ["QUEUED"])
    assert (untouched.queue, untouched.attempt) == ("celery", 0)
    assert plain("app.control.ping(timeout=0.3)") == []
    assert "visiblity_timeout" in worker.log


def test_tasks_from_a_queue_without_global_keyprefix_run_once_they_are_moved(
    node: Node, client: Client, open_shop: OpenShop
) -> None:
    """The step of the upgrade notes for the tasks of version 0.8. Their delays and revokes still hold."""
    shop = open_shop(url_of(node), repr({"broker_transport_options": {"global_keyprefix": "shop:"}}))

    def add_old(task_id: str, task: str = "add", delay_seconds: int = 0) -> Job:
        message = {
            "headers": {"task": task, "id": task_id},
            "body": "[[2, 3], {}, {}]",
            "properties": {"delivery_info": {}},
            "content-type": "application/json",
            "content-encoding": "utf-8",
        }
        return client.get(client.enqueue(message, queue="celery", type=task, delay_seconds=delay_seconds))

    add_old("ready")
    client.answer(add_old("revoked"), REVOKED, "")
    delayed = add_old("delayed", delay_seconds=3_600)
    foreign = add_old("foreign", task="of_another_application")
    shop.worker()

    move = ("update", "--queue", "celery", "--to-queue", "shop:celery", "--yes")
    assert run(*move, "--type", "add", node=node.url).exit_code == 0
    assert shop("outcome('ready')") == "SUCCESS 5"
    assert shop("outcome('revoked')").startswith("REVOKED")
    assert (client.get(delayed).queue, client.get(delayed).run_at) == ("shop:celery", delayed.run_at)
    assert client.get(foreign).queue == "celery"

    client.cancel(foreign)
    add_old("last")
    assert run(*move, node=node.url).exit_code == 0
    assert shop("outcome('last')") == "SUCCESS 5"
