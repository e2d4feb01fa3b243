"""Configures all tests: Hypothesis, the garbage collector, signals, and the guard that ends the processes of a run.

A commit always runs the same tests in the same order. `TEST_SEED=7` draws another order and other examples, and
`--hypothesis-profile thorough --timeout 0` runs 30 times as many examples as the default profile.
"""

from __future__ import annotations

import gc
import os
import signal
import time
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from benchmarks.guard import guard
from cqueue.worker.processes import this_process
from tests.harness.patches import patch
from tests.support import SEED

pytest_plugins = [
    f"tests.harness.{name}"
    for name in ("fixtures", "https", "leftovers", "local_queue", "tiers", "timelines", "wording")
]
# These helpers assert, and a failure has to show both values.
pytest.register_assert_rewrite(
    "tests.client.both_languages.scenarios", "tests.simulation.against_model", "tests.worker.timeline"
)
collect_ignore = ["compatibility/libraries/project"]  # Django runs these tests

# No deadline, and no error for slow generation: the machine may be slow or busy.
settings.register_profile(
    "suite",
    max_examples=100,
    derandomize="TEST_SEED" not in os.environ,
    database=None,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("thorough", parent=settings.get_profile("suite"), max_examples=3_000)
settings.load_profile("suite")
# Hypothesis would also try the literals of all imported modules, so that a reworded message would change the examples.
patch(providers, _get_local_constants=lambda: providers._local_constants)

# A shell starts background jobs with SIGINT ignored, and child processes of the tests would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
# The tests of the README run `make` as a user does, without the options of the `make` that runs the tests.
for name in ("MAKEFLAGS", "MAKELEVEL"):
    os.environ.pop(name, None)
# The commands name the zone of a local time, and snapshots hold their output.
os.environ["TZ"] = "UTC"
if hasattr(time, "tzset"):
    time.tzset()

# With its default of 700, the garbage collector takes a tenth of the time of a simulation.
gc.set_threshold(20_000)

LONGEST = (
    "test_the_state_machine_agrees_with_the_model",
    "test_more_fixed_seeds_have_no_violations",
    "test_no_running_job_runs_again_after_an_outage",
)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Seed the run, and put it under a guard. The processes of pytest-xdist are below the guard of their parent."""
    if config.getoption("randomly_seed", None) == "default":
        config.option.randomly_seed = SEED
    if "TEST_SEED" in os.environ and config.getoption("hypothesis_seed", "") is None:
        config.option.hypothesis_seed = str(SEED)
    if not hasattr(config, "workerinput"):
        guard()
        # The guard has forked the run. Code of a worker would take the run for the child of a handler, and end it.
        patch(this_process, is_fork=False)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep modules and tests out of sight of the garbage collector, whose every full collection would visit them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the longest tests first, so that no process starts one of them last."""
    items.sort(key=lambda item: not item.name.startswith(LONGEST))
