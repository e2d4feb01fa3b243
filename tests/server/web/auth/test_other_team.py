"""Calls every route of the OpenAPI document with the token of another team, so that no route can forget its check."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue.server.web.schemas.settle import VERBS
from tests.server.web.callers import Callers, SecuredApp, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import NEEDED

PRIVATE: Final = "confidential"
"""Is in all texts of the first team. The second team never sends it, so it must be in none of its responses."""
QUEUE: Final = "shop-orders"
HELD, DEAD, OWN, CHILD = 1, 2, 3, 4
"""`OWN` belongs to the second team, and is the parent of `CHILD`. All jobs but `OWN` are in `QUEUE`."""
IDS: Final = [HELD, DEAD, CHILD]

WITHOUT_BODY: Final = """
    GET /  GET /whoami  POST /tickets  GET /livez  GET /readyz  GET /healthz  GET /openapi.json  GET /docs
    GET /docs/{asset}  GET /ui  GET /ui/{file}  GET /metrics  GET /status  GET /history  GET /failures  GET /consumers
    GET /jobs  GET /jobs/count  GET /jobs/stats  GET /jobs/{id}  DELETE /jobs/{id}  POST /jobs/conclude/{id}
    GET /jobs/{id}/history  GET /jobs/{id}/log  GET /jobs/{id}/explain  GET /jobs/{id}/parents  GET /jobs/{id}/children
    GET /jobs/{id}/graph  GET /queues  GET /queues/{name}  DELETE /queues/{name}  POST /queues/{name}/pause
    POST /queues/{name}/resume  POST /queues/{name}/purge  POST /queues/{name}/redrive  GET /limits  GET /limits/{name}
    GET /quotas  DELETE /quotas/{name}  GET /jobs/{id}/output  GET /jobs/{id}/output-events
    POST /jobs/{id}/output-ticket  GET /declarations
    POST /limits/{name}/resume  GET /queues/{name}/keys
    DELETE /limits/{name}  GET /schedules  GET /schedules/{name}  DELETE /schedules/{name}  POST /schedules/{name}/run
    POST /schedules/{name}/pause  POST /schedules/{name}/resume  GET /clusters  GET /clusters/queues/{name}
    GET /cluster/log  POST /cluster/resume  DELETE /cluster/archiver  POST /clusters/lookup  GET /clusters/holdings
    GET /cluster  GET /cluster/backup  POST /cluster/bootstrap  POST /cluster/members  DELETE /cluster/members/{id}
    POST /cluster/transfer  POST /cluster/verify  GET /events
"""
BODIES: Final[dict[str, Any]] = {
    **dict.fromkeys(each.strip() for line in WITHOUT_BODY.splitlines() for each in line.split("  ") if each),
    **{f"POST /jobs/{{id}}/{verb}": NEEDED.get(verb, {}) for verb in VERBS},
    **{f"POST /jobs/{verb}": {"ids": IDS, **NEEDED.get(verb, {})} for verb in VERBS},
    "POST /jobs/update": {"ids": IDS, "changes": NEEDED["update"]},
    "POST /jobs/erase": {"ids": IDS},
    "POST /jobs/results": {"ids": IDS},
    "PUT /jobs/enqueue": {"queue": "mail", "depends_on": [HELD]},
    "POST /jobs/enqueue": {"queue": "mail", "depends_on": [HELD]},
    "POST /jobs/dequeue": {"queue": QUEUE},
    "POST /consumers/check-in": {"queues": [QUEUE]},
    "POST /jobs/left": {"queue": QUEUE},
    "POST /queues/{name}/lookup": {"unique_keys": [PRIVATE]},
    "PATCH /queues/{name}": {"paused": True},
    **{f"POST /queues/{{name}}/keys/{verb}": {"limit_key": "ada"} for verb in ("pause", "resume", "limit")},
    "PUT /quotas/{name}": {"max_bytes": 1},
    "PUT /limits/{name}": {"max_in_progress": 1},
    "PUT /schedules/{name}": {"every_seconds": 60, "job": {"queue": "mail"}},
    "POST /declarations/compare": {"kind": "queues", "name": QUEUE, "settings": {}},
    "POST /": {"QueueUrl": QUEUE},
    "POST /{account}/{name}": {},
}
"""Each route, with a body that aims at the first team. Add new routes here."""
TESTED_ELSEWHERE: Final = {"GET /stream"}
"""A WebSocket needs a real server. Its messages are checked by the same code as the routes for many jobs."""
SQS: Final = {"X-Amz-Target": "AmazonSQS.ReceiveMessage"}


@pytest.fixture
def secured(own_replica: StandInReplica, tmp_path: Path) -> Iterator[SecuredApp]:
    """A node with the jobs and the schedule of the first team. `mail` is the operator of the second team."""
    callers = Callers(tmp_path)
    callers.add("admin", "admin")
    callers.add("mail", "operator", queues=("mail",))
    job = {"queue": QUEUE, "type": PRIVATE, "payload": PRIVATE, "tags": {PRIVATE: PRIVATE}, "limit_key": PRIVATE}
    with given_secured_app_with_replica(callers, own_replica) as secured:

        def call(method: str, path: str, body: Any, consumer: str = PRIVATE) -> Any:
            reply = secured.call("admin", method, path, body, {"Consumer-Id": consumer})
            assert reply.status_code < 300, reply.text
            return reply.json

        call("PUT", "/jobs/enqueue", [job, job, {"queue": "mail"}])
        call("POST", "/jobs/dequeue", {"queue": QUEUE, "count": 2})
        call("POST", f"/jobs/{HELD}/progress", {"log": [PRIVATE], "note": PRIVATE, "output": [{"chunks": [PRIVATE]}]})
        call("POST", f"/jobs/{DEAD}/fail", {"error": PRIVATE, "retryable": False})
        token = call("POST", "/jobs/dequeue", {"queue": "mail"}, "mailer")["lease_token"]
        call("POST", f"/jobs/{OWN}/progress", {"lease_token": token, "children": "pay", "enqueue": [job]}, "mailer")
        call("PUT", f"/schedules/{QUEUE}", {"cron": "0 0 1 1 *", "job": job})
        call("POST", f"/queues/{QUEUE}/keys/pause", {"limit_key": PRIVATE})
        yield secured


def state_of_first_team(secured: SecuredApp) -> list[Any]:
    """Its jobs, its schedule, and whether its queue is paused."""
    jobs, schedules, queue = (
        json.loads(secured.call("admin", "GET", path).text)
        for path in (f"/jobs?queue={QUEUE}", "/schedules", f"/queues/{QUEUE}")
    )
    return [jobs, schedules, queue["settings"]]


def test_every_route_of_the_contract_is_called(secured: SecuredApp) -> None:
    """A new route fails this test until it is in `BODIES`."""
    paths = json.loads(secured.call(None, "GET", "/openapi.json").text)["paths"]
    routes = {f"{method.upper()} {path}" for path, methods in paths.items() for method in methods}
    assert routes == BODIES.keys() | TESTED_ELSEWHERE


def test_no_route_shows_or_changes_what_belongs_to_another_team(secured: SecuredApp) -> None:
    """A response may name the other team's queue only if the request has named it."""
    before = state_of_first_team(secured)
    for route, body in BODIES.items():
        method, pattern = route.split()
        # The second team also reads its own job, whose child is in the queue of the first team.
        for job_id in [*IDS, *([OWN] if method == "GET" else [])] if "{id}" in pattern else [0]:
            path = pattern.format(id=job_id, name=QUEUE, account="0" * 12, asset="index.css", file="")
            if path == "/events":  # its response has no end, so the test asks for the other team's queue
                path += f"?queue={QUEUE}"
            if path == f"/jobs/{OWN}/output-events":  # this one has no end either, and shows only that job's output
                continue
            is_sqs = route in {"POST /", "POST /{account}/{name}"}
            with secured.call("mail", method, path, body, SQS if is_sqs else None) as reply:
                assert reply.status_code < 500, (path, reply.text)
                assert reply.status_code not in {400, 422}, (path, reply.text)
                assert PRIVATE not in reply.text, path
                assert QUEUE not in reply.text or QUEUE in f"{path} {body}", path
    assert state_of_first_team(secured) == before
    assert secured.call("mail", "GET", f"/jobs/{OWN}/children").json == {
        "jobs": [],
        "next": None,
        "gone": [CHILD],
        "unfinished": 1,
    }


def test_a_comparison_says_that_another_team_has_the_name_of_a_schedule(secured, wording):
    asked = {"kind": "schedules", "settings": {"every_seconds": 60, "job": {"queue": "mail"}}}
    taken = secured.call("mail", "POST", "/declarations/compare", asked | {"name": QUEUE})
    assert (taken.status_code, taken.json["detail"]) == (403, wording)
    assert PRIVATE not in taken.text
    assert "refusal" not in secured.call("mail", "POST", "/declarations/compare", asked | {"name": "free"}).json
