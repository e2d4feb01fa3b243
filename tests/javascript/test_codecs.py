"""Codecs in Node.js, beside the Python client. tests/client/test_codecs.py has the same cases for Python."""

import json
import shutil
from pathlib import Path

import pytest

import cqueue
from cqueue import Client, Owner
from cqueue.client.codecs import Codecs
from cqueue.server.core.memory.job_memory import tail
from tests.client.encrypted import ACME, BOLT, LOOKALIKE, PRIVATE, echoing, encryption, key_of
from tests.harness.log_entries import recorded_entries
from tests.javascript.coded_program import run
from tests.worker.generated_handlers import trial

__all__ = ["run"]

pytestmark = pytest.mark.javascript


@pytest.fixture
def client(q):
    with Client(q.address, codec=encryption()) as client:
        yield client


def test_python_and_node_js_read_each_others_values(q, client, run, monkeypatch):
    entries, value = recorded_entries(monkeypatch), {"to": PRIVATE, "ü": [2**60, 1.5, None]}
    added, failed = client.enqueue(value, tags=ACME), client.enqueue("fail")
    client.answer(added, "go", PRIVATE)
    run("""await work(async (job, context) => {
      if (job.payload === "fail") throw new Dead(`KeyError: ${PRIVATE}\\n${"x".repeat(9000)}`);
      context.log(PRIVATE);
      context.write(PRIVATE);
      context.enqueueNext([{ payload: PRIVATE, queue: "later" }]);
      return [job.payloadJson, await context.step("a", () => PRIVATE), await context.waitFor("go")];
    });""")
    payload, *others = client.result(added)
    assert (json.loads(payload), others) == (value, [PRIVATE, PRIVATE])
    assert (client.log(added).lines[0].text, client.read_output(added)[0].value) == (PRIVATE, PRIVATE)
    assert key_of(q.dequeue(queue="later").payload) == "acme"
    for chars_max in (256, 4_096, 65_536):
        assert PRIVATE in Codecs(encryption()).decode_text(tail(q.get(failed).errors[0].error, chars_max))

    ids = run(f"return client.enqueueMany([{{ payload: PRIVATE }}, {{ payload: '{LOOKALIKE}' }}]);")
    assert json.dumps(q.get(ids[0]["id"]).payload).encode() == Codecs(encryption("new")).encode(
        json.dumps(PRIVATE).encode(), Owner()
    )
    client.fail(client.dequeue(), error=PRIVATE, retry_in_seconds=0)
    q.run_due(echoing(q, encryption()))
    found = run(f"""const [one, other] = {json.dumps(ids)};
      return [await client.result(one), await client.result(other), (await client.get(one)).errors[0].error];""")
    assert found == [PRIVATE, LOOKALIKE, PRIVATE]
    assert not any(PRIVATE.encode() in entry for entry in entries)


def test_answers_get_the_key_of_each_job_and_repeat_those_of_python(q, client, run):
    added = client.enqueue_many([{"tags": ACME}, {"tags": BOLT}, {}])
    client.answer(added[2], "a", {"x": 1.5, "y": PRIVATE})
    swept = run('return client.answerWhere({ queue: "default" }, "a", { y: PRIVATE, x: 1.5 });')
    assert (swept["matched"], swept["repeated_answers"], swept["receivers"]) == (3, 1, 3)
    assert [key_of(job.steps[0].value) for job in q.iter_jobs()] == ["acme", "bolt", "old"]
    assert run("return (await client.update(1, { payload: PRIVATE })).payload;") == PRIVATE
    assert key_of(q.get(1).payload) == "acme"


def test_a_missing_key_or_codec_parks_the_job(q, client, run):
    done = client.enqueue(tags=ACME)
    client.conclude(client.dequeue(), result=PRIVATE)
    encrypted, plain = client.enqueue(PRIVATE, tags=ACME), q.enqueue("plain")
    run("await work((job) => job.payload, null);")
    assert (bool(q.get(encrypted).parked), q.result(plain)) == (True, "plain")
    q.advance(3_600)
    q.enqueue_many([{"tags": ACME}, {"payload": "child"}, {"payload": "next"}])
    found = run(f"""delete keys.acme;
      const news = [{{ tags: {{ tenant: "acme" }} }}];
      await work((job, context) => job.payload === "child" ? context.gather("a", news) : context.enqueueNext(news));
      const parked = [];
      for await (const job of client.iterJobs({{ parked: true }})) parked.push(job.id);
      return [parked, await codeOf(client.result({done.id})), await codeOf(new Client().result({done.id}))];""")
    assert found == [[encrypted.id, 4, 5], "undecodable", "undecodable"]
    assert q.get(6).status == "DEAD"


def test_a_bug_in_choose_counts_as_a_missing_key(q, client, run):
    parent, creator = client.enqueue("child", tags=ACME), client.enqueue("next", tags=ACME)
    code = run("""const own = new Encryption(keys, { default: "new", choose: ({ tags }) => tags.tenant.trim() });
      const code = await codeOf(new Client(undefined, { codec: own }).enqueue(PRIVATE));
      const add = (job, context) => job.payload === "child" ? context.gather("a", [{}]) : context.enqueueNext([{}]);
      await work(add, own);
      return code;""")
    assert (code, q.get(creator).status) == ("key_missing", "DEAD")
    assert "TypeError" in q.get(parent).parked.reason


def test_a_plain_job_passes_its_key_on_and_a_deleted_key_repeats_no_work(q, client, run):
    q.enqueue("plain", tags=ACME)
    failing = client.enqueue("fail", max_attempts=1)
    run("""await work((job, context) => {
      if (job.payload === "plain") return context.enqueueNext([{ queue: "later" }]);
      delete keys.old;
      throw new Error(PRIVATE);
    });""")
    assert (key_of(q.dequeue(queue="later").payload), q.get(failing).status) == ("acme", "DEAD")


def test_a_codec_that_is_down_loses_no_result(q, run):
    assert run("""let [failures, runs] = [1, 0];
      const flaky = {
        name: "flaky",
        encode: async (data) => (failures-- > 0 ? Promise.reject(new Error("down")) : { key: "a", data }),
        decode: async (_, data) => data,
      };
      const own = new Client(undefined, { codec: [codec, flaky] });
      const [code, job] = [await codeOf(own.enqueue(PRIVATE)), await own.enqueue(PRIVATE)];
      await work(({ payload }) => ((failures = 1), runs++, payload), [codec, flaky]);
      return [code, await own.result(job), runs];""") == ["codec_failed", PRIVATE, 1]
    assert q.get(1).payload.startswith("$cqueue:flaky:a:$cqueue:encrypted:new:")


def test_no_value_of_a_generated_program_reaches_a_node(project, tmp_path, monkeypatch):
    worker = shutil.copy(Path(trial.__file__).with_name("worker.mjs"), project)
    assert trial.leaks_of(["node", worker], tmp_path, monkeypatch, is_encrypted=True) == set()


def test_the_page_describes_encrypted_values_and_errors(run, project, wording):
    shutil.copy(Path(cqueue.__file__).parent / "server/web/ui/static/format.js", project / "format.mjs")
    codecs = Codecs(encryption())
    value, error = (
        codecs.encode(json.dumps(PRIVATE * 99).encode(), Owner()).decode(),
        codecs.encode_error(PRIVATE * 999, Owner()),
    )
    texts = json.dumps([value, f"{value[:200]}…", error, tail(error, 4_096), tail(error, 256), "plain"])
    *encoded, plain = run(f'return {texts}.map((await import("./format.mjs")).described);')
    assert (set(encoded), plain) == wording


def test_what_call_has_read_is_not_encoded_twice(q, client, run):
    """The schedule's slots are on New Year's Day, so that it adds no job between those of the test."""
    client.set_schedule("nightly", cron="0 3 1 1 *", job={"payload": {"to": PRIVATE}, "tags": ACME})
    client.enqueue(PRIVATE)
    assert run("""const name = { name: "nightly" };
      const read = async (reader) => (await reader.call("GET /schedules/{name}", name)).job;
      const write = (job) => codeOf(client.call("PUT /schedules/{name}", name, { cron: "0 4 1 1 *", job }));
      const [{ payload }] = (await client.call("GET /jobs", {})).jobs;
      await client.call("PUT /jobs/enqueue", {}, { payload });
      const codes = [await write(await read(client)), await write(await read(new Client()))];
      delete keys.acme;
      return [...codes, await write(await read(client))];""") == ["none", "invalid_field", "undecodable"]
    assert (client.get_schedule("nightly").job["payload"], client.get(2).payload) == ({"to": PRIVATE}, PRIVATE)


def test_jobs_inherit_tags_also_through_a_clean_up(q, client, run):
    client.enqueue_many([{"tags": tags | {"request": "1"}, "on_failure": "undo"} for tags in (ACME, BOLT)])
    run("""const later = { queue: "later" };
      await new Worker(undefined, { codec, inheritTags: ["tenant"], log() {} }).job(async (job, context) => {
        await client.enqueue(job.cleanup_of ?? job.id, later);
        if (!job.cleanup_of) throw new Dead("no stock");
        await client.enqueueMany([{ ...later, payload: job.cleanup_of }]);
        context.enqueueNext([{ ...later, payload: job.cleanup_of }]);
        context.enqueueNext([{ ...later, payload: 2, tags: { tenant: "bolt" } }]);
      }).run({ untilEmpty: true });""")
    added = sorted(client.iter_jobs(queue="later"), key=lambda job: job.payload)
    found = [(job.payload, job.tags, key_of(q.get(job).payload)) for job in added]
    assert found == [(1, ACME, "acme")] * 4 + [(2, BOLT, "bolt")] * 6


def test_a_parent_survives_a_missing_key_and_an_erased_child(q, client, run, wording):
    program = """const children = ["acme", "bolt"].map((tenant) => ({ queue: "later", tags: { tenant } }));
      await work(async (job, context) => context.write("a") ?? context.gather("parts", children));"""
    parent = client.enqueue()
    run(f"delete keys.bolt; {program}")
    assert q.get(parent).parked.reason == wording
    written = [each.value for each in q.read_output(parent)]
    q.advance(3_600)
    run(program)
    [parked] = run("return (await client.eraseWhere({ tags: { tenant: 'acme' } })).parked;")
    client.conclude(client.dequeue(queue="later"), result=5)
    run(program)
    assert client.get(parent).parked.reason == wording
    client.answer(parked["id"], parked["answer"], 0)
    run(program)
    assert (client.get(parent).result, [q.read_output(parent)[0].value]) == ([0, 5], written)
    assert "answer_unread" not in [each.code for each in q.status().problems]


def test_a_tag_without_a_value_does_not_select_all_jobs(q, client, run):
    job = client.enqueue(tags=ACME)
    errors = run("""const calls = [
        () => client.eraseWhere({ tags: { tenant: undefined } }),
        () => client.eraseWhere({ queue: "default", tags: { tenant: undefined } }),
        () => client.answerWhere({ tags: { tenant: undefined } }, "a", 1),
        () => client.answerWhere({ queue: "default", tags: {} }, "a", 1),
      ];
      return Promise.all(calls.map((call) => call().catch((error) => error.name)));""")
    assert errors == ["TypeError", "TypeError", "TypeError", "Refused"]
    assert not q.get(job).steps


def test_tags_that_json_would_lose_are_refused(q, client, run):
    job = client.enqueue(tags=ACME)
    errors = run("""const pairs = [["tenant", "bolt"]];
      const calls = [new Map(pairs), new URLSearchParams(pairs), Promise.resolve({})].flatMap((tags) => [
        () => client.eraseWhere({ queue: "default", tags }),
        () => client.eraseWhere({ queue: "default", types: tags }),
        () => client.call("POST /jobs/cancel", {}, { filter: { queue: "default", tags } }),
        () => client.enqueue(1, { tags }),
        () => client.enqueueMany([{ tags }]),
        () => client.dequeue({ tags }),
        async () => new Worker(undefined, { tags }),
      ]);
      return Promise.all(calls.map((call) => call().catch((error) => error.name)));""")
    assert errors == ["TypeError"] * 21
    assert [(each.id, each.status) for each in q.iter_jobs()] == [(job.id, "QUEUED")]


def test_a_map_is_still_accepted_in_a_payload_and_as_tags_with_their_own_json(q, run):
    job_id = run("""const tags = Object.assign(new Map(), { toJSON: () => ({ tenant: "acme" }) });
      return (await client.enqueue({ tags: new Map() }, { tags })).id;""")
    assert q.get(job_id).tags == ACME


def test_inherited_tags_do_not_hide_a_map_of_tags(q, client, run):
    job = client.enqueue(tags=ACME)
    run("""const worker = new Worker(undefined, { codec, inheritTags: ["tenant"], log() {} });
      worker.job((job, context) => context.gather("parts", [{ queue: "later", tags: new Map([["a", "b"]]) }]));
      await worker.run({ untilEmpty: true });""")
    assert (q.get(job).status, q.count_jobs()) == ("DEAD", 1)


def test_an_enqueue_in_a_callback_warns_and_can_be_bound_to_its_job(q, client, run):
    client.enqueue_many([{"tags": ACME}, {"tags": BOLT}])
    warnings = run("""const { AsyncResource } = await import("node:async_hooks");
      const [codes, waiting] = [[], []];
      process.on("warning", ({ code }) => codes.push([code, waiting.length]));
      await new Worker(undefined, { codec, inheritTags: ["tenant"] }).job(async (job) => {
        const add = () => client.enqueue(job.tags, { queue: "later" });
        await add();
        await add();
        await new Promise((resolve) => {
          if (waiting.push(AsyncResource.bind(() => resolve(add()))) === 2) for (const it of waiting) setTimeout(it);
        });
      }).run({ untilEmpty: true });
      return codes;""")
    assert warnings == [["tags_from_callback", 2]]
    assert [job.tags == job.payload for job in client.iter_jobs(queue="later")] == [True] * 6


def test_a_result_fetches_no_other_value_of_its_job(q, client, run):
    client.enqueue(PRIVATE)
    client.conclude(client.dequeue(), result="done")
    run("""let fetched = 0;
    const counting = { name: "encrypted", encode() {}, decode: () => Buffer.from(String(++fetched)) };
    await new Client().enqueue([await new Client(undefined, { codec: counting }).result(1), fetched]);""")
    assert q.get(2).payload == [1, 1]
