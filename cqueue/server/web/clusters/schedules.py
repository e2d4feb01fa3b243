"""Finds, changes and moves schedules among several clusters.

A schedule belongs in the home of its job's queue. Its name does not say where it is, so a request asks all clusters.
Setting a schedule moves it: the home gets the schedule and its pause, and only then the other clusters delete theirs.
So an interrupted move loses nothing. Its caller gets an error, the status names it, and setting it again finishes it.
"""

from typing import Final

import msgspec

from cqueue.errors import Unavailable
from cqueue.server.web.clusters.dequeues import decode_fields
from cqueue.server.web.clusters.forwarder import Forwarder, for_caller, lookup_failed, path_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer

_YEARLY: Final = {"every_seconds": 365 * 86_400}


def ask_for_schedule(forwarder: Forwarder, name: str, environ: Environ) -> Answer:
    """Read or run a schedule in one cluster that has it, or pause, resume or delete it in all that have it."""
    found, failed = _look_up(forwarder, name, environ)
    is_read = environ["REQUEST_METHOD"] in {"GET", "HEAD"}
    needs_one = is_read or environ["PATH_INFO"] == f"{path_of('schedules', name)}/run"
    for cluster, failure in failed.items():
        is_needed = not needs_one and forwarder.queues.had_schedule(cluster, name)
        if not found or is_needed:
            raise lookup_failed(cluster, name, failure)
    # If no cluster has the schedule, one may still have the response to a repeated deletion.
    responses = []
    for cluster in found or forwarder.clusters.by_name:
        response = forwarder.ask(cluster, environ)
        if needs_one or not response.status.startswith(("2", "404")):
            return response
        responses.append(response)
    return next((each for each in responses if each.status.startswith("2")), responses[0])


def set_schedule(forwarder: Forwarder, name: str, home: str, environ: Environ) -> Answer:
    """Set a schedule in the cluster `home`, and move it there from the other clusters that have it."""
    found, failed = _look_up(forwarder, name, environ)
    for cluster, failure in failed.items():
        if cluster == home:
            continue
        may_be_there = not found and not forwarder.queues.has_reported(cluster)  # and may be paused there
        if may_be_there or forwarder.queues.had_schedule(cluster, name):
            raise lookup_failed(cluster, name, failure)
    path = path_of("schedules", name)
    others = [cluster for cluster in found if cluster != home]
    requests = [environ]
    if any(found[cluster] for cluster in others):
        requests.insert(0, for_caller(environ, "POST", f"{path}/pause"))
        if home not in found:  # No request creates a paused schedule, and the real times could come before the pause.
            job = {field: value for field, value in decode_fields(environ[BODY]).items() if field == "job"}
            requests.insert(0, for_caller(environ, "PUT", path, msgspec.json.encode(job | _YEARLY)))
    for request in requests:
        response = forwarder.ask(home, request)
        if not response.status.startswith("2"):
            return response
    for cluster in others:
        deleted = forwarder.ask_or_none(cluster, for_caller(environ, "DELETE", path))
        if deleted is None or not deleted.status.startswith(("2", "404")):
            what = f"the schedule {name} is set in the cluster {home}, but {cluster} has not deleted its copy"
            raise Unavailable(f"{what}; set the schedule again", code="not_ready")
    return response


def _look_up(forwarder: Forwarder, name: str, environ: Environ) -> tuple[dict[str, bool], dict[str, Answer | None]]:
    """Return {cluster that has the schedule: whether it is paused there}, and {cluster that has failed: its error}."""
    request = for_caller(environ, "GET", path_of("schedules", name))
    if "consistency=stale" in environ["QUERY_STRING"]:
        request["QUERY_STRING"] = "consistency=stale"
    responses = forwarder.ask_all(forwarder.clusters.by_name, request)
    found = {}
    failed = {}
    for cluster in forwarder.clusters.by_name:
        response = responses.get(cluster)
        if response is None or not response.status.startswith(("200", "404")):
            failed[cluster] = response
        elif response.status.startswith("200"):
            found[cluster] = msgspec.json.decode(response.read())["paused"]
    return found, failed
