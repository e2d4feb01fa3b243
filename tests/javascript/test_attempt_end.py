"""How an attempt with steps ends, and which errors have caused that. These decisions need no worker and no node."""

import json
import subprocess

import pytest

pytestmark = pytest.mark.javascript

HEAD = """
import { Dead, Parked, Retry, Throttled } from "cqueue-client";
import { Accepted } from "./node_modules/cqueue-client/dist/worker/checking/accepted.js";
import { decideEnd } from "./node_modules/cqueue-client/dist/worker/steps/attempt-end.js";
import { RaisedErrors } from "./node_modules/cqueue-client/dist/worker/steps/raised-errors.js";
import { StoredPath } from "./node_modules/cqueue-client/dist/worker/steps/stored-path.js";
import { StoredSteps } from "./node_modules/cqueue-client/dist/worker/steps/stored-steps.js";

const show = (value) => console.log(JSON.stringify(value ?? null));
const errors = new RaisedErrors();
const error = new Error("declined");
const storedWith = (exact) => new StoredSteps({ steps: [], exact });
const failed = (fields, steps = []) =>
  storedWith({ steps, step_errors: [{ name: "pay", error: { class: "Error", message: "no", after: "", ...fields } }] });
const aborted = new DOMException("stopped", "AbortError");
const tries = { withheld: new Map(), tried: new Map(), exhausted: [], spent: [], calls: [], callsBefore: new Map() };

function end(outcome, given = {}) {
  const { stored = failed() } = given;
  const past = { stored, path: new StoredPath(stored), tries };
  for (const { name } of errors.all) if (!given.skips) stored.reach(name);
  const { ending, storesErrors, rerun } = decideEnd({ ...past, errors, ...given }, outcome);
  const steps = rerun && { ...rerun, remains: Object.fromEntries(rerun.remains), handled: [...rerun.handled] };
  show({ ending: ending?.name, storesErrors, ...steps });
}
"""


@pytest.fixture
def shown(project):
    def shown(program):
        command = ["node", "--input-type=module", "-e", HEAD + program]
        return [json.loads(line) for line in subprocess.check_output(command, cwd=project).splitlines()]

    return shown


def rerun(remains, **others):
    return {"storesErrors": False, "remains": remains, "handled": [], "isReplayedThrottling": False, **others}


def test_errors_stay_stored_unless_the_attempt_fails(shown):
    assert shown("""
        errors.add("pay", error);
        end({ result: 1 });
        end({ error: aborted }, { mustStop: true });
        end({ error: new Parked("wait", { cause: error }) });
    """) == [{"storesErrors": True}, {"storesErrors": True}, {"ending": "Parked", "storesErrors": True}]


def test_the_ending_of_a_step_counts_even_if_the_handler_has_caught_it(shown):
    assert shown("""
        end({ result: 1 }, { ending: new Dead("twice") });
        end({ error }, { ending: new Dead("twice") });
    """) == [{"ending": "Dead", "storesErrors": True}, {"ending": "Dead", "storesErrors": False}]


def test_only_a_step_whose_error_has_caused_the_failure_runs_again(shown):
    assert shown("""
        errors.add("pay", error);
        end({ error: new Error("other") });
        end({ error: new AggregateError([new Error("wrapped", { cause: error })]) });
    """) == [rerun({}), rerun({"pay": None})]


def test_a_missed_marker_parks_the_job_unless_the_worker_has_stopped_the_handler(shown):
    assert shown("""
        const stored = storedWith({ steps: [{ name: "vat#patched", attempt: 1, value: { required: true } }] });
        end({ result: 1 }, { stored });
        end({ error: aborted }, { stored, mustStop: true });
    """) == [{"ending": "Parked", "storesErrors": True}, {"storesErrors": True}]


def test_a_stand_in_parks_a_handler_that_ends_with_it_or_before_its_stored_work(shown):
    assert shown("""
        errors.add("pay", error, { isStandIn: true });
        end({ error });
        end({ result: 1 }, { skips: true });
        end({ result: 1 }, { skips: true, mayHaveBranches: true });
    """) == [
        {"ending": "Parked", "storesErrors": False},
        {"ending": "Parked", "storesErrors": True},
        {"storesErrors": True},
    ]


def test_throttling_without_a_new_step_runs_the_step_with_a_stored_rate_limit_again(shown):
    assert shown("""
        errors.add("pay", error);
        const stored = failed({ message: "429" });
        end({ error: new Throttled(1) }, { stored });
        end({ error: new Throttled(1) }, { stored, hasRunAStep: true });
    """) == [rerun({"pay": None}, isReplayedThrottling=True), rerun({})]


def test_a_final_error_ends_the_job_unless_the_handler_asks_for_a_retry(shown):
    assert shown("""
        errors.add("pay", error);
        const stored = failed({ final_calls: 1 });
        end({ error }, { stored });
        end({ error: new Retry("again", { cause: error }) }, { stored });
    """) == [
        rerun({}, ending="Dead", handled=[["pay#handled", None]]),
        rerun({"pay": None}, handled=[["pay#handled", {"after": "", "steps": []}]]),
    ]


def test_steps_are_involved_in_any_error_after_a_reaction_to_the_last_attempt(shown):
    assert shown("""
        for (let outcomes = 0; outcomes < 2; outcomes++) {
          errors.noteLastAttempt();
          errors.noteOutcome();
          show(errors.isInvolvedIn(error));
        }
    """) == [False, True]


def test_an_accepted_pattern_matches_the_type_of_a_job_only_if_it_has_a_colon(shown):
    assert shown("""
        for (const text of ["order*", "order:*", "pay"]) show(new Accepted([text]).keepsDeadline("order", "pay"));
    """) == [False, True, True]
