"""A condition that is accepted and then forgotten would widen a bulk action to jobs that were not meant."""

import pytest

from cqueue import Refused
from cqueue.server.web.schemas.filters import FilterBody

QUEUE = "parts.transient"
PAST, FUTURE = "2001-01-01T00:00:00Z", "2099-01-01T00:00:00Z"
FAILURE = "0123456789abcdef"

MISMATCHES = {
    "status": "BLOCKED",
    "statuses": ["BLOCKED"],
    "types": ["other"],
    "tags": {"customer": "other"},
    "created_before": PAST,
    "created_from": FUTURE,
    "changed_before": PAST,
    "changed_from": FUTURE,
    "died_from": FUTURE,
    "failure": FAILURE,
    "failing_with": FAILURE,
    "transient": False,
    "parent_id": 99,
    **dict.fromkeys(("failed", "asleep", "retrying", "failing", "parked", "parent_failed"), True),
}
"""For each condition, a value that the job of the test does not have. All other conditions get the string "other"."""

ACTIONS = {
    "answer": lambda q, which: q.answer_where("approval", "yes", **which),
    "cancel": lambda q, which: q.cancel_where(**which),
    "purge": lambda q, which: q.purge_where(**which),
    "redrive": lambda q, which: q.redrive_where(**which),
    "update": lambda q, which: q.update_where(which, priority=5),
}


def selected_by(swept):
    return swept.matched + sum(swept.refused.values())


@pytest.mark.parametrize("action", ACTIONS)
def test_each_condition_keeps_a_bulk_action_from_a_job_that_does_not_match(q, action):
    """The conditions are the fields of `FilterBody`, so the test also covers a new field."""
    q.enqueue()
    q.release(q.dequeue(), children="parts", enqueue=[{"queue": QUEUE}])
    matching = {"queue": QUEUE, "parent_id": 1}
    names = list(FilterBody.__struct_fields__)
    if action == "redrive":
        q.cancel(2)
        matching["status"] = "CANCELLED"
        names.remove("parked")  # A redrive refuses this condition.

    for name in names:
        narrowed = matching | {name: MISMATCHES.get(name, "other")}
        if name == "statuses":
            narrowed.pop("status", None)
        assert selected_by(ACTIONS[action](q, narrowed)) == 0, f"the condition `{name}` was ignored"
    assert selected_by(ACTIONS[action](q, matching)) == 1


@pytest.mark.parametrize("action", [*ACTIONS, "erase"])
def test_empty_tags_are_refused_beside_other_conditions(q, action):
    job = q.enqueue(tags={"customer": "ada"})
    before = q.get(job)
    act = ACTIONS.get(action, lambda q, which: q.erase_where(**which))
    with pytest.raises(Refused) as refusal:
        act(q, {"queue": "default", "tags": {}})
    assert (refusal.value.code, refusal.value.pointer) == ("invalid_field", "/filter/tags")
    assert q.get(job) == before


def test_empty_tags_still_select_jobs_for_a_read_and_remove_tags_in_an_update(q):
    job = q.enqueue(tags={"customer": "ada"})
    assert q.count_jobs(tags={}) == 1
    q.update_where({"tags": {"customer": "ada"}}, tags={})
    assert not q.get(job).tags
