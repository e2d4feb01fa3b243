"""The tasks of a group share requests, and otherwise behave as if each had its own."""

from __future__ import annotations

import json

import pytest

from cqueue import Client
from tests.celery.conftest import VERSIONS, OpenShop, Shop, url_of
from tests.harness.processes import Node

pytestmark = [pytest.mark.celery, pytest.mark.gate("nodes")]

CONNECT = "app.connection().connect() and None"
"""cqueue can join the requests of a group only once Celery has loaded it."""


@pytest.fixture
def shop(node: Node, open_shop: OpenShop) -> Shop:
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node)}))
    shop(CONNECT)
    return shop


def numbers_in(client: Client) -> list[int]:
    return [json.loads(job.payload["body"])[0][0] for job in client.iter_jobs(queue="celery")]


def requests_for(client: Client) -> int:
    """How many entries of the log have added the tasks."""
    return len({client.history(job).changes[0].index for job in client.iter_jobs(queue="celery")})


@pytest.mark.parametrize("version", [pytest.param(VERSIONS[0], marks=pytest.mark.release), VERSIONS[-1]])
def test_a_group_is_stored_in_its_order_when_its_call_returns(
    version: str, node: Node, client: Client, open_shop: OpenShop
) -> None:
    shop = open_shop(url_of(node), repr({"result_backend": url_of(node)}), version)
    shop(CONNECT)
    shop("setattr(sys.modules['cqueue.celery.groups'], 'WAIT_S', 600)")
    shop("group([*[add.s(n, 0) for n in range(20)], add.s(20, 0) | add.s(0), add.s(21, 0), add.s(22, 0)])().id")
    assert numbers_in(client) == [*range(23)]
    assert requests_for(client) == 3


def test_a_generator_can_wait_for_its_earlier_tasks(shop: Shop) -> None:
    """Celery reads two tasks ahead."""
    shop.worker()
    tasks = "add.s(n, 1).set(task_id=f't{n}') for n in range(6) if n < 5 or app.AsyncResult('t0').get(120)"
    assert shop(f"group({tasks})().get(120)") == [1, 2, 3, 4, 5, 6]


def test_a_group_fills_its_queue_before_it_fails(node: Node, client: Client, open_shop: OpenShop) -> None:
    shop = open_shop(url_of(node), repr({"broker_transport_options": {"timeout_s": 1}}))
    shop(CONNECT)
    client.configure_queue("celery", max_depth=3)
    assert "queue_full" in shop("group(add.s(n, 0) for n in range(10))().id")
    assert numbers_in(client) == [0, 1, 2]


def test_no_task_follows_one_that_is_rejected(shop: Shop, client: Client) -> None:
    tasks = "add.s(n, 0).set(queue='a/b' if n == 2 else 'celery') for n in range(500)"
    assert shop(f"group({tasks})().id").startswith("raised OperationalError")
    assert numbers_in(client) == [0, 1]


def test_the_tasks_before_an_error_of_the_generator_are_sent(shop: Shop, client: Client) -> None:
    assert shop("group(add.s(n, 1 // (9 - n)) for n in range(10))().id").startswith("raised ZeroDivisionError")
    assert numbers_in(client)[:5] == [*range(5)]


def test_the_signal_after_a_publish_follows_the_request_of_its_task(shop: Shop, client: Client) -> None:
    shop("signals.after_task_publish.connect(lambda **_: None, weak=False) and None")
    shop("group(add.s(n, 0) for n in range(5))().id")
    assert requests_for(client) == 5
