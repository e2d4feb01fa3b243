"""Puts each test into exactly one tier, by what the test needs, and selects tests for `--tier` and `--phase`.

A test that starts processes gets the mark `processes` from the fixture `subprocesses`, usually through a fixture such
as `start_node`. A test that starts a process without that fixture fails, so that the quick tier stays quick.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Generator
from functools import wraps
from multiprocessing.process import BaseProcess
from typing import Any, Final

import pytest

from tests.harness.patches import patch
from tests.harness.phases import MARKS, PHASES, phase_of
from tests.support import do_without

QUICK: Final = "quick"
TIERS: Final = {
    "realtime": "needs a machine that keeps up with the clock, and so runs beside no other tier (`make realtime`)",
    "root": "cuts links or mounts volumes, which only root may do (`make root`)",
    "long": "takes many seconds of processor time (`make long`)",
    "agents": "needs frameworks for AI agents (`make agents` installs them)",
    "browser": "needs Chromium (`make browser` installs it where it can)",
    "celery": "needs Celery (`make celery` installs several versions)",
    "docker": "needs a Docker engine (`make docker` finds or starts one)",
    "frameworks": "needs Django and others (`make frameworks` installs them)",
    "javascript": "needs the Node.js package (`make javascript` builds it)",
    "lowest": "needs the lowest versions of libraries, or older ones (`make lowest` installs them)",
    "package": "installs the distributions, from a package index or a cache (`make test-package`)",
    "platforms": "needs emulated machines with systemd and Kubernetes (`make platforms` builds them)",
    "probe": "asks a served node for a minute whether it keeps its contract (`make probe`)",
    "relay": "needs PostgreSQL (`make relay` installs it)",
    "sqs": "needs the AWS SDKs (`make sqs` installs them)",
    QUICK: "runs in `make test` although the test starts processes or runs a seed",
    "processes": "starts processes; the fixture `subprocesses` gives this mark (`make processes`)",
    "slow": "runs seeds, generated examples or very large inputs in one process (`make slow`)",
}
"""The marks that name a tier. A test belongs to the first tier whose mark it has, and without any to the quick one."""

TIER: Final = pytest.StashKey[str]()
PHASE: Final = pytest.StashKey[str]()
_started: Final[list[str]] = []
"""The calls with which the current test has started processes."""


@pytest.fixture(scope="session")
def subprocesses() -> None:
    """Allows a test to start processes, and gives the test the mark `processes`."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=list(TIERS), help="run only the tests of this tier")
    parser.addoption("--phase", action="append", choices=PHASES, help="run only the tests of this phase")


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in (TIERS | MARKS).items():
        config.addinivalue_line("markers", f"{name}: {meaning}")
    patch(subprocess.Popen, __init__=_noted(subprocess.Popen.__init__))
    patch(BaseProcess, start=_noted(BaseProcess.start))
    os.register_at_fork(before=lambda: _started.append("os.fork"))


def _noted(start: Callable[..., None]) -> Callable[..., None]:
    @wraps(start)
    def note_and_start(*arguments: Any, **options: Any) -> None:
        _started.append(start.__qualname__)
        start(*arguments, **options)

    return note_and_start


def pytest_itemcollected(item: pytest.Function) -> None:
    if "subprocesses" in item.fixturenames:
        item.add_marker("processes")
    if getattr(item.obj, "is_hypothesis_test", False):
        item.add_marker("slow")
    marks = {mark.name for mark in item.iter_markers()}
    item.stash[TIER] = next((name for name in TIERS if name in marks), QUICK)
    item.stash[PHASE] = phase_of(item, item.stash[TIER])


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for option, key in (("--tier", TIER), ("--phase", PHASE)):
        if chosen := config.getoption(option):
            config.hook.pytest_deselected(items=[item for item in items if item.stash[key] not in chosen])
            items[:] = [item for item in items if item.stash[key] in chosen]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("root") and os.geteuid() != 0:
        do_without("this test needs root")
    _started.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    yield
    if _started and item.stash[TIER] in {QUICK, "slow"} and "subprocesses" not in item.fixturenames:
        pytest.fail(f"the test has called {_started[0]}, so it has to use the fixture `subprocesses`", pytrace=False)
