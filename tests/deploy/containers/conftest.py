"""Finds a Docker engine, builds the image once, and starts compose projects.

Without an engine the tests in this folder are skipped, with one line. On CI (CI=true) they fail instead, so that it is
noticed; CQUEUE_NO_DOCKER=1 skips them there, too.
"""

from __future__ import annotations

import gc
import os
import re
import uuid
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any, Final

import docker
import pytest

from tests.deploy.containers.compose import ROOT, Node, Project, compose_command
from tests.harness.processes import Ports
from tests.support import do_without

ENGINE_S: Final = 600
"""Longest silence of the engine: a step of a build may take minutes without a word."""
OPT_OUT: Final = "CQUEUE_NO_DOCKER"
LABEL_BUILD_NETWORK: Final = "cqueue.build-network="
"""The engine that engine.sh starts says with this label what network a build needs."""

Build = Callable[[Path, str], str]
"""(directory, tag) → tag."""
BringUp = Callable[..., Project]
"""(stack, image, *files) → project."""


def pytest_runtest_setup() -> None:
    """Skip or fail here, not in a fixture, so that pytest reports all tests in one line."""
    if os.environ.get(OPT_OUT) == "1":
        pytest.skip(f"no Docker engine: {OPT_OUT}=1")
    if lack := _lack():
        do_without(lack)


@cache
def _lack() -> str:
    """The reason why the tests cannot run on this machine; empty if they can."""
    if not _engine_answers():
        return f"no Docker engine: none answers; `make docker` starts one where it can, and {OPT_OUT}=1 does without"
    if compose_command() is None:
        return "no compose: neither `docker compose` nor `docker-compose` is installed"
    return ""


def _engine_answers() -> bool:
    with warnings.catch_warnings():
        # If no engine answers, the SDK leaves its socket to the garbage collector.
        warnings.simplefilter("ignore", ResourceWarning)
        try:
            docker.from_env().close()
        except docker.errors.DockerException:
            answers = False
        else:
            answers = True
        gc.collect()
    return answers


@pytest.fixture(scope="session")
def engine() -> Iterator[Any]:
    """A client for the engine that is configured in the environment."""
    client = docker.from_env(timeout=ENGINE_S)
    yield client
    client.close()


@pytest.fixture(scope="session")
def base_image() -> str:
    """The name of the image that the Dockerfile builds on."""
    match = re.search(r"^FROM (\S+)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    assert match is not None, "the Dockerfile has no FROM"
    return match[1]


@pytest.fixture(scope="session")
def build_network(engine: Any) -> str | None:
    """The network in which packages can be installed; None: the engine's default."""
    labels: list[str] = engine.info().get("Labels") or []
    named = (label.removeprefix(LABEL_BUILD_NETWORK) for label in labels if label.startswith(LABEL_BUILD_NETWORK))
    return next(named, None)


@pytest.fixture(scope="session")
def build(engine: Any, build_network: str | None) -> Build:
    """Builds an image from a directory."""

    def build(directory: Path, tag: str) -> str:
        try:
            engine.images.build(path=str(directory), tag=tag, rm=True, forcerm=True, network_mode=build_network)
        except docker.errors.BuildError as error:
            log = "".join(line.get("stream", "") for line in error.build_log)
            pytest.fail(f"the image cannot be built: {error}\n{log[-4000:]}", pytrace=False)
        return tag

    return build


@pytest.fixture(scope="session")
def image(build: Build) -> str:
    """The name of the image, built from this tree."""
    return build(ROOT, "cqueue:test")


@pytest.fixture(scope="session")
def ports() -> Iterator[Ports]:
    """Ports that are reserved until the tests end."""
    kept = Ports()
    yield kept
    kept.close()


@pytest.fixture(scope="session")
def bring_up(engine: Any, ports: Ports) -> BringUp:
    """Starts compose files and waits until every node is ready; the stack removes them."""

    def up(stack: ExitStack, image: str, *files: str) -> Project:
        project = Project(engine, files, f"cqueue-test-{uuid.uuid4().hex[:8]}", ports)
        stack.callback(project.down)
        project.up(image)
        try:
            for node in project.nodes:
                node.wait_ready()
        except AssertionError:
            # pytest does not show the output of a teardown with the error of a fixture.
            project.print_logs()
            raise
        return project

    return up


@pytest.fixture(scope="module")
def cluster(bring_up: BringUp, image: str) -> Iterator[Project]:
    """Three ready nodes, shared by all tests of a module."""
    with ExitStack() as stack:
        yield bring_up(stack, image, "compose.cluster.yaml")


@pytest.fixture
def node(bring_up: BringUp, image: str) -> Iterator[Node]:
    """A single ready node with an empty volume."""
    with ExitStack() as stack:
        (only,) = bring_up(stack, image, "compose.yaml").nodes
        yield only
