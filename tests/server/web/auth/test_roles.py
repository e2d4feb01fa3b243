"""The roles that each route accepts."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.web.auth.principal import ROLES
from cqueue.server.web.routes import jobs
from cqueue.server.web.routes.route_spec import specs_of
from tests.server.web.callers import Callers, SecuredApp, given_secured_app

TABLE: Final = """
    route                          nobody producer consumer monitor viewer canceller scheduler operator backup admin
    GET /livez                     yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /readyz                    yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /healthz                   yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /openapi.json              yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /docs                      yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /docs/{asset}              yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /ui                        yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /ui/{file}                 yes    yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /                          -      yes      yes      -       yes    yes       yes       yes      -      yes
    POST /                         -      yes      yes      -       yes    yes       yes       yes      -      yes
    POST /{account}/{name}         -      yes      yes      -       yes    yes       yes       yes      -      yes
    POST /tickets                  -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /whoami                    -      yes      yes      yes     yes    yes       yes       yes      yes    yes
    PUT /jobs/enqueue              -      yes      -        -       -      -         -         yes      -      yes
    POST /jobs/enqueue             -      yes      -        -       -      -         -         yes      -      yes
    GET /clusters/queues/{name}    -      yes      -        -       -      -         -         yes      -      yes
    POST /jobs/dequeue             -      -        yes      -       -      -         -         yes      -      yes
    POST /consumers/check-in       -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/left                -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/conclude/{id}       -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/conclude       -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/conclude            -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/fail           -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/fail                -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/release        -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/release             -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/extend         -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/extend              -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/end-lease      -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/end-lease           -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/progress       -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/progress            -      -        yes      -       -      -         -         yes      -      yes
    POST /jobs/{id}/answer         -      yes      -        -       -      -         -         yes      -      yes
    POST /jobs/answer              -      yes      -        -       -      -         -         yes      -      yes
    GET /jobs/{id}                 -      yes      yes      -       yes    yes       yes       yes      -      yes
    POST /jobs/results             -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/history         -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/log             -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/output          -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/output-events   -      yes      yes      -       yes    yes       yes       yes      -      yes
    POST /jobs/{id}/output-ticket  -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/explain         -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/parents         -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/children        -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs/{id}/graph           -      yes      yes      -       yes    yes       yes       yes      -      yes
    GET /jobs                      -      -        -        -       yes    -         -         yes      -      yes
    GET /jobs/count                -      -        -        -       yes    -         -         yes      -      yes
    POST /queues/{name}/lookup     -      -        -        -       yes    -         -         yes      -      yes
    GET /jobs/stats                -      -        -        -       yes    -         -         yes      -      yes
    GET /events                    -      -        -        -       yes    -         -         yes      -      yes
    GET /stream                    -      yes      yes      -       -      -         -         yes      -      yes
    GET /queues                    -      -        -        -       yes    -         -         yes      -      yes
    GET /queues/{name}             -      -        -        -       yes    -         -         yes      -      yes
    GET /queues/{name}/keys        -      -        -        -       yes    -         -         yes      -      yes
    GET /limits                    -      -        -        -       yes    -         -         yes      -      yes
    GET /limits/{name}             -      -        -        -       yes    -         -         yes      -      yes
    GET /status                    -      -        -        yes     yes    -         -         yes      -      yes
    GET /history                   -      -        -        -       yes    -         -         yes      -      yes
    GET /failures                  -      -        -        -       yes    -         -         yes      -      yes
    GET /consumers                 -      -        -        -       yes    -         -         yes      -      yes
    GET /schedules                 -      -        -        -       yes    -         yes       yes      -      yes
    GET /schedules/{name}          -      -        -        -       yes    -         yes       yes      -      yes
    GET /cluster                   -      -        -        -       yes    -         -         yes      -      yes
    POST /clusters/lookup          -      yes      yes      yes     yes    yes       yes       yes      yes    yes
    GET /clusters/holdings         -      -        -        yes     yes    -         -         yes      -      yes
    GET /clusters                  -      -        -        -       yes    -         yes       yes      -      yes
    GET /metrics                   -      -        -        yes     yes    -         -         yes      -      yes
    POST /jobs/{id}/update         -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/update              -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/{id}/cancel         -      -        -        -       -      yes       -         yes      -      yes
    POST /jobs/cancel              -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/{id}/redrive        -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/redrive             -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/{id}/purge          -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/purge               -      -        -        -       -      -         -         yes      -      yes
    POST /jobs/erase               -      -        -        -       -      -         -         yes      -      yes
    DELETE /jobs/{id}              -      -        -        -       -      -         -         yes      -      yes
    PATCH /queues/{name}           -      -        -        -       -      -         -         yes      -      yes
    DELETE /queues/{name}          -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/pause      -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/keys/pause -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/keys/resume -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/keys/limit -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/resume     -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/purge      -      -        -        -       -      -         -         yes      -      yes
    POST /queues/{name}/redrive    -      -        -        -       -      -         -         yes      -      yes
    GET /quotas                    -      -        -        -       yes    -         -         yes      -      yes
    GET /declarations              -      -        -        -       yes    -         -         yes      -      yes
    POST /declarations/compare     -      -        -        -       yes    -         -         yes      -      yes
    PUT /quotas/{name}             -      -        -        -       -      -         -         -        -      yes
    DELETE /quotas/{name}          -      -        -        -       -      -         -         -        -      yes
    PUT /limits/{name}             -      -        -        -       -      -         -         yes      -      yes
    POST /limits/{name}/resume     -      -        -        -       -      -         -         yes      -      yes
    DELETE /limits/{name}          -      -        -        -       -      -         -         yes      -      yes
    PUT /schedules/{name}          -      -        -        -       -      -         yes       yes      -      yes
    DELETE /schedules/{name}       -      -        -        -       -      -         yes       yes      -      yes
    POST /schedules/{name}/pause   -      -        -        -       -      -         yes       yes      -      yes
    POST /schedules/{name}/resume  -      -        -        -       -      -         yes       yes      -      yes
    POST /schedules/{name}/run     -      -        -        -       -      -         yes       yes      -      yes
    POST /cluster/members          -      -        -        -       -      -         -         -        -      yes
    DELETE /cluster/members/{id}   -      -        -        -       -      -         -         -        -      yes
    POST /cluster/transfer         -      -        -        -       -      -         -         -        -      yes
    POST /cluster/bootstrap        -      -        -        -       -      -         -         -        -      yes
    GET /cluster/backup            -      -        -        -       -      -         -         -        yes    yes
    GET /cluster/log               -      -        -        -       -      -         -         -        yes    yes
    POST /cluster/verify           -      -        -        -       -      -         -         -        -      yes
    POST /cluster/resume           -      -        -        -       -      -         -         -        -      yes
    DELETE /cluster/archiver       -      -        -        -       -      -         -         -        -      yes
"""


def rows() -> dict[str, dict[str, bool]]:
    """{route: {role, or `nobody` for a request without a token: whether the route accepts it}}."""
    header, *lines = [line.split() for line in TABLE.strip().splitlines()]
    assert header == ["route", "nobody", *ROLES]
    return {
        " ".join(line[:2]): dict(zip(header[1:], (cell == "yes" for cell in line[2:]), strict=True)) for line in lines
    }


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredApp]:
    """An application with authentication whose replica does not answer, and one caller of each role."""
    directory = tmp_path_factory.mktemp("roles")
    callers = Callers(directory)
    for role in ROLES:
        callers.add(role, role)
    with given_secured_app(callers, directory / "missing.sock") as secured:
        yield secured


def test_every_route_is_in_the_table(secured: SecuredApp) -> None:
    """A new route needs roles before it can be called."""
    assert set(rows()) == set(specs_of(secured.app))


@pytest.mark.slow
@pytest.mark.parametrize("who", ["nobody", *ROLES])
@pytest.mark.parametrize("route", rows())
def test_each_route_accepts_exactly_its_roles(secured: SecuredApp, route: str, who: str) -> None:
    """As in the table: 401 without a token, 403 for other roles, and otherwise the response of the route."""
    method, path = route.replace("{id}", "17").replace("{name}", "mail").replace("{account}", "0" * 12).split()

    with secured.call(None if who == "nobody" else who, method, path) as reply:
        if rows()[route][who]:
            assert reply.status_code not in {401, 403}
        elif specs_of(secured.app)[route].speaks_sqs:
            assert (reply.status_code, b"MissingAuthenticationToken" in reply.data) == (403, who == "nobody")
        elif who == "nobody":
            assert (reply.status_code, reply.json["code"]) == (401, "unauthenticated")  # type: ignore[index]
        else:
            assert (reply.status_code, reply.json["code"]) == (403, "insufficient_scope")  # type: ignore[index]


def test_a_monitor_reaches_only_the_metrics_and_the_status(secured: SecuredApp) -> None:
    """Whatever the table says of a new route."""
    reached = {route for route, spec in specs_of(secured.app).items() if "monitor" in (spec.roles or ())}
    assert reached == {"GET /metrics", "GET /status", "GET /whoami", "GET /clusters/holdings", "POST /clusters/lookup"}


def test_the_next_job_needs_the_roles_of_a_dequeue(secured: SecuredApp, monkeypatch: pytest.MonkeyPatch) -> None:
    """In addition to those of the route."""
    monkeypatch.setattr(jobs, "DEQUEUE", replace(jobs.DEQUEUE, roles=frozenset(("operator",))))
    for path, body in (("/jobs/17/conclude", {"next": {}}), ("/jobs/release", {"ids": [17], "next": {}})):
        assert secured.call("consumer", "POST", path, body).status_code == 403
        assert secured.call("operator", "POST", path, body).status_code == 503


def test_head_needs_the_roles_of_get(secured: SecuredApp) -> None:
    """Its headers reveal the size of the response."""
    assert secured.call("producer", "HEAD", "/jobs").status_code == 403
    assert secured.call("viewer", "HEAD", "/jobs").status_code not in {401, 403}


def test_a_route_without_roles_is_refused_to_every_caller(tmp_path: Path) -> None:
    """Also to admins."""
    callers = Callers(tmp_path)
    callers.add("admin", "admin")
    with given_secured_app(callers, tmp_path / "missing.sock") as secured:
        secured.app.add_url_rule("/new/<name>", view_func=lambda name: name)

        assert secured.call("admin", "GET", "/new/thing").status_code == 403


@pytest.mark.parametrize("path", ["/jobs/17/conclude/", "//jobs/enqueue", "/queues/17/pause/x", "/jobs/{id}/conclude"])
def test_unusual_paths_do_not_bypass_authentication(secured: SecuredApp, path: str) -> None:
    """Without a token they get 401; with one 403, 404 or 405."""
    assert secured.call(None, "POST", path).status_code == 401
    assert secured.call("viewer", "POST", path).status_code in {403, 404, 405}


def test_a_queue_may_have_a_number_as_its_name(secured: SecuredApp) -> None:
    """On other routes a number in the path is an id."""
    assert secured.call("viewer", "POST", "/queues/17/pause").status_code == 403
    assert secured.call("operator", "POST", "/queues/17/pause").status_code == 503


def test_routes_for_operators_and_admins_only_are_audited(secured: SecuredApp) -> None:
    """Other routes are not, because they are called all the time."""
    assert {route for route, row in rows().items() if not (row["producer"] or row["consumer"] or row["viewer"])} == {
        route for route, spec in specs_of(secured.app).items() if spec.is_audited
    }
