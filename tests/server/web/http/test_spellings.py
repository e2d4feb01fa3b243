"""A request works in the spellings of ordinary JSON encoders, unless a dropped value would select too much."""

import io
import json
import math

import pytest

from cqueue import testing
from cqueue.cli.producers.enqueue_file import Lines
from cqueue.client.job_checks import check_jobs
from cqueue.client.job_fields import JobOptions
from cqueue.errors import Refused
from cqueue.server.web.schemas import dequeue, enqueue
from cqueue.server.web.schemas.settle import VERBS
from tests.harness.client import Client

KEYS = ("unique_key", "order_key", "fairness_key", "limit_key")


def read(call, body):
    data = body.encode()
    if call == "enqueue":
        return enqueue.operation_of(data)
    if call in {"dequeue", "next"}:
        return dequeue.read({}, data, is_next=call == "next")
    verb, _, many = call.partition(" ")
    return VERBS[verb].of_many(data) if many else VERBS[verb].of_one(data, 1)


@pytest.fixture
def q():
    with testing.queue() as queue:
        yield queue


@pytest.fixture
def http(q, cleanup):
    host, port = q.address.split(":")
    client = Client(host, int(port))
    cleanup.callback(client.close)
    return client


@pytest.mark.parametrize(
    ("call", "body", "same_as"),
    [
        ("enqueue", json.dumps(dict.fromkeys(JobOptions.__annotations__)), "{}"),
        ("enqueue", '{"payload": {"a": null,  "b": 1.0}, "tags": []}', '{"payload": {"a": null,  "b": 1.0}}'),
        ("enqueue", '\ufeff [[], {"cost": 1.0E7, "depends_on": [7.0]}]', '[{}, {"cost": 10000000, "depends_on": [7]}]'),
        ("enqueue", '{"tags": {"a": null, "b": ""}, "backoff": {"kind": null}}', '{"tags": {"b": ""}, "backoff": {}}'),
        ("enqueue", '{"delay_seconds": -1e308}', '{"delay_seconds": 0}'),
        ("dequeue", "[ ]", "{}"),
        ("dequeue", '{"queue": null, "queues": {"a": 2.0}, "count": null}', '{"queues": {"a": 2}}'),
        ("next", '{"type": "a", "types": null, "tags": []}', '{"type": "a"}'),
        ("conclude", '{"result": null, "used": null, "next": null, "enqueue": []}', '{"result": null}'),
        ("conclude", '{"lease_token": 1.0, "enqueue": [{}], "next": null}', '{"lease_token": 1, "enqueue": [{}]}'),
        ("fail", '{"error": null, "retryable": null, "retry_in_seconds": -3}', '{"retry_in_seconds": 0}'),
        ("fail many", '{"ids": null, "jobs": [{"id": 1.0, "error": null}]}', '{"ids": [1]}'),
        ("release", '{"delay_seconds": -1}', "{}"),
        ("progress", '{"percent": 33.9, "steps": []}', '{"percent": 33}'),
        ("progress", '{"percent": 100.00000000000003}', '{"percent": 100}'),
        ("update", '{"max_attempts": null, "priority": 1.0}', '{"max_attempts": null, "priority": 1}'),
        ("cancel many", '{"ids": [1], "filter": null}', '{"ids": [1]}'),
    ],
)
def test_two_spellings_make_the_same_operation(call, body, same_as):
    assert read(call, body) == read(call, same_as)


@pytest.mark.parametrize(
    ("call", "body", "pointer"),
    [
        ("enqueue", '{"priority": 1.5}', "/priority"),
        ("enqueue", '{"priority": 1e999}', "/priority"),
        ("enqueue", '{"queue": null, "qeue": null}', "/qeue"),
        ("dequeue", '{"queue": null}', "/queue"),
        ("dequeue", '{"types": null, "type": null}', "/types"),
        ("dequeue", '{"queues": []}', "/queues"),
        ("dequeue", '{"tags": {"shop": null}}', "/tags"),
        ("next", '{"queue": "a", "tags": null}', "/next/tags"),
        ("conclude", '{"lease_token": null}', "/lease_token"),
        ("conclude many", '{"jobs": [{"id": 1, "lease_token": null}]}', "/jobs/0/lease_token"),
        ("conclude many", '{"ids": [9007199254740993.0]}', "/ids/0"),
        ("release", '{"lease_token": 1, "enqueue": [], "children": "all"}', "/children"),
        ("update", '{"priority": 1, "queue": null}', "/queue"),
        ("update", '{"backoff": {"seconds": null}}', "/backoff/seconds"),
        ("purge many", '{"filter": {"queue": "a", "type": null}}', "/filter/type"),
        ("purge many", '{"filter": {"queue": "a", "tags": {"shop": null}}}', "/filter/tags"),
        ("purge many", '{"ids": null, "filter": {"queue": "a"}}', "/ids"),
        ("purge many", '{"filter": []}', "/filter"),
        ("purge many", '{"ids": [1], "dry_run": null}', "/dry_run"),
    ],
)
def test_a_value_that_may_be_a_mistake_is_refused(call, body, pointer):
    with pytest.raises(Refused) as refusal:
        read(call, body)
    assert refusal.value.pointer == pointer


def test_a_null_in_a_file_leaves_the_option_of_the_command():
    lines = Lines("jobs", io.BytesIO(b'{"queue": null, "payload": [null, 1.0]}'), {"queue": "mail"})
    assert lines.part(1).body == b'[{"queue":"mail","payload":[null, 1.0]}]'


def test_an_empty_batch_takes_no_log_entry(q, http):
    assert http.call("POST", "/jobs/enqueue", {"unique_key": "a"}).status == 201
    index = http.call("GET", "/jobs/1").headers["x-cqueue-index"]
    assert http.call("POST", "/jobs/enqueue", []).body == {"ids": []}
    assert http.call("POST", "/queues/default/lookup", {"unique_keys": []}).body["jobs"] == []
    for verb in ("conclude", "extend", "purge"):
        response = http.call("POST", f"/jobs/{verb}", {"ids": []})
        assert (response.body, response.headers["x-cqueue-index"]) == ({"results": []}, index)
    assert http.call("POST", "/jobs/purge", {"ids": [], "dry_run": True}).body == {"results": []}
    assert http.call("POST", "/jobs/conclude", {"jobs": [], "next": []}).body["next"]["id"] == 1
    assert q.get(1).status == "IN_PROGRESS"


@pytest.mark.parametrize("text", ["a\u3000b", "a\xa0b", "a\u202fb", "a\u200cb", "\U0001f469\u200d\U0001f4bb"])
def test_tags_and_keys_take_ordinary_text(q, text):
    options = {"tags": {text: text}, **dict.fromkeys(KEYS, text)}
    check_jobs([json.dumps(options).encode()])
    added = q.enqueue(None, **options)
    assert [job.id for job in q.iter_jobs(**options)] == [added.id]
    assert q.cancel_where(**options).matched == 1


@pytest.mark.parametrize("text", ["a\n", "\x9b", "\u202e", "\u2066", "\u2028"])
def test_tags_and_keys_take_no_control_characters(text):
    for options in ({"tags": {"a": text}}, {"tags": {text: "a"}}, *({key: text} for key in KEYS)):
        with pytest.raises(Refused):
            read("enqueue", json.dumps(options))
        with pytest.raises(Refused):
            check_jobs([json.dumps(options).encode()])


@pytest.mark.parametrize("options", [{"delay_seconds": math.nan}, {"backoff": math.inf}, {"tags": {"value": math.nan}}])
@pytest.mark.parametrize("size", [0, 10_000])
def test_the_client_sends_no_nan_as_null(q, options, size):
    with pytest.raises(Refused):
        q.enqueue("x" * size, **options)
    with pytest.raises(Refused):
        q.enqueue_many([{"payload": "x" * size, **options}])
    assert q.stats().total == 0
