"""`make celery-suite`: runs `t/integration` of Celery's source distribution with Redis and with cqueue.

The suite is downloaded into `.sdks`. Its tests mostly wait, so all `PARTS` of all `RUNS` go side by side, each in a
network of its own, which has only the loopback interface. The command fails if a test passes only with Redis, unless
`DIFFERENT` has the test. Arguments are passed to pytest. The outcomes with Redis are kept; delete `redis-*.xml` to get
them anew.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from xml.etree import ElementTree as ET

from benchmarks.guard import guard
from tests.compatibility.libraries.environments import SDKS
from tests.harness.processes import CQUEUE

VERSION: Final = "5.7.0"
FOLDER: Final = SDKS / "celery-suite"
SOURCE: Final = FOLDER / f"celery-{VERSION}"
RUNS: Final = {
    "redis": ("redis://localhost", "redis://localhost"),
    "broker": ("cqueue://localhost:3000", "redis://localhost"),
    "both": ("cqueue://localhost:3000", "redis_like:Backend+cqueue://localhost:3000"),
}
"""The broker and the result backend of each run. Many tests skip themselves unless the backend begins with `redis`."""
PARTS: Final = {
    "canvas": ("t/integration/test_canvas.py",),
    "others": ("t/integration", "--ignore=t/integration/test_canvas.py"),
}
LEFT_OUT: Final = ("test_worker.py::test_run_worker", "test_inspect.py::test_Inspect::test_report_with_multiserver")
"""These tests name other hosts, and do not use the broker."""
DIFFERENT: Final = {
    "test_inspect.test_Inspect.test_scheduled",  # It expects a countdown in `inspect scheduled`.
    # These two skip themselves with any other broker.
    "test_connection_recovery.test_reconnect_cleanup_is_bounded",
    "test_connection_recovery.test_cold_shutdown_teardown_is_bounded",
    # These two fail at times, if a worker is quicker than the return of `delay`. That happens with Redis, too.
    "test_canvas.test_chord.test_reapplying_frozen_chord_dispatches_body_again",
    "test_tasks.test_task_replacement.test_replaced_task_nesting_level_0",
    # These two give 50 tasks one second, which is too short on a busy machine.
    *(
        f"test_canvas.test_chord.test_mutable_errback_called_by_chord_from_group_fail_multiple_on_body_failure[{kind}]"
        for kind in ("errback_old_style", "errback_new_style")
    ),
}
"""The tests that pass only with Redis."""
OF_REDIS_BACKEND: Final = (
    "test_redis_backend.",
    "test_tasks.test_task_redis_result_backend.",
    "test_backend_leak_in_fixture_teardown.",
    "test_canvas.test_chord.test_chord_on_error",
)
"""How the names of the tests begin that look for results or connections in Redis itself."""
IN_OWN_NETWORK: Final = """
ip link set lo up
redis-server --bind 127.0.0.1 --save '' >/dev/null & redis=$!
{cqueue} serve --log-level error 2>/dev/null & node=$!
trap 'kill $redis $node; wait' EXIT
{cqueue} list --retry 60 >/dev/null
"$@"
"""


def download() -> None:
    """Unpack the source distribution."""
    pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "celery", "--no-build-isolation"]
    subprocess.run([*pip, "--dest", str(FOLDER), f"celery=={VERSION}"], check=True)
    with tarfile.open(FOLDER / f"{SOURCE.name}.tar.gz") as archive:
        archive.extractall(FOLDER)  # noqa: S202 - pip has just run the code of this archive


def run(name: str, part: str, arguments: list[str]) -> None:
    """Run a part of the suite, and write its outcomes into `NAME-PART.xml`, and its output into `NAME-PART.log`."""
    report = FOLDER / f"{name}-{part}.xml"
    report.unlink(missing_ok=True)
    pytest = ["python", "-m", "pytest", "-v", "-p", "celery.contrib.pytest", "--junitxml", str(report)]
    pytest += [*PARTS[part], *(f"--deselect=t/integration/{test}" for test in LEFT_OUT), *arguments]
    script = IN_OWN_NETWORK.format(cqueue=" ".join((CQUEUE[0], "-I", *CQUEUE[1:])))
    variables = {"TEST_BROKER": RUNS[name][0], "TEST_BACKEND": RUNS[name][1]}
    variables["PATH"] = f"{FOLDER / 'bin'}:{os.environ['PATH']}"
    command = ["unshare", "--net", "bash", "-ec", script, "bash", *pytest]
    with report.with_suffix(".log").open("w") as log:
        subprocess.run(command, cwd=SOURCE, env=os.environ | variables, stdout=log, stderr=log, check=False)


def outcomes_of(name: str) -> dict[str, str]:
    """The outcome of each test: `passed`, `failure`, `error` or `skipped`."""
    found = {}
    reports = [ET.parse(FOLDER / f"{name}-{part}.xml") for part in PARTS]  # noqa: S314 - pytest has written them
    for case in (case for report in reports for case in report.iter("testcase")):
        kinds = [part.tag for part in case if part.tag in {"failure", "error", "skipped"}]
        test = f"{case.attrib['classname']}.{case.attrib['name']}".removeprefix("t.integration.")
        found[test] = kinds[0] if kinds else "passed"
    return found


def main(arguments: list[str]) -> int:
    """Print the outcomes, and return the exit code."""
    if not SOURCE.exists():
        download()
    [packages] = FOLDER.glob("lib/*/site-packages")
    (packages / "redis_like.py").write_text("from cqueue.celery.backend import Backend\n")
    runs = [(name, part, arguments) for name in RUNS if name != "redis" for part in PARTS]
    runs += [("redis", part, []) for part in PARTS if not (FOLDER / f"redis-{part}.xml").exists()]
    with ThreadPoolExecutor(len(runs)) as pool:
        list(pool.map(lambda each: run(*each), runs))
    return compare()


def compare() -> int:
    """Print the outcomes of the last runs, and return the exit code."""
    redis, has_failed = outcomes_of("redis"), False
    for name in RUNS:
        found = outcomes_of(name)
        known = DIFFERENT | {test for test in found if name == "both" and test.startswith(OF_REDIS_BACKEND)}
        worse = [test for test, outcome in found.items() if outcome != "passed" and redis.get(test) == "passed"]
        lines = [f"{name}: {dict(Counter(found.values()))}"]
        lines += [f"  {found[test]} only with cqueue{', as documented' * (test in known)}: {test}" for test in worse]
        sys.stdout.write("\n".join(lines) + "\n")
        has_failed |= not found or not known.issuperset(worse)
    return int(has_failed)


if __name__ == "__main__":
    guard()
    sys.exit(main(sys.argv[1:]))
