"""Every option that `cqueue.client.job_fields` declares survives an export of jobs, and their import."""

import json

import msgspec
import pytest

from cqueue.client.job_fields import NewJob
from cqueue.server.archive.exports import as_new_jobs
from cqueue.server.web.schemas import enqueue
from tests.server.core.driver import Driver

NOT_EXPORTED = {
    "depends_on",  # The ids mean nothing in another cluster.
    "on_parent_failure",
    "unique_replace",  # A debounce is an instruction for one enqueue.
    "unique_max_wait_seconds",
}
SCHEMAS = msgspec.json.schema_components([enqueue.EnqueueBody])[1]["EnqueueBody"]["properties"]
BACKOFF = {"kind": "linear", "seconds": 7, "cap_seconds": 70, "jitter": 3}
BODIES = {
    "backoff": {"backoff": BACKOFF},
    "cleanup_backoff": {"cleanup_backoff": BACKOFF, "on_failure": "refund"},
    "cleanup_max_attempts": {"cleanup_max_attempts": 7, "on_failure": "refund"},
    "limit_weight": {"limit_weight": 7, "shared_limit": "api"},
    "unique_scope": {"unique_scope": "queued", "unique_key": "order-7"},
    "unique_seconds": {"unique_seconds": 7, "unique_key": "order-7"},
    "priority": {"priority": 7},
    "run_at": {"run_at": "2040-01-01T00:00:00Z"},
}
"""For the options whose example in the OpenAPI document is not enough."""


def stored(body):
    driver = Driver()
    [enqueued] = driver.perform(enqueue.operation_of(json.dumps(body).encode())[0])
    return driver.job(enqueued.ids[0])


@pytest.mark.parametrize("name", sorted(NewJob.__annotations__.keys() - NOT_EXPORTED))
def test_an_exported_job_comes_back_with_its_option(name):
    body = BODIES.get(name) or {name: SCHEMAS[name]["examples"][0]}
    job = stored(body)
    assert job != stored({key: value for key, value in body.items() if key != name}), "the example has no effect"
    [line] = as_new_jobs([job])
    assert stored(json.loads(line)) == job
