"""Messages over HTTP."""

import pytest

MESSAGE = {"name": "say", "value": "yes", "message_id": "a"}
BY_KEY = MESSAGE | {"unique_key": "ann"}


def test_a_message_by_key_needs_a_holder_and_names_it(web):
    refused = web.send("POST", "/jobs/answer", BY_KEY)
    assert (refused.status, refused.json["code"]) == (409, "no_receiver")
    web.send("PUT", "/jobs/enqueue", {"unique_key": "ann"})
    assert web.send("POST", "/jobs/answer", BY_KEY).json == {"matched": 1, "done": True, "receivers": 1, "id": 1}
    assert web.send("POST", "/jobs/answer", BY_KEY).json["repeated_answers"] == 1


def test_ids_and_filters_take_messages_too(web):
    web.given_jobs()
    for message_id, jobs in (("a", {"ids": [1]}), ("b", {"filter": {"queue": "default"}})):
        web.send("POST", "/jobs/answer", MESSAGE | jobs | {"message_id": message_id})
    assert [step["message_id"] for step in web.send("GET", "/jobs/1").json["steps"]] == ["a", "b"]


def test_a_second_plain_answer_is_pointed_to_messages(web):
    web.given_jobs()
    web.send("POST", "/jobs/1/answer", {"name": "say", "value": 1})
    assert "message_id" in web.send("POST", "/jobs/1/answer", {"name": "say", "value": 2}).json["detail"]


@pytest.mark.parametrize(("path", "body"), [("/jobs/1/answer", MESSAGE), ("/jobs/answer", BY_KEY)])
@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("name", "say#2"),
        ("name", "x" * 121),
        ("value", None),
        ("message_id", None),
        ("message_id", ""),
        ("replace", True),
        ("after", 1),
    ],
)
def test_an_invalid_message_is_refused(web, path, body, field, value):
    refused = web.send("POST", path, body | {field: value})
    assert (refused.status, refused.json["pointer"]) == (422, f"/{field}")


def test_a_message_without_a_receiver_is_told_how_to_find_the_workflow(web, wording):
    assert web.send("POST", "/jobs/answer", BY_KEY).json["detail"] == wording
