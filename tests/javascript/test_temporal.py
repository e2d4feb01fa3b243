"""Sleeps take the values of `Temporal`."""

import pytest

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

DAY_S = 86_400


@pytest.mark.parametrize(
    ("call", "days"),
    [
        ('sleep("nap", Temporal.Duration.from({ hours: 47, minutes: 60 }))', 2),
        ('sleep("nap", Temporal.Duration.from({ weeks: 1 }))', 7),
        ('sleepUntil("nap", Temporal.Now.instant().add({ hours: 72 }))', 3),
        ('sleepUntil("nap", Temporal.Now.zonedDateTimeISO("UTC").add({ days: 4 }))', 4),
    ],
)
def test_a_job_sleeps_as_long_as_a_temporal_value_says(q, run, call, days):
    added = q.enqueue(max_attempts=1)
    run(f"await new Worker(undefined, {{ log }}).job((job, context) => context.{call}).run({{ untilEmpty: true }});")
    job = q.get(added)
    assert (job.status, round((job.run_at - job.created_at).total_seconds() / DAY_S)) == ("SCHEDULED", days)


@pytest.mark.parametrize(
    "use", ['context.waitFor("ok", HOUR)', 'context.waitFor("ok", { timeoutSeconds: HOUR })', 'new Retry("busy", HOUR)']
)
def test_a_duration_is_refused_where_it_would_be_ignored(q, run, use):
    added = q.enqueue(max_attempts=1)
    use = use.replace("HOUR", "Temporal.Duration.from({ hours: 1 })")
    run(f"await new Worker(undefined, {{ log }}).job((job, context) => {use}).run({{ untilEmpty: true }});")
    assert "TypeError: options" in q.get(added).errors[0].error
