"""Which texts of a step's error are saved, and what a replay can do with the others."""

from __future__ import annotations

import datetime as dt
import json
import logging
import os
import re
import sqlite3
import subprocess
import uuid
from collections import OrderedDict
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pydantic
import pytest
import requests
import sqlalchemy

from cqueue import App, Dead, Parked, context
from cqueue.client.values.values import encode
from cqueue.worker.steps.error_records import ErrorRecord, read_record, record_of
from cqueue.worker.steps.rebuilt_errors import rebuild
from tests.worker.steps.failing import again, missing
from tests.worker.steps.running import resume, run

KEY = "planted-0123456789abcdef"
REMEDIES = ("SAVED", "inside the step")


class Failure(Exception):
    def __init__(self, message="order A-17 isn't paid", **attributes):
        super().__init__(message)
        vars(self).update(attributes)


class Listing(Failure):
    SAVED = ("advice",)


class ListingMore(Listing):
    SAVED = ("computed", "response")

    @property
    def computed(self):
        return os.sep


@dataclass
class Login:
    user: str
    attempts: int


@dataclass(frozen=True)
class Account:
    password: str


class OpenBody(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="allow")
    status: int


def stored(error):
    return encode(record_of(error)).decode()


def refusal(body):
    response = requests.Response()
    response.status_code, response.encoding, response._content = 422, "utf-8", body.encode()
    response.headers.update({"Retry-After": "7", "Set-Cookie": KEY, "Content-Type": "application/json; charset=utf-8"})
    response.request = requests.Request("POST", "https://shop/", data={"pin": KEY}, auth=("ann", KEY)).prepare()
    return response


@pytest.mark.parametrize(
    "attributes",
    [
        {"order": "A-17", "why": "isn't paid", "empty": ""},
        {"code": "card_declined", "type": "card.error", "id": "pi_1", "request_id": "req-1"},
        {"code": "auth/user-not-found", "type": "urn:ietf:params:acme:error:rateLimited", "reason": "card/old"},
        {"cents": 1990, "is_final": True, "at": dt.datetime(2030, 1, 2, tzinfo=dt.UTC), "wait": dt.timedelta(1)},
        {"body": {"errors": [{"code": "taken", "loc": ("body", 0)}]}, "login": Login("A-17", 3)},
        {"counts": {("hat", "red"): 1, Account("A-17"): 2}, "body": OpenBody(status=401, code="expired")},
    ],
    ids=["in the message", "codes", "codes with parts", "no texts", "nested", "keys and extra fields"],
)
def test_a_harmless_value_is_saved(attributes):
    assert vars(again(Failure(**attributes))) == attributes


@pytest.mark.parametrize(
    "value",
    [
        KEY,
        KEY.encode(),
        bytearray(KEY.encode()),
        Path(KEY),
        [KEY],
        {KEY},
        {"note": KEY},
        {"code": f"Bearer {KEY}"},
        {"code": KEY * 3},
        {"type": f"https://shop/{KEY}"},
        {"code": f"/hooks/{KEY}"},
        {"rate_limit_key": f"apikey:{KEY}", "id": f"ann/{KEY}"},
        OrderedDict(note=(KEY,)),
        Login(KEY, 3),
        OpenBody(status=401, token=KEY),
        {Account(KEY): 401},
        {("shop", Account(KEY)): 401},
        SimpleNamespace(inner=SimpleNamespace(note=KEY)),
        type("Text", (str,), {})(KEY),
        refusal(json.dumps({"token": KEY})),
    ],
    ids=lambda value: type(value).__name__,
)
def test_any_other_text_is_not_saved(value):
    error = Failure(detail=value, _private=value)
    error.__cause__ = Failure(detail=value)
    assert not re.search("planted|cGxhbnRl", stored(error))  # also in Base64


def test_a_uuid_counts_as_a_text_unless_its_name_says_that_it_is_an_id():
    token = uuid.UUID(int=123456789123456789)
    ids = {"id": token, "session_id": token, "token_identity_id": token, "orderId": token, "item_ids": [token]}
    assert vars(again(Failure(**ids))) == ids
    assert "9b4bacd05f15" not in stored(Failure(token=token, valid=token, api_key=token))
    assert "9b4bacd05f15" not in stored(Failure(secret_id=token, SecretId=token, tokenId=token))


def test_a_class_and_its_bases_list_attributes():
    rebuilt = again(ListingMore(advice={"say": ["call the bank"]}, response=refusal("no street"), other=KEY))
    assert (rebuilt.advice, rebuilt.response.text) == ({"say": ["call the bank"]}, "no street")
    assert record_of(ListingMore()).attributes["computed"] == os.sep
    assert "planted" not in stored(ListingMore(response=refusal(""), other=KEY))


@pytest.mark.parametrize(
    "attributes",
    [
        {"advice": {"method": "post", "json": {"code": "4711", "pin": 4711}, "auth": ("ann", 4711)}},
        {"advice": SimpleNamespace(method="POST", body={"4711": None})},
        {"request_body": {"pin": 4711}},
    ],
)
def test_the_body_and_credentials_of_a_request_are_never_saved(attributes):
    assert "4711" not in stored(Listing(**attributes))


def test_hidden_parameters_are_never_saved():
    assert "4711" not in stored(sqlalchemy.exc.StatementError("no", "select ?", (4711,), None, hide_parameters=True))
    hiding = pydantic.TypeAdapter(str, config=pydantic.ConfigDict(hide_input_in_errors=True))
    with pytest.raises(pydantic.ValidationError) as raised:
        hiding.validate_python(4711)
    assert "4711" not in stored(raised.value)
    assert repr(again(raised.value).errors()[0]["input"]) == "<not saved>"


def test_a_response_keeps_its_status_and_the_codes_of_its_body():
    response = again(Failure(response=refusal('{"error": {"code": "taken", "message": "Try another"}}'))).response
    assert (response.status_code, response.headers["retry-after"], response.request.method) == (422, "7", "POST")
    assert "json" in response.headers["content-type"]
    assert repr(response.json()) == "{'error': {'code': 'taken', 'message': <not saved>}}"
    with pytest.raises(LookupError, match=re.escape("response.json()['error']['message']")):
        _ = "another" in response.json()["error"]["message"]


@pytest.mark.parametrize("use", ["str(it)", "repr(it)", "f'{it}'", "f'{it:5}'", "'%s' % it", "f'{it[:99].strip()}'"])
@pytest.mark.parametrize("text", ["disk full", b"disk full"])
def test_a_text_that_was_not_saved_can_be_printed(use, text, caplog):
    rebuilt = again(Failure(stderr=text)).stderr
    logging.getLogger("shop").warning("%s", eval(use, {"it": rebuilt}))  # noqa: S307
    assert (caplog.messages, isinstance(rebuilt, type(text))) == (["<not saved>"], True)


@pytest.mark.parametrize(
    "use",
    [
        "it == 'full'",
        "it != b'full'",
        "it in ('full', 'empty')",
        "it in {'full'}",
        "'full' in it",
        "'full' in it[:9]",
        "'full' in it.lower()",
        "'full' in str(it)",
        "'full' in 'said: ' + it",
        "it.startswith('disk')",
        "it < 'e'",
        "len(it)",
        "int(it)",
        "json.loads(it)",
        "json.dumps([it])",
    ],
)
def test_a_text_that_was_not_saved_cannot_be_compared_or_searched(use):
    with pytest.raises(LookupError, match="stderr"):
        eval(use, {"it": again(Failure(stderr="disk full")).stderr, "json": json})  # noqa: S307


@pytest.mark.parametrize(
    "search", [lambda text: "full" in text, lambda text: re.search("full", text)], ids=["in", "regular expression"]
)
def test_a_test_with_replay_shows_the_park_with_its_attribute_and_remedies(q, search):
    app = App()
    q.replay = True

    def copy():
        raise subprocess.CalledProcessError(1, "cp", stderr="disk full")

    @app.task(final=subprocess.CalledProcessError)
    def backup():
        try:
            context().step("copy", copy)
        except subprocess.CalledProcessError as error:
            if search(error.stderr):
                context().step("alert", int)

    handle = backup.enqueue()
    q.run_due(app)
    assert all(part in q.get(handle.id).parked.reason for part in ("stderr", *REMEDIES))


def replayed_job(q, use):
    """The job of a task that passes its caught error to `use` on a replay."""
    app = App()

    def charge():
        raise Failure(
            advice="call the bank", raw=b"call", token=uuid.uuid4(), body={"code": "stolen", "note": "by noon"}
        )

    @app.task
    def notify(_text: str): ...

    @app.task(final=Failure)
    def pay():
        try:
            context().step("charge", charge)
        except Failure as error:
            context().sleep("night", 60)
            return use(error, notify)

    handle = pay.enqueue()
    q.run_due(app)
    q.advance(60)
    q.run_due(app)
    return q.get(handle.id)


def bind_in_sql(error, _notify):
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("select ?", [error.advice])


def search_in_a_group(error, _notify):
    try:
        re.search("bank", error.advice)
    except TypeError as rejection:
        raise ExceptionGroup("of tasks", [rejection]) from None


@pytest.mark.parametrize(
    ("use", "name"),
    [
        (lambda error, notify: notify.enqueue(error.advice).id, "advice"),
        (lambda error, notify: context().gather("tell", [notify.call(error.advice)]), "advice"),
        (lambda error, notify: context().enqueue_next(notify.call(error.advice)), "advice"),
        (search_in_a_group, "advice"),
    ],
    ids=["enqueue", "gather", "next job", "search in a group"],
)
def test_passing_on_a_text_that_was_not_saved_parks_the_job(q, use, name):
    reason = replayed_job(q, use).parked.reason
    assert all(part in reason for part in (name, *REMEDIES))
    assert q.count_jobs() == 1


def test_a_step_that_only_logs_a_text_that_was_not_saved_does_its_work(q, caplog):
    def refund(error):
        logging.getLogger("shop").warning("for %s", error.advice)
        return [f"{error}", repr(error.body)]

    job = replayed_job(q, lambda error, _: context().step("refund", refund, error))
    assert (job.status, "for <not saved>" in caplog.messages) == ("CONCLUDED", True)


@pytest.mark.parametrize(
    "use",
    [
        lambda text, _: context().step("refund", pytest.fail, text),
        lambda text, _: context().step("refund", pytest.fail, reason={"parts": [text.encode()]}),
        lambda text, _: context().step(text, pytest.fail),
        lambda text, notify: notify.enqueue(text).id,
        lambda text, notify: notify.app.client.enqueue({"url": text}).id,
        lambda text, notify: context().gather("tell", [notify.call(text)]),
        lambda text, _: context().gather("tell", [{"payload": text}]),
        lambda text, notify: context().enqueue_next([notify.call(text)]),
        lambda text, notify: notify.using(unique_key="7").call("").send("url", text).id,
        lambda text, notify: notify.app.client.answer(1, "url", text).id,
        lambda text, notify: notify.using(depends_on=[notify.handle(1)]).enqueue(text).id,
    ],
    ids=["step", "nested", "name", "task", "client", "child", "plain child", "next job", "message", "answer", "later"],
)
@pytest.mark.parametrize("name", ["advice", "token"])
def test_a_string_with_a_placeholder_parks_the_job_before_it_is_passed_on(q, use, name):
    reason = replayed_job(q, lambda error, notify: use(f"/refunds/{getattr(error, name)}", notify)).parked.reason
    assert all(part in reason for part in (name, *REMEDIES))
    assert q.count_jobs() == 1


def test_a_printed_placeholder_does_not_stop_other_steps(q):
    def use(error, notify):
        context().log(f"failed: {error.advice}")
        return context().step("tell", lambda text: notify.enqueue(text).id, f"failed: {error}")

    assert replayed_job(q, use).status == "CONCLUDED"


def test_a_printed_placeholder_does_not_stop_a_call_that_depends_on_a_handle(q):
    def tell_twice(notify):
        return notify.using(depends_on=[notify.enqueue("first")]).enqueue("second")

    def use(error, notify):
        context().log(f"failed: {error.advice}")
        return context().step("tell", tell_twice, notify)

    assert (replayed_job(q, use).status, q.count_jobs()) == ("CONCLUDED", 3)


def assert_dead_of(job, name):
    assert job.status == "DEAD"
    assert all(part in job.errors[-1].error for part in (name, *REMEDIES))


@pytest.mark.parametrize(
    ("result_of", "name"),
    [
        (lambda error: {"why": error.advice[:50]}, "advice"),
        (lambda error: error.body, "body['note']"),
        (lambda error: Login(error.raw, 1), "raw"),
    ],
    ids=["text", "nested", "bytes"],
)
def test_a_result_with_a_text_that_was_not_saved_ends_the_job_and_its_last_work_is_not_repeated(q, result_of, name):
    mails = []

    def use(error, _notify):
        mails.append("sent")
        return result_of(error)

    assert_dead_of(replayed_job(q, use), name)
    assert mails == ["sent"]


@pytest.mark.parametrize(
    "use",
    [
        lambda error, _: [error.advice],
        lambda error, notify: notify.enqueue(error.advice).id,
        lambda error, _: context().write({"why": error.advice}),
        lambda error, _: "bank" in error.advice,
        lambda error, _: ", ".join([error.advice] * 2),
        search_in_a_group,
        bind_in_sql,
        lambda error, _: f"/refunds/{error.advice}",
        lambda error, _: "/refunds/" + error.advice,
        lambda error, _: str(error.advice),
    ],
    ids=["result", "enqueue", "write", "search", "join", "search in a group", "SQL parameter", "format", "add", "str"],
)
def test_a_step_that_uses_a_text_that_was_not_saved_ends_the_job_and_is_not_repeated(q, use):
    refunds = []

    def refund(error, notify):
        refunds.append("paid")
        return use(error, notify)

    assert_dead_of(replayed_job(q, lambda *both: context().step("refund", refund, *both)), "advice")
    assert (refunds, q.count_jobs()) == (["paid"], 1)


def test_the_result_of_a_plain_worker_cannot_have_a_text_that_was_not_saved(q):
    def copy():
        raise subprocess.CalledProcessError(1, "cp", output="disk full")

    def handler(_job, context):
        try:
            context.retrying(1).step("copy", copy)
        except subprocess.CalledProcessError as error:
            context.sleep("night", 60)
            return {"output": error.output, "code": error.returncode}

    run(q, handler)
    q.advance(60)
    assert_dead_of(resume(q, handler), "output")


def test_a_result_may_have_a_text_that_was_built_from_the_placeholder(q):
    def use(error, _notify):
        context().log(error.advice)
        return [f"failed: {error.advice}", str(error.advice)]

    assert replayed_job(q, use).result == ["failed: <not saved>", "<not saved>"]


@pytest.mark.parametrize("url", ["", f"/v1?key={KEY}"])
def test_the_end_of_a_long_message_is_saved_with_its_argument(url):
    assert str(again(RuntimeError(f"{url} {'frame ' * 500}disk full"))).endswith("disk full")
    assert "planted" not in stored(RuntimeError(f"{'frame ' * 500}{url}"))


def test_a_replay_sees_the_masked_message_but_no_other_masked_text():
    url = f"https://shop/v1?key={KEY}"
    error = Failure(f"refused: {url}", url=url)
    rebuilt = again(error)
    assert "planted" not in stored(error)
    assert (str(rebuilt), *rebuilt.args, repr(rebuilt.url)) == (
        *["refused: https://shop/v1?key=***"] * 2,
        "<not saved>",
    )


@pytest.mark.parametrize("kind", [ConnectionError, Dead, Parked])
@pytest.mark.parametrize("is_step", [False, True])
def test_the_urls_in_the_errors_and_log_lines_of_a_job_are_masked(q, caplog, kind, is_step):
    app = App()

    def call():
        raise kind(f"postgres://ann:{KEY}@db") from OSError(f"{'x' * 470} /v1?key={KEY}")

    @app.task(max_attempts=1)
    def sync():
        return context().retrying(2, backoff=0).step("call", call) if is_step else call()

    handle = sync.enqueue()
    q.run_due(app, retries=True)
    shown = f"{q.get(handle.id)!r} {q.get(handle.id).errors} {q.get(handle.id).parked} {q.log(handle.id)} {caplog.text}"
    assert ("://***@db" in shown, "planted" in shown) == (True, False)


def test_results_and_the_lines_of_a_task_are_not_masked(q):
    app, url = App(), f"https://ann:{KEY}@shop"

    @app.task
    def link() -> str:
        context().log(url)
        return context().step("sign", str, url)

    handle = link.enqueue()
    q.run_due(app)
    assert (handle.result(), q.log(handle.id).lines[0].text) == (url, url)


def test_the_body_that_version_1_7_has_saved_can_be_read_as_json():
    def response_with(text):
        response = {"$": "object", "value": {"class": "httpx:Response", "attributes": {"text": text}}, "is_true": True}
        return rebuild(ErrorRecord("builtins:KeyError", attributes={"response": response}), missing)[0].response

    assert response_with('{"code": "quota"}').json() == {"code": "quota"}
    with pytest.raises(LookupError, match=r"response\.json"):
        response_with("<html>").json()


def test_a_record_of_version_1_7_gives_its_values_and_makes_no_dropped_one_up():
    sent = {"$": "value", "class": "", "value": {"dict": {"method": "POST", "data": None}, "dropped": ["data"]}}
    attributes = {"body": {"user": "ann", "note": "kept"}, "sent": sent}
    record = ErrorRecord("builtins:KeyError", attributes=attributes, dropped={"1": {"password": 1}})
    error, _ = rebuild(read_record(json.loads(encode(record))), missing)
    assert repr(error.body) == "{'user': 'ann', 'password': <not saved>, 'note': 'kept'}"
    assert repr(error.sent) == "{'method': 'POST', 'data': <not saved>}"
