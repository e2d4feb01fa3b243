"""Runs the example with which each how-to begins, and its twin for Node.js. Keeps the how-tos short."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from cqueue import testing
from tests.docs.examples import DOCS, FENCE, pattern_of
from tests.harness.processes import START_S, environment
from tests.javascript.package import installed
from tools.pages import guide_of

HOW_TOS = {path.stem: guide_of(path.read_text(encoding="utf-8")) for path in sorted((DOCS / "how-to").glob("*.md"))}
RUN_ELSEWHERE = {
    *("send-tasks-from-django", "send-tasks-from-fastapi", "use-djangos-tasks", "switch-celery"),  # tests/packages
    *(
        "push-jobs",
        "work-in-bash",
        "work-in-go",
        "send-webhooks",
        "scale-workers",
    ),  # test_shell_examples.py, test_whole_programs.py
    "add-a-second-cluster",  # test_shell_examples.py
    *("use-sqs-clients", "keep-large-values-in-s3"),  # tests/web/sqs/sdks
    "use-node",  # tests/javascript
    "deploy-on-kubernetes",  # tests/deploy
    *("add-or-remove-a-node", "recover-a-cluster", "upgrade-a-cluster"),  # tests/cluster
    *("deploy-with-systemd", "switch-tls-on", "change-the-cluster-secret"),  # tests/cluster
    "recover-to-any-moment",  # tests/cluster/test_recovery.py
    "deploy-with-docker",  # tests/deploy/containers
}
WORDS_MAX = 1_000
NODE_JS = "\n## In Node.js\n"


@pytest.fixture
def q():
    with testing.queue() as local:
        yield local


def follow(text, q, folder, cleanup):
    """Save the programs that have a name, and run all other blocks. Their output has to be what the page shows."""
    parts = FENCE.split(text.partition("\n## ")[0].replace("localhost:3000", q.address))
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    options = {"cwd": folder, "env": environment() | {"CQUEUE_NODE": q.address, "PATH": path}}
    printed = None
    for prose, language, code, following in zip(parts[0::3], parts[1::3], parts[2::3], parts[3::3], strict=False):
        command = {"sh": ["sh", "-ec"], "python": ["python", "-c"], "js": ["node", "--input-type=module", "-e"]}
        if named := re.search(r"`([\w.-]+\.(?:py|mjs|toml))`:\s*$", prose):
            (folder / named[1]).write_text(code, encoding="utf-8")
        elif not language:
            assert re.search(pattern_of(code), printed), f"the page shows\n{code}\nand the screen\n{printed}"
        elif language == "sh" and "another terminal" in " ".join(following.split()):  # no message: words of a page
            cleanup.callback(end, subprocess.Popen([*command["sh"], code], start_new_session=True, **options))
        else:
            both = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
            done = subprocess.run([*command[language], code], timeout=START_S, check=False, **both, **options)
            printed = done.stdout
            assert done.returncode == 0, printed
    assert printed is not None, "the page has no example that runs"


def end(shell):
    with suppress(ProcessLookupError):
        os.killpg(shell.pid, signal.SIGKILL)
    shell.wait()


@pytest.mark.long
@pytest.mark.parametrize("page", sorted(HOW_TOS.keys() - RUN_ELSEWHERE))
def test_the_first_example_prints_what_the_page_shows(page, q, tmp_path, cleanup):
    follow(HOW_TOS[page], q, tmp_path, cleanup)


@pytest.mark.long
@pytest.mark.parametrize("page", [page for page, text in HOW_TOS.items() if NODE_JS in text])
def test_the_example_for_node_js_prints_what_the_page_shows(page, q, tmp_path, cleanup):
    follow(HOW_TOS[page].partition(NODE_JS)[2], q, installed(tmp_path), cleanup)


def test_no_how_to_is_long_above_its_rules():
    assert [page for page, text in HOW_TOS.items() if len(text.split()) > WORDS_MAX] == []
