"""Generated Celery programs see the same with cqueue as with Redis. `CELERY_PROGRAMS=50` runs more of them."""

import os
import socket
from random import Random

import pytest

from tests.celery.conftest import VERSIONS, Shop, url_of
from tests.support import eventually

pytestmark = [pytest.mark.celery, pytest.mark.gate("nodes")]


@pytest.fixture
def redis(start_command, ports):
    """The URL of a Redis server."""
    port = ports.reserve()
    start_command(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], {})

    def is_open():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    eventually(is_open)
    return f"redis://127.0.0.1:{port}"


def settings_of(seed):
    """Some settings are strings, as they are when they come from the environment."""
    chance = Random(seed)  # noqa: S311 - it has to be repeatable
    options = {"global_keyprefix": chance.choice(("", "shop:", "{shop}"))}
    strategy = chance.choice(("round_robin", "priority", "sorted"))
    return {
        "imports": ["generated"],
        "task_default_queue": "a",
        "worker_prefetch_multiplier": 1,
        "task_acks_late": chance.random() < 0.5,
        "result_extended": chance.random() < 0.5,
        "result_expires": chance.choice((600, "600", "0", None)),
        "broker_transport_options": {**options, "queue_order_strategy": strategy, "socket_timeout": 60},
        "result_backend_transport_options": options,
    }


@pytest.mark.parametrize("seed", range(int(os.environ.get("CELERY_PROGRAMS", "1"))))
def test_a_program_sees_the_same_as_with_redis(seed, redis, node, *, tmp_path, start_command, cleanup):
    seen = []
    for url in (redis, url_of(node)):
        (folder := tmp_path / url.partition(":")[0]).mkdir()
        settings = repr({**settings_of(seed), "result_backend": url})
        shop = Shop(folder, start_command, cleanup, version=VERSIONS[-1], broker=url, settings=settings)
        before = shop(f"__import__('generated').before_the_worker({seed})")
        worker = shop.celery("worker", "--pool", "solo", "--queues", "a,b,c", "--without-mingle", "--without-gossip")
        eventually(lambda shop=shop: len(shop.ran) == 20, within_s=120)
        after = shop(f"__import__('generated').with_the_worker({seed})")
        assert isinstance(before, dict), before
        assert isinstance(after, dict), after
        seen.append({**before, "order": shop.ran, **after})
        worker.stop()
    assert seen[1] == seen[0]
    assert seen[0]["order"] == sorted(seen[0]["order"])
    assert (seen[0]["revoked"][0][1], seen[0]["after its expiry"]) == ("REVOKED", "PENDING")


def test_an_expected_error_calls_errbacks_and_fails_a_chord_as_with_redis(
    redis, node, *, tmp_path, start_command, cleanup
):
    seen = []
    for url, options in ((redis, {}), (url_of(node), {"conclude_expected_errors": True})):
        (folder := tmp_path / url.partition(":")[0]).mkdir()
        settings = repr({"result_backend": url, "broker_transport_options": options})
        shop = Shop(folder, start_command, cleanup, version=VERSIONS[-1], broker=url, settings=settings)
        worker = shop.celery("worker", "--pool", "solo", "--without-mingle", "--without-gossip")
        results = [
            "chain(expects.s('none').on_error(errback.s()), add.si(1, 1))()",
            "chord([expects.s('none'), add.s(2, 2)], add.si(3, 3).on_error(errback.s()))()",
        ]
        errors = [shop(f"{each}.get(timeout=120)").partition(":")[0] for each in results]
        eventually(lambda shop=shop: len(shop.ran) == 3, within_s=120)
        seen.append((errors, sorted(shop.ran)))
        worker.stop()
    assert seen[1] == seen[0]
    assert seen[0][1] == ["2", "ChordError", "FileNotFoundError"]
