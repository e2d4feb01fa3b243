"""Fixtures: one web process for all tests of a pytest process; each test starts with an empty queue."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import gevent
import pytest

from cqueue.errors import Unavailable
from cqueue.server.node import ipc
from cqueue.server.node.config import Settings
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving.app import create_app
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web, serving
from tests.support import eventually

if TYPE_CHECKING:
    from flask import Flask


_OF_HOT_ROUTES = {
    (Path(__file__).parent / "routes" / f"test_{name}.py").resolve(strict=True)
    for name in ("enqueue", "dequeue", "settle", "idempotency", "next_jobs")
}
"""Modules whose tests run twice: with every request answered in the event loop, and in a greenlet."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run the tests of frequent routes on both paths."""
    if metafunc.definition.path.resolve() in _OF_HOT_ROUTES and "web" in metafunc.fixturenames:
        metafunc.parametrize("web", ["loop", "greenlet"], indirect=True)


@pytest.fixture(scope="session")
def shared_web(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str | None], Web]]:
    """Returns the web process that tests share: the one that forces requests on a path, or with None the usual one."""
    with ExitStack() as stack:

        @cache
        def started(path: str | None) -> Web:
            environ = (
                {"REQUEST_PATH": path, "PATHS_TAKEN": str(tmp_path_factory.mktemp(path) / "taken")} if path else {}
            )
            return stack.enter_context(serving({"body_bytes_max": 256 * 1024}, environ))

        yield started


@pytest.fixture(scope="session")
def running_web(shared_web: Callable[[str | None], Web]) -> Web:
    """The usual web process, with the jobs of earlier tests. Hypothesis refuses fixtures of a single test."""
    return shared_web(None)


@pytest.fixture
def web(request: pytest.FixtureRequest, shared_web: Callable[[str | None], Web]) -> Iterator[Web]:
    """The shared web process, with an empty queue. A test of one path fails unless all its requests took that path."""
    path = getattr(request, "param", None)
    running = shared_web(path)
    running.replica.reset()
    if path is None:
        yield running
        return
    taken = Path(running.environ["PATHS_TAKEN"])
    taken.write_bytes(b"")
    yield running
    assert set(taken.read_text(encoding="ascii").split()) == {path}


@pytest.fixture
def replica(web: Web) -> StandInReplica:
    """The replica behind `web`."""
    return web.replica


@pytest.fixture
def own_replica() -> Iterator[StandInReplica]:
    """A replica for this test alone, already listening."""
    with tempfile.TemporaryDirectory(prefix="cqueue-") as name:
        replica = StandInReplica(Path(name) / "replica.sock")
        replica.start()
        try:
            yield replica
        finally:
            replica.stop()


@pytest.fixture
def own_web(subprocesses: None, own_replica: StandInReplica) -> Iterator[Web]:
    """A web process for this test alone, which may stop it, kill it or send it invalid replies."""
    web = Web(own_replica, own_replica.path.parent)
    try:
        web.start()
        eventually(lambda: web.send("GET", "/readyz").status == 200)
        yield web
    finally:
        own_replica.drop_connections()  # the web would wait for requests that a silent replica has not answered
        web.stop()


@pytest.fixture
def link(own_replica: StandInReplica) -> Iterator[ReplicaLink]:
    """A connected link, on the event loop of this process (gevent patches nothing)."""
    link = ReplicaLink(str(own_replica.path), request_timeout_s=30)
    try:
        ask_until_connected(link)
        yield link
    finally:
        link.close()


def ask_until_connected(link: ReplicaLink) -> None:
    """Request the status until the replica answers."""
    with gevent.Timeout(30):
        while True:
            try:
                link.ask(ipc.STATUS)
            except Unavailable:
                gevent.sleep(0.01)
            else:
                return


@contextmanager
def given_app(*allowed_origins: str) -> Iterator[Flask]:
    """An application with a separate replica and an empty queue."""
    with tempfile.TemporaryDirectory(prefix="cqueue-") as name:
        replica = StandInReplica(Path(name) / "replica.sock")
        replica.start()
        try:
            with closing(ReplicaLink(str(replica.path), request_timeout_s=10)) as link:
                ask_until_connected(link)
                yield create_app(link, Settings(body_bytes_max=1_024, allowed_origins=allowed_origins))
        finally:
            replica.stop()
