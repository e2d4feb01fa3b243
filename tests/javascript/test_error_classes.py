"""Which of the worker's `errors` a rebuilt error gets in Node.js."""

from __future__ import annotations

import json

import pytest

from cqueue.client.requests.request import Request

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
class Bank extends Error { isFinal() { return false; } code() { return 51; } }
class Card extends Bank { isFinal() { return true; } }
class Carrier extends Error {}
const refusalOf = (Base) => class Refusal extends Base {};
const [OfBank, OfCarrier, Twin] = [Bank, Carrier, Bank].map(refusalOf);
const worker = new Worker(undefined, { errors: [LISTED], log });
const charge = (context, Kind) => context.step("charge", () => Promise.reject(new Kind("no")), { maxAttempts: 1 });
worker.job(async (job, context) => { HANDLER });
await worker.run({ untilEmpty: true });
"""
REPLAYED = """
    const error = await charge(context, KIND).catch((error) => error);
    await context.waitFor("go");
    return USE;
"""
MATCHES = (
    "Object.entries({ Bank, Card, OfBank, OfCarrier }).flatMap(([name, kind]) => error instanceof kind ? name : [])"
)


@pytest.fixture
def work(q, run):
    q.enqueue(backoff={"seconds": 0})

    def work(listed, handler):
        run(PROGRAM.replace("LISTED", listed).replace("HANDLER", handler))
        return q.get(1)

    return work


@pytest.fixture
def replay(q, work):
    def replay(listed, thrown, use=MATCHES):
        handler = REPLAYED.replace("KIND", thrown).replace("USE", use)
        work(listed, handler)
        q.answer(1, "go", 1)
        return work(listed, handler)

    return replay


@pytest.mark.parametrize(
    ("listed", "thrown", "matches"),
    [
        ("Bank", "Card", ["Bank"]),
        ("Bank, Card", "class Expired extends Card {}", ["Bank", "Card"]),
        ("OfBank, OfCarrier", "OfCarrier", ["OfCarrier"]),
        ("OfBank, OfBank", "OfBank", ["Bank", "OfBank"]),
        ("Bank, OfCarrier", "OfBank", ["Bank"]),
        ("OfBank, Twin, Card", "Card", ["Bank", "Card"]),
        ("Card", "class Card extends Error {}", ["Bank", "Card"]),
    ],
    ids=["base", "nearest base", "same name", "listed twice", "base and namesake", "other twins", "changed bases"],
)
def test_a_replay_gets_the_listed_class_that_fits_best(replay, listed, thrown, matches):
    assert replay(listed, thrown).result == matches


def test_two_classes_with_the_same_name_and_bases_park_the_job(replay, wording):
    assert replay("OfBank, Twin", "Twin").parked.reason == wording


def test_a_base_class_gives_its_methods_and_the_error_keeps_its_name(replay):
    assert replay("Bank", "Card", "[error.code(), error.constructor.name]").result == [51, "Card"]


def test_a_method_that_an_unlisted_subclass_overrides_parks_the_job(replay):
    assert " isFinal " in replay("Bank", "Card", "error.isFinal()").parked.reason


@pytest.mark.parametrize(("stored", "matches"), [("Refusal", ["Bank", "OfBank"]), ("Card", [])])
def test_the_record_of_an_older_worker_gets_the_first_class_of_its_name(q, work, stored, matches):
    job = q.dequeue()
    errors = [{"name": "charge", "error": {"class": stored, "message": "no"}}]
    body = json.dumps({"lease_token": job.lease_token, "step_errors": errors}).encode()
    q.run(Request("POST", "/jobs/1/progress", bytes, body))
    q.release(job)
    q.answer(1, "go", 1)
    assert work("Bank, OfBank, Twin", REPLAYED.replace("KIND", "Error").replace("USE", MATCHES)).result == matches


@pytest.mark.parametrize(("tested", "is_parked"), [("Bank", False), ("Card", True)])
def test_a_rethrown_error_parks_the_job_only_if_its_base_class_was_not_enough(work, tested, is_parked):
    handler = """
        try {
          await charge(context, Card);
        } catch (error) {
          if (error instanceof TESTED) await context.step("undo", job.attempt === 1 ? fail("away") : () => {});
          throw error;
        }"""
    job = work("Bank", handler.replace("TESTED", tested))
    assert (job.parked is not None, job.status == "DEAD") == (is_parked, not is_parked)


def test_the_errors_of_a_block_and_of_its_disposal_both_reach_the_job_and_its_replay(q, work):
    handler = """
        const error = await context.step("query", async () => {
          await using transaction = { [Symbol.asyncDispose]: fail("rollback failed") };
          throw new TypeError("connection lost");
        }, { maxAttempts: 1 }).catch((error) => error);
        await context.sleep("pause", { seconds: 0 });
        if (job.attempt === 1) throw new SuppressedError(error.error, error.suppressed, "both have failed");
        return [error instanceof SuppressedError, `${error.error}`, `${error.suppressed}`];
    """
    job = work("", handler)
    assert job.result == [True, "Error: rollback failed", "TypeError: connection lost"]
    first_line, _, causes = job.errors[0].error.partition("\n")
    assert "connection lost" in first_line
    assert "rollback failed" in causes
