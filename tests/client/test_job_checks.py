"""A call that is sent later is refused where it is made if, and only if, every node would refuse it."""

from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from cqueue import App, Dead, Refused, context
from cqueue.client.requests.request import encode_changes, encode_fields
from cqueue.tasks.contexts import TaskContext
from cqueue.tasks.task import JOB_OPTIONS
from tests.client.generated_options import NAMES, generated, is_accepted, values_of, with_needed
from tools.generators import job_rules

OF_PYTHON = [timedelta(seconds=5), timedelta(seconds=-5), float("nan"), datetime(2030, 1, 1, tzinfo=UTC)]
OF_PYTHON.append(OF_PYTHON[-1].replace(tzinfo=None))
OF_TASKS = sorted(JOB_OPTIONS - {"on_failure", "depends_on"})
"""The options whose values a task passes on unchanged."""


class RolledBack(Exception):
    pass


def passes(error, call, *args, **options):
    try:
        call(*args, **options)
    except error:
        return False
    return True


def is_enqueued(job):
    """Whether a plain `enqueue` succeeds. The client refuses NaN, which would reach the node as null."""
    return passes(Refused, encode_fields, job) and is_accepted(encode_changes(job))


@pytest.fixture
def task():
    """A task whose calls are held back, and never sent."""
    app = App()
    with suppress(RolledBack), app.collect():
        yield app.task(name="a")(lambda value=None: value)
        raise RolledBack


def test_the_rules_of_the_clients_are_those_of_the_node():
    for path, text in job_rules.made().items():
        assert path.read_text(encoding="utf-8") == text, "run `make contract`"


def test_a_held_call_gets_the_verdict_of_a_node(task):
    own = [with_needed(name, value) for name in OF_TASKS for value in OF_PYTHON]
    verdicts = Counter()
    for options in [*own, *generated(OF_TASKS, encode_changes)]:
        changed = task.using(**options)
        verdict = is_enqueued(changed.call().job)
        assert passes(Refused, changed.enqueue) == verdict, options
        verdicts[verdict] += 1
    assert min(verdicts[True], verdicts[False]) > 1_000


@pytest.mark.slow
def test_a_next_job_gets_the_verdict_of_a_node():
    for options in generated([*NAMES, "unknown"], encode_changes):
        running = TaskContext()
        running.enqueue_next([{}])
        assert passes(Dead, running.enqueue_next, [options]) == is_accepted(encode_changes([{}, options])), options


@pytest.mark.slow
def test_a_task_is_declared_only_with_values_that_a_node_accepts():
    app = App()
    for name in OF_TASKS:
        for value in [*values_of(name), *OF_PYTHON]:
            verdict = value is None or is_enqueued(with_needed(name, value))
            assert passes(ValueError, app.task, **{name: value}) == verdict, (name, value)


def test_a_held_call_may_depend_on_calls_that_have_no_id_yet(task):
    dependent = task.using(depends_on=(task.enqueue() for _ in range(2)))
    dependent.enqueue()
    assert len(dependent.options["depends_on"]) == 2


def test_the_limits_of_a_whole_request_apply_at_the_call(task):
    wide = task.using(depends_on=[1] * 1_000).call()
    assert [passes(Refused, task.app.enqueue_many, [wide] * count) for count in (50, 51)] == [True, False]
    assert not passes(Refused, task.app.enqueue_many, [task.call()] * 10_001)
    keys = ['a "b"', "a" * 255, 17, "a" * 256, "ä"]
    assert [key for key in keys if passes(Refused, task.using(key=key).enqueue)] == keys[:3]
    nested = 0
    for _ in range(127):
        nested = [nested]
    for value, verdict in ((nested, True), ([nested], False)):
        assert passes(Refused, task.enqueue, value) == is_accepted(encode_changes(task.call(value).job)) == verdict


def test_a_refusal_names_the_option(task, wording):
    messages = []
    for options in ({"priority": -30}, {"run_at": OF_PYTHON[-1]}, {"unique_key": 17}, {"limit_weight": 2}):
        with pytest.raises(Refused) as raised:
            task.using(**options).enqueue()
        assert raised.value.code == "invalid_field"
        messages.append(raised.value.detail)
    assert messages == wording


def test_a_node_accepts_the_same_spellings_from_a_plain_call_a_block_and_a_report(q):
    app = App()
    spelled = app.task(name="spelled")(lambda: None).using(
        delay_seconds=timedelta(seconds=-3), max_attempts=3.0, tags={"user": None, "team": "a"}
    )
    app.task(name="chain")(lambda: context().enqueue_next([spelled.call()])).enqueue()
    spelled.enqueue()
    with app.collect():
        spelled.enqueue()
    q.run_due(app)
    found = [(job.status, job.max_attempts, job.tags) for job in q.iter_jobs(type="spelled")]
    assert found == [("CONCLUDED", 3, {"team": "a"})] * 3
