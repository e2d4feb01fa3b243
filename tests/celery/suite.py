"""`make celery-suite`: runs `t/integration` of Celery's source distribution with Redis and with cqueue as the broker.

Redis is the result backend in both runs. The suite is downloaded into `.sdks`, and runs in a network of its own, which
has only the loopback interface. The run fails if a test passes only with Redis, unless `DIFFERENT` has the test.
Arguments are passed to pytest. The outcomes with Redis are kept; delete `redis.xml` to get them anew.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from collections import Counter
from typing import Final
from xml.etree import ElementTree as ET

from benchmarks.guard import guard
from tests.frameworks.environments import ROOT, SDKS
from tests.harness.processes import CQUEUE

VERSION: Final = "5.7.0"
FOLDER: Final = SDKS / "celery-suite"
SOURCE: Final = FOLDER / f"celery-{VERSION}"
BROKERS: Final = {"redis": "redis://localhost", "cqueue": "cqueue://localhost:3000"}
LEFT_OUT: Final = ("test_worker.py::test_run_worker", "test_inspect.py::test_Inspect::test_report_with_multiserver")
"""These tests name other hosts, and do not use the broker."""
DIFFERENT: Final = {
    "test_inspect.test_Inspect.test_scheduled",
    "test_connection_recovery.test_reconnect_cleanup_is_bounded",
    "test_connection_recovery.test_cold_shutdown_teardown_is_bounded",
    "test_canvas.test_chord.test_reapplying_frozen_chord_dispatches_body_again",
    *(
        f"test_canvas.test_chord.test_mutable_errback_called_by_chord_from_group_fail_multiple_on_body_failure[{kind}]"
        for kind in ("errback_old_style", "errback_new_style")
    ),
}
"""The tests that pass only with Redis. docs/reference/celery.md has the reasons."""
IN_OWN_NETWORK: Final = """
ip link set lo up
redis-server --bind 127.0.0.1 --save '' >/dev/null & redis=$!
{cqueue} serve --log-level error 2>/dev/null & node=$!
trap 'kill $redis $node; wait' EXIT
{cqueue} list --retry 60 >/dev/null
"$@"
"""


def download() -> None:
    """Unpack the source distribution, and let the suite, which sets only the broker's URL, find the transport."""
    pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "celery", "--no-build-isolation"]
    subprocess.run([*pip, "--dest", str(FOLDER), f"celery=={VERSION}"], check=True)
    with tarfile.open(FOLDER / f"{SOURCE.name}.tar.gz") as archive:
        archive.extractall(FOLDER)  # noqa: S202 - pip has just run the code of this archive
    [packages] = FOLDER.glob("lib/*/site-packages")
    alias = "import kombu.transport; kombu.transport.TRANSPORT_ALIASES['cqueue'] = 'cqueue.celery:Transport'"
    (packages / "cqueue.pth").write_text(f"{ROOT}\n{alias}\n")


def run(broker: str, arguments: list[str]) -> None:
    """Run the suite with a broker, and write its outcomes into `BROKER.xml`."""
    pytest = ["python", "-m", "pytest", "-p", "celery.contrib.pytest", "--junitxml", str(FOLDER / f"{broker}.xml")]
    pytest += ["t/integration", *(f"--deselect=t/integration/{test}" for test in LEFT_OUT), *arguments]
    script = IN_OWN_NETWORK.format(cqueue=" ".join((CQUEUE[0], "-I", *CQUEUE[1:])))
    variables = {"TEST_BROKER": BROKERS[broker], "TEST_BACKEND": BROKERS["redis"]}
    variables["PATH"] = f"{FOLDER / 'bin'}:{os.environ['PATH']}"
    command = ["unshare", "--net", "bash", "-ec", script, "bash", *pytest]
    subprocess.run(command, cwd=SOURCE, env=os.environ | variables, check=False)


def outcomes_of(broker: str) -> dict[str, str]:
    """The outcome of each test: `passed`, `failure`, `error` or `skipped`."""
    found = {}
    for case in ET.parse(FOLDER / f"{broker}.xml").iter("testcase"):  # noqa: S314 - pytest has written it
        kinds = [part.tag for part in case if part.tag in {"failure", "error", "skipped"}]
        found[f"{case.attrib['classname']}.{case.attrib['name']}".removeprefix("t.integration.")] = [*kinds, "passed"][
            0
        ]
    return found


def main(arguments: list[str]) -> int:
    """Print the outcomes, and return the exit code."""
    if not SOURCE.exists():
        download()
    if not (FOLDER / "redis.xml").exists():
        run("redis", [])
    (FOLDER / "cqueue.xml").unlink(missing_ok=True)
    run("cqueue", arguments)
    redis, cqueue = map(outcomes_of, BROKERS)
    worse = [test for test, outcome in cqueue.items() if outcome != "passed" and redis.get(test) == "passed"]
    lines = [f"redis: {dict(Counter(redis.values()))}", f"cqueue: {dict(Counter(cqueue.values()))}"]
    lines += [f"{cqueue[test]} only with cqueue{', as documented' * (test in DIFFERENT)}: {test}" for test in worse]
    sys.stdout.write("\n".join(lines) + "\n")
    return int(not cqueue or not DIFFERENT.issuperset(worse))


if __name__ == "__main__":
    guard()
    sys.exit(main(sys.argv[1:]))
