"""The tokens that the guide makes allow the calls that the guide teaches."""

import re
import shlex
from types import SimpleNamespace

import pytest

from cqueue import App, Client
from tests.cli.running import run
from tests.docs.how_tos import HOW_TOS, follow
from tests.javascript.package import installed

OF_APPLICATIONS = ["run-a-task", "retry-a-task", "limit-the-time-of-a-task", "schedule-a-task", "send-tasks-from-flask"]
NODE_JS = "\n## In Node.js\n"


@pytest.fixture
def guarded(start_node, tmp_path, monkeypatch):
    """A node with the tokens of "Deploy with systemd"."""
    monkeypatch.chdir(tmp_path)
    commands = re.findall(r"cqueue (token new .*) > (\w+)\.token", HOW_TOS["deploy-with-systemd"])
    tokens = {name: run(*shlex.split(command)).stdout.strip() for command, name in commands}
    node = start_node(tokens=tmp_path / "tokens.toml")
    return SimpleNamespace(address=f"{node.host}:{node.port}", **tokens)


def test_the_calls_in_the_text_of_the_guide_are_allowed(guarded):
    app = App(guarded.address, token=guarded.app)
    handle = app.task(name="remind")(lambda: None).using(tags={"order": "17"}).enqueue()
    with app.client as client, Client(guarded.address, token=guarded.admin) as operator:
        assert [job.id for job in client.list_jobs(tags={"order": "17"}).jobs] == [handle.id]
        assert client.get_queue("default").depth == 1
        assert handle.cancel().status == "CANCELLED"
        assert operator.redrive(handle.id).status == "QUEUED"


@pytest.mark.long
@pytest.mark.parametrize(("page", "caller"), [*((page, "app") for page in OF_APPLICATIONS), ("repair-jobs", "admin")])
def test_the_first_example_runs_with_its_token(page, caller, guarded, tmp_path, cleanup):
    follow(HOW_TOS[page], guarded, tmp_path, cleanup, CQUEUE_TOKEN=getattr(guarded, caller))


@pytest.mark.long
@pytest.mark.parametrize("page", [page for page in OF_APPLICATIONS if NODE_JS in HOW_TOS[page]])
def test_the_example_for_node_js_runs_with_the_token_of_the_application(page, guarded, tmp_path, cleanup):
    follow(HOW_TOS[page].partition(NODE_JS)[2], guarded, installed(tmp_path), cleanup, CQUEUE_TOKEN=guarded.app)
