"""What Celery shows of its settings has no token, and the status reports no ordinary revoke."""

import pytest

from tests.celery.conftest import VERSIONS, job_of, url_of
from tests.harness.processes import START_S
from tests.server.web.callers import Callers

pytestmark = [pytest.mark.celery, pytest.mark.gate("nodes")]

EACH_VERSION = [*(pytest.param(each, marks=pytest.mark.release) for each in VERSIONS[:-1]), VERSIONS[-1]]


@pytest.mark.parametrize("version", EACH_VERSION)
def test_a_report_hides_tokens_even_if_nothing_has_loaded_the_transport(open_shop, version):
    settings = {
        "result_backend": "cqueue://hush@127.0.0.1:1,127.0.0.1:2/shop",
        "broker_write_url": "cqueues://127.0.0.1:3?token=hush&lease_seconds=9",
        "other_backend": "redis://:hush@127.0.0.1:4/0",
    }
    report = open_shop("memory://", repr(settings), version)("app.bugreport()")
    assert "hush" not in report
    assert all(part in report for part in ("127.0.0.1:2/shop", "lease_seconds=9", "127.0.0.1:4/0"))


@pytest.mark.parametrize("version", EACH_VERSION)
def test_a_worker_sends_no_token_in_its_replies(start_node, open_shop, tmp_path, version):
    callers = Callers(tmp_path)
    token = callers.add("shop", "operator")
    url = url_of(start_node(tokens=str(callers.path))).replace("://", f"://{token}@")
    shop = open_shop(url, repr({"result_backend": url, "broker_read_url": url}), version)
    worker = shop.worker()
    ask = f"app.control.inspect(timeout={START_S}, limit=1)"
    replies = str(shop(f"{ask}.conf(), {ask}.report(), {ask}.stats()"))
    assert "result_backend" in replies
    assert token not in replies + worker.log


def test_a_revoke_of_a_waiting_or_a_running_task_is_no_problem(node, client, open_shop):
    shop = open_shop(url_of(node))
    shop("add.apply_async((1, 1), task_id='waiting').revoke(), waits.apply_async(('a',), task_id='running').id")
    shop.worker()
    job_of(client, "running", ["IN_PROGRESS"])
    shop("app.control.revoke('running')")
    shop.let_go()
    assert [job_of(client, each).status for each in ("waiting", "running")] == ["CONCLUDED"] * 2
    assert client.status().problems == ()


@pytest.mark.parametrize("version", EACH_VERSION)
@pytest.mark.parametrize("is_concluded", [False, True])
def test_an_expected_error_concludes_its_job_only_with_the_option(node, client, open_shop, is_concluded, version):
    options = {"conclude_expected_errors": True} if is_concluded else {}
    shop = open_shop(url_of(node), repr({"broker_transport_options": options}), version)
    shop("expects.apply_async(('none',), task_id='expected').id, expects.apply_async(('.',), task_id='other').id")
    shop.worker()
    job = job_of(client, "expected")
    assert (job.status, job.result) == (("CONCLUDED", {"state": "FAILURE"}) if is_concluded else ("DEAD", None))
    assert (job_of(client, "other").status, shop("app.AsyncResult('expected').state")) == ("DEAD", "FAILURE")
