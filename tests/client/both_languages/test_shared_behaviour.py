"""Runs the scenarios in the YAML files of this folder with each client and a real node.

A scenario says what every client does, by the names of the Python client. A step is a call with its arguments, the last
of which are options; or one of these:

    work: settings of a worker, and the actions of its handlers by job type. It runs until the queue is empty, or
          with `until_empty: false` until `stop`. With `fails`, it ends with an error. The type "*" stands for all
          others, and `limits` has the time limits of single types. With `stopped_early`, it is first stopped and
          run, prints "returned", and waits for `go`. It prints the events in `logs`, and with `log_throws` its log
          then throws. With `beside: true`, the scenario goes on while the worker empties the queue
    ended: wait until that worker has ended
    go: let the handler go on that is in `wait_for_go`
    stop: send it SIGTERM, and compare what its handlers have printed
    signal: send it this signal, and go on
    insist: send it SIGTERM until it has ended with an error
    hear: wait until its handlers have printed these lines, or those of `any_order`
    lose: so many answers from now on
    proxy: what the server of `lossy` and `login` does from now on; tests/client/both_languages/lossy.py has the names
    seen: how many `requests` and `connections` that server has had
    requests: those of that server in whose path and body this regular expression is found. `summary_of` has what it
          gives
    holding: wait until that server has held back so many answers
    let_go: it sends those answers
    together: how often to make a call at the same time, with the calls `beside` it. It gives the count of each outcome.
          "$n" stands for the number of the call; an enqueue with that payload must get the id of its own job
    begin: the same, but the scenario goes on meanwhile. In Python, these calls are tasks of an `AsyncClient`
    end: wait for the calls that were begun last, and count their outcomes; with `abort`, stop them first.
          `last` has the outcomes of the last of those calls
    logged: the events that the client has logged
    wall_clock: hold the wall clock of the client at so many seconds, until `null`
    open, make_worker: make a client or a worker with these settings
    open_with_variable: make a client while `CQUEUE_NODE` is the first argument; a second one is its own address
    output: read the output of a job to its end. It gives the `count` and the `text` of the chunks, `status` and `cut`
    index: the attribute of the client
    register: give a new worker a handler for each list of types; a number stands for a list of so many types
    run_without_handlers: run a new worker
    fill: add so many jobs of the type `echo`, each of which has one attempt
    kill: the first node of a cluster, which was the leader when the scenario began
    freeze, thaw: suspend that node, and let it continue
    concluded: wait until so many jobs are
    send: an HTTP request of the test itself, with a method, a path, a body and perhaps headers

as: a name for the result, for `$name` in later steps. gives: what the result has, at least. raises: or the error.
`{like: pattern}` stands for a text in which this regular expression is found, or for a list in whose JSON it is.
`{at_least: n}` and `{at_most: n}` stand for a number, and `{hours_ahead: n}` for a time, rounded to hours from now.
eventually: repeat the call until it gives that. $queue is a queue of the scenario's own.
With `tls`, the server of `lossy` has HTTPS. $certificates is the folder of the files, and $nodes the address.
$lossy and $closed are the host and port of those places, and $text(n) is a text of so many characters.
A scenario with `realtime` needs a machine that keeps up with the clock, and runs in `make realtime`.
A scenario with `release` takes too long for the gate. It runs in `make javascript` and before a release.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from typing import Any, Final

import pytest

from tests.client.both_languages.scenarios import SCENARIOS, Driver, Scenario

CLIENTS: Final = ("python", "javascript")

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]


@pytest.fixture(scope="module")
def driver_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Driver]]:
    """Gives the driver of a client."""
    with ExitStack() as stack:
        yield cache(lambda client: Driver(client, tmp_path_factory.getbasetemp(), stack))


def parameter_of(scenario: dict[str, Any]) -> object:
    """A scenario with its name, in its tier."""
    marks = [pytest.mark.realtime, pytest.mark.release] if "realtime" in scenario else []
    if "release" in scenario:
        marks.append(pytest.mark.release)
    return pytest.param(scenario, id=scenario["name"], marks=marks)


@pytest.mark.parametrize("scenario", [parameter_of(scenario) for scenario in SCENARIOS])
@pytest.mark.parametrize("client", CLIENTS)
def test_every_client_behaves_alike(
    client: str, scenario: dict[str, Any], request: pytest.FixtureRequest, cleanup: ExitStack
) -> None:
    """As the scenario says."""
    if scenario.get("nodes") == ["cluster"]:
        cluster = request.getfixturevalue("start_cluster")()
        leader = cluster.leader()
        nodes = [leader, *cluster.others(leader)]
    else:
        nodes = [request.getfixturevalue("node")]
    run = Scenario(request.getfixturevalue("driver_of")(client), scenario, nodes, cleanup)
    for step in scenario["steps"]:
        run.run(step)
