"""A failure names its cause, and the documented middleware reports it early."""

import pytest

from tests.javascript.package import block_with

pytestmark = pytest.mark.javascript


def test_failures_are_grouped_by_their_innermost_cause(q, run):
    run("""
        const cause = new Error("between", { cause: new RangeError("no route") });
        const { proxy, revoke } = Proxy.revocable({}, {});
        revoke();
        const errors = [
          new TypeError("fetch failed", { cause }),
          new TypeError("fetch failed", { cause: new AggregateError([new Error("refused")]) }),
          new Error("unpaid: no route", { cause }),
          new Dead("unpaid", { cause }),
          new Error("odd", { cause: proxy }),
        ];
        await outcomesOf(errors.map((error) => () => Promise.reject(error)));
    """)
    assert {group.error for group in q.failures().failures} == {
        "TypeError: fetch failed (caused by RangeError: no route)",
        "TypeError: fetch failed (caused by Error: refused)",
        "Error: unpaid: no route",
        "unpaid (caused by RangeError: no route)",
        "Error: odd",
    }


def test_a_huge_error_is_cut_in_the_log(q, run):
    q.enqueue(max_attempts=1)
    shown = run("""
        const lengths = [];
        const note = (event, fields) => event === "job_failed" && lengths.push(fields.error.length);
        const worker = new Worker(undefined, { log: note, parkBugs: true });
        worker.job(async (job, context) => {
          await context.step("charge", () => 1);
          throw new ReferenceError("x".repeat(1e6));
        });
        await worker.run({ untilEmpty: true });
        show(lengths);
    """)
    assert shown == [[65_536]]


def test_the_middleware_of_the_reference_reports_the_fifth_failure_and_the_death(q, run):
    q.enqueue_many([{"type": kind, "backoff": {"seconds": 0}} for kind in ("bug", "poll", "dead")])
    recipe = block_with("isFifth")
    shown = run(f"""
        console.error = (_, error) => show(error.message);
        const kinds = {{ bug: ReferenceError, poll: Retry, dead: Dead }};
        const {{ Throttled }} = await import("cqueue-client");
        const worker = new Worker(undefined, {{ log }});
        worker.job(({{ type, attempt }}) => Promise.reject(new kinds[type](type + attempt)));
        {recipe[recipe.index("worker.middleware") :].replace("run()", "run({ untilEmpty: true })")}
    """)
    assert sorted(shown) == ["bug25", "bug5", "dead1", "poll25"]
