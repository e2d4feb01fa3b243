"""Nodes and workers still produce the texts that released programs recognise."""

from __future__ import annotations

from importlib.resources import files

import urllib3

from cqueue.testing import LocalQueue
from cqueue.worker import children
from tests.compatibility.matched_texts import (
    CHILD_TIMED_OUT,
    KEY_OF_OTHER_TYPE,
    UNKNOWN_FIELD,
    UNKNOWN_TASK,
)


def test_the_refusal_of_an_unknown_field_is_its_pointer_and_the_pinned_text(cqueue_queue: LocalQueue) -> None:
    url = f"http://{cqueue_queue.address}/jobs"
    report = urllib3.request("POST", f"{url}/conclude", json={"jobs": [{"id": 1, "colour": 1}]}).json()
    assert (report["code"], report["detail"]) == ("invalid_field", f"/jobs/0/colour{UNKNOWN_FIELD}")
    assert (
        f"/0/colour{UNKNOWN_FIELD}" in urllib3.request("PUT", f"{url}/enqueue", json=[{"colour": 1}]).json()["detail"]
    )


def test_the_refusal_of_a_key_of_another_type_begins_with_the_pinned_text(cqueue_queue: LocalQueue) -> None:
    jobs = [{"type": kind, "unique_key": "7"} for kind in ("invoice", "ship")]
    refusal = urllib3.request("PUT", f"http://{cqueue_queue.address}/jobs/enqueue", json=jobs).json()
    assert refusal["detail"].startswith(KEY_OF_OTHER_TYPE)


def test_a_worker_stores_the_pinned_reason_for_a_child_that_timed_out() -> None:
    """`children.yaml` in tests/client/both_languages checks the same for the Node.js package."""
    assert children.TIMED_OUT == CHILD_TIMED_OUT


def test_a_django_worker_logs_the_pinned_line_for_an_unknown_task() -> None:
    """The module is read, not imported, because Django is not installed here."""
    source = (files("cqueue") / "django" / "runner.py").read_text(encoding="utf-8")
    assert f'_UNKNOWN: Final = "{UNKNOWN_TASK}"' in source
