"""Fixtures: a node that all tests share, and the SDKs, each of which runs the same tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from itertools import count

import pytest

from tests.harness.processes import Node, Ports
from tests.server.web.sqs.sdks.sdk import PROGRAMS, Sdk, variables
from tests.server.web.sqs.sdks.service_model import coverage

_NUMBERS = count(1)


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A node without authentication."""
    with ExitStack() as stack:
        kept = Ports()
        stack.callback(kept.close)
        node = Node(kept, tmp_path_factory.mktemp("node") / "node.log", {})
        stack.callback(node.close)
        node.start_ready()
        yield node


@pytest.fixture(scope="session")
def open_sdk(node: Node) -> Iterator[Callable[[str], Sdk]]:
    """Opens an SDK by its name, once."""
    with ExitStack() as stack:

        @cache
        def opened(name: str) -> Sdk:
            sdk = Sdk(name, variables(node.url))
            stack.callback(sdk.close)
            return sdk

        yield opened


@pytest.fixture(params=PROGRAMS)
def sdk(request: pytest.FixtureRequest, open_sdk: Callable[[str], Sdk]) -> Sdk:
    """Each of the SDKs."""
    return open_sdk(request.param)


@pytest.fixture
def name() -> str:
    """The name of a queue that no other test uses."""
    return f"queue-{next(_NUMBERS)}"


@pytest.fixture
def queue(sdk: Sdk, name: str) -> str:
    """The URL of a new queue."""
    url: str = sdk.call("CreateQueue", QueueName=name)["QueueUrl"]
    return url


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print how much of the service model of SQS the tests have used."""
    terminalreporter.write_line(f"service model of SQS: {coverage()}")
