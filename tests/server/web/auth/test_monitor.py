"""The role `monitor` learns of every problem, but reads no text of a job. `test_roles.py` has its routes."""

import msgspec
import pytest

from cqueue.client.models import Attention, Failing, StatusProblem, StatusReport
from cqueue.server.core.handlers import diagnosis
from cqueue.server.core.types.results import Finding
from tests.server.web.callers import Callers, given_secured_app_with_replica

MARKER = "ann-private"


@pytest.fixture
def node(own_replica, tmp_path):
    callers = Callers(tmp_path)
    for role in ("admin", "viewer", "monitor"):
        callers.add(role, role)
    with given_secured_app_with_replica(callers, own_replica) as secured:
        yield secured


def end_job(node, verb, report, consumer=MARKER, **job):
    if job:
        assert node.call("admin", "PUT", "/jobs/enqueue", job).status_code == 201
    held = node.call("admin", "POST", "/jobs/dequeue", {}, {"Consumer-Id": consumer}).json
    assert node.call("admin", "POST", f"/jobs/{held['id']}/{verb}", report).status_code == 200


def compared_statuses(node):
    """The codes of the problems, after checking that only the viewer's status has the marker."""
    viewer, monitor = (node.call(role, "GET", "/status") for role in ("viewer", "monitor"))
    assert MARKER in viewer.text
    assert MARKER not in monitor.text
    codes = [[each["code"] for each in reply.json["problems"]] for reply in (viewer, monitor)]
    assert codes[0] == codes[1]
    return set(codes[1])


def test_the_status_has_no_errors_tags_or_consumers(node):
    failure = {"error": MARKER, "retryable": False}
    for _ in range(3):
        end_job(node, "conclude", {}, "another", tags={"customer": "bob"})
    for _ in range(6):
        end_job(node, "fail", failure, payload=MARKER, tags={"customer": MARKER})
    end_job(node, "fail", failure, on_failure="undo")
    end_job(node, "fail", failure)
    assert compared_statuses(node) == {"failing", "cleanup_dead"}
    group = node.call("viewer", "GET", "/status").json["failing"][0]["failure"]
    assert group not in node.call("monitor", "GET", "/status").text  # a hash, by which an error could be guessed


@pytest.mark.parametrize("code", ["jobs_parked", "push_failing", "spawn_refused", "throttled"])
def test_the_status_has_no_reasons_or_keys(node, monkeypatch, code, wording):
    monkeypatch.setattr(diagnosis, "_findings", lambda *_: [Finding(code, "default", 0, 1, MARKER)])
    node.call("admin", "PUT", "/jobs/enqueue", {})
    assert compared_statuses(node) == {code}
    assert node.call("monitor", "GET", "/status").json["problems"][0]["message"] == wording


def test_each_field_of_the_status_was_checked_for_texts_of_jobs():
    """If a new field can have such a text, `StatusReader` must leave it out for monitors."""
    checked = {
        StatusReport: "failing attention total limits refused clusters dead_letters is_partial summary problems "
        "dead dead_kept_until notes",
        StatusProblem: "code severity scope subject since message advice command jobs job_id error type cluster",
        Failing: "tags consumers queue since per_second ratio jobs dead failure error cluster",
        Attention: "queue reasons depth dead since oldest_age_seconds ready expired expired_at parent_failed "
        "limited_by cluster",
    }
    for kind, names in checked.items():
        assert {field.name for field in msgspec.structs.fields(kind)} == set(names.split())
