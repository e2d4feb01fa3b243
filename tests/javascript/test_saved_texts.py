"""Which texts of a step's error Node.js saves. tests/worker/steps/test_saved_texts.py has the cases of Python."""

from __future__ import annotations

import json
import subprocess

import pytest

from tests.text.urls import HOSTILE, MASKED

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

HEAD = """
import { encode } from "./node_modules/cqueue-client/dist/jobs.js";
import { masked } from "./node_modules/cqueue-client/dist/masking.js";
import { rebuild, recordOf } from "./node_modules/cqueue-client/dist/worker/steps/step-errors.js";

const KEY = "planted-0123456789abcdef";
class Listing extends Error { static saved = ["advice"]; }
class ListingMore extends Listing { static saved = ["note"]; }
const failure = (fields, Kind = Error) => Object.assign(new Kind("order A-17 is declined"), fields);
const stored = (error) => JSON.stringify(recordOf(error));
const again = (error) => rebuild(JSON.parse(stored(error)), [], (name) => { throw `parks at ${name}`; }).error;
const outcome = (read) => { try { return read(); } catch (thrown) { return thrown; } };
"""


@pytest.fixture
def value_of(project):
    def value_of(expression):
        program = f"{HEAD}console.log(JSON.stringify({expression}));"
        return json.loads(subprocess.check_output(["node", "--input-type=module", "-e", program], cwd=project))

    return value_of


def test_harmless_values_and_the_texts_of_log_lines_are_saved(value_of):
    response = {"status": 402, "statusText": "No way", "url": "https://shop/?page=3", "data": {"message": "Try later"}}
    fields = {"order": "A-17", "code": "stolen", "body": {"errors": [{"type": "taken"}]}, "response": response}
    assert value_of(f"{{ ...again(failure({json.dumps(fields)})) }}") == fields


def test_a_code_with_several_parts_is_saved(value_of):
    fields = {"code": "auth/user-not-found", "type": "urn:ietf:params:acme:error:rateLimited", "reason": "card/old"}
    assert value_of(f"{{ ...again(failure({json.dumps(fields)})) }}") == fields


def test_any_other_text_is_not_saved(value_of):
    values = """[KEY, [KEY], [[KEY]], new Set([KEY]), Buffer.from(KEY), { note: KEY }, { code: `Bearer ${KEY}` },
        { url: `https://shop/?key=${KEY}` }, { message: `no https://ann:${KEY}@shop` }, { headers: { cookie: KEY } },
        { type: `https://shop/${KEY}` }, { code: `/hooks/${KEY}` }, new (class { note = KEY })(),
        { rateLimitKey: `apikey:${KEY}`, id: `ann/${KEY}` }, failure({ note: KEY })]"""
    places = "[failure({ detail }), { detail }, new Error('no', { cause: { detail } })]"
    errors = f"{values}.flatMap((detail) => {places})"
    assert "planted" not in value_of(f"{errors}.map(stored).join()")


def test_reading_a_text_that_was_not_saved_parks_but_printing_the_error_does_not(value_of):
    uses = (
        "[() => error.stdout, () => error.response.data, () => error.lines, () => JSON.stringify(error)].map(outcome)"
    )
    error = "again(failure({ stdout: KEY, response: { status: 500, data: KEY }, lines: [1, KEY] }))"
    parks = ["parks at stdout", "parks at response.data", "parks at lines"]
    assert value_of(f"((error) => {uses})({error})") == [*parks, '{"response":{"status":500}}']


def test_a_copy_of_an_object_that_lacks_a_text_parks_also_within_another_saved_error(value_of):
    uses = "[() => ({ ...body }), () => Object.values(body), () => JSON.stringify(body)].map(outcome)"
    once = "again(failure({ body: { code: 'taken', note: KEY } }))"
    bodies = f"[{once}.body, again({once}).body]"
    expected = ["parks at body.note", "parks at body.note", '{"code":"taken"}']
    assert value_of(f"{bodies}.map((body) => {uses})") == [expected, expected]


def test_a_hidden_response_keeps_its_status_and_its_content_type(value_of):
    fields = "statusCode = 402; body = KEY; headers = { 'content-type': 'text/html; charset=UTF-8' }"
    error = f"Object.defineProperty(failure({{}}), 'response', {{ value: new (class {{ {fields} }})() }})"
    assert value_of(f"again({error}).response") == {
        "statusCode": 402,
        "headers": {"content-type": "text/html; charset=UTF-8"},
    }


def test_a_hidden_client_is_saved_only_if_the_class_lists_it(value_of):
    client = "{ value: new (class { url = `https://shop/${KEY}`; id = KEY; pin = 4711 })() }"
    record = value_of(f"recordOf(Object.defineProperty(failure({{}}), 'client', {client}))")
    assert (record["attributes"], record["missing"]) == ({}, [["client"]])
    assert value_of(f"again(Object.defineProperty(failure({{}}, Listing), 'advice', {client})).advice.pin") == 4711


def test_a_getter_of_a_nested_object_parks_only_if_it_is_read(value_of):
    money = "again(failure({ owed: new (class { cents = 500; get euros() { return 5; } })() })).owed"
    uses = "[() => encode(money), () => ({ ...money }), () => money.euros].map(outcome)"
    assert value_of(f"((money) => {uses})({money})") == ['{"cents":500}', {"cents": 500}, "parks at owed.euros"]


@pytest.mark.parametrize("thrown", ["failure({ status: 402 })", "{ status: 402 }"])
def test_a_result_may_lack_a_hidden_property(value_of, thrown):
    hiding = f"Object.defineProperty({thrown}, 'raw', {{ value: Buffer.from(KEY) }})"
    assert value_of(f"encode({{ reason: again({hiding}) }})") == '{"reason":{"status":402}}'


def test_a_result_cannot_lack_a_text_of_an_error_that_was_saved_twice(value_of):
    assert value_of("outcome(() => encode(again(again(failure({ advice: KEY })))))") == "parks at advice"


def test_a_long_string_that_was_thrown_keeps_its_end(value_of):
    assert value_of("again('frame '.repeat(500) + 'disk full')").endswith("disk full")


@pytest.mark.parametrize(
    ("use", "status", "told"),
    [
        ("return error.body;", "DEAD", "property body.note"),
        ("return { error };", "DEAD", "property advice"),
        ("await tell();", "SCHEDULED", "property body.note"),
        ('await context.step("mail", () => error.body);', "DEAD", "property body.note"),
        ('await context.step("mail", tell);', "DEAD", "property body.note"),
        ('await context.step("mail", () => error.advice.includes("bank")).catch(() => {});', "DEAD", "property advice"),
        ("return [error.body.code, JSON.stringify(error.body)];", "CONCLUDED", "stolen"),
    ],
    ids=["result", "whole error", "enqueue", "result of a step", "enqueue in a step", "search in a step", "printed"],
)
def test_no_job_gets_a_part_of_an_error_that_lacks_a_text(q, run, use, status, told):
    program = """
        const fields = { advice: "call the bank", body: { code: "stolen", note: "by noon" } };
        const charge = () => { throw Object.assign(new Error("declined"), fields); };
        const worker = new Worker(undefined, { log() {} });
        worker.job(async (job, context) => {
          const error = await context.step("charge", charge, { maxAttempts: 1 }).catch((caught) => caught);
          await context.sleep("night", { seconds: 60 });
          const tell = () => new Client().enqueue(error.body, { queue: "other" });
          USE
        });
        await worker.run({ untilEmpty: true });
    """.replace("USE", use)
    q.enqueue()
    run(program)
    q.advance(60)
    run(program)
    job = q.get(1)
    assert (job.status, q.count_jobs()) == (status, 1)
    remedies = () if status == "CONCLUDED" else ("static saved", "inside the step")
    assert all(part in str(job.parked or job.result or job.errors) for part in (told, *remedies))


def test_a_class_and_its_bases_list_properties(value_of):
    error = "failure({ advice: { say: ['call us'] }, note: 'by noon', other: KEY }, ListingMore)"
    assert value_of(f"{{ ...again({error}) }}") == {"advice": {"say": ["call us"]}, "note": "by noon"}


def test_the_body_and_credentials_of_a_request_are_never_saved(value_of):
    request = "{ method: 'post', data: { code: '4711', message: '4711' }, auth: { pin: 4711 } }"
    error = f"failure({{ advice: {request}, config: {request}, requestBodyValues: {{ pin: 4711 }} }}, Listing)"
    assert "4711" not in value_of(f"stored({error})")


def test_urls_are_masked_as_in_python(value_of):
    assert value_of(f"{json.dumps(list(MASKED))}.map(masked)") == list(MASKED.values())
    assert all(
        value_of(
            f"{json.dumps(HOSTILE)}.map((part) => masked('://a:' + part.repeat(200_000) + ' @, input_value=').length)"
        )
    )


def test_the_urls_in_the_errors_and_log_lines_of_a_job_are_masked(q, run):
    q.enqueue(max_attempts=1)
    run("""
        const key = ["planted", "0123456789abcdef"].join("-");
        const lines = [];
        const worker = new Worker(undefined, { log: (...line) => lines.push(line) });
        const call = () => { throw new Error(`postgres://ann:${key}@db`, { cause: new Error(`/v1?key=${key}`) }); };
        worker.job(async (job, context) => {
          await context.step("first", call, { maxAttempts: 2, backoff: 0 }).catch(() => context.step("next", () => 1));
          call();
        });
        await worker.run({ untilEmpty: true });
        if (JSON.stringify(lines).includes(key)) process.exit(1);
    """)
    job = q.get(1)
    shown = f"{job.errors} {job.step_errors} {q.log(1)}"
    assert (job.status, "://***@db" in shown, "planted" in shown) == ("DEAD", True, False)
