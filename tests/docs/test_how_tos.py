"""Runs the example with which each how-to begins, and its twin for Node.js. Keeps the how-tos short."""

import re
from types import SimpleNamespace

import pytest

from cqueue import testing
from tests.docs.how_tos import HOW_TOS, follow
from tests.javascript.package import installed
from tests.web.clusters.two_clusters import Two

RUN_ELSEWHERE = {
    "send-tasks-from-django",  # tests/packages
    "send-tasks-from-fastapi",  # tests/packages
    "use-djangos-tasks",  # tests/packages
    "switch-celery",  # tests/packages
    "push-jobs",  # test_shell_examples.py, test_whole_programs.py
    "work-in-bash",  # test_shell_examples.py, test_whole_programs.py
    "work-in-go",  # test_shell_examples.py, test_whole_programs.py
    "send-webhooks",  # test_shell_examples.py, test_whole_programs.py
    "scale-workers",  # test_shell_examples.py, test_whole_programs.py
    "add-a-second-cluster",  # test_shell_examples.py
    "use-sqs-clients",  # tests/web/sqs/sdks
    "keep-large-values-in-s3",  # tests/web/sqs/sdks
    "run-a-model",  # test_model_guide.py
    "run-an-ai-agent",  # tests/compatibility/agents
    "use-node",  # tests/javascript
    "deploy-on-kubernetes",  # tests/deploy
    "deploy-on-one-machine",  # tests/deploy
    "add-or-remove-a-node",  # tests/cluster
    "recover-a-cluster",  # tests/cluster
    "upgrade-a-cluster",  # tests/cluster
    "deploy-with-systemd",  # tests/cluster
    "switch-tls-on",  # tests/cluster
    "change-the-cluster-secret",  # tests/cluster
    "recover-to-any-moment",  # tests/cluster/test_recovery.py
    "deploy-with-docker",  # tests/deploy/containers
}
END_HEALTHY = {
    "serve-many-customers",
    "fan-out",
    "run-a-job-in-steps",
    "run-jobs-after-others",
    "wait-for-a-person",
    "undo-a-failed-job",
}
"""The guides on customers and workflows, after which the status must have no problem."""
WORDS_MAX = 1_000
NODE_JS = "\n## In Node.js\n"


@pytest.fixture
def q():
    with testing.queue() as local:
        yield local


def check_status(page, q, expected=()):
    if page in END_HEALTHY:
        assert [problem.code for problem in q.status().problems] == list(expected)


@pytest.mark.long
@pytest.mark.parametrize("page", sorted(HOW_TOS.keys() - RUN_ELSEWHERE))
def test_the_first_example_prints_what_the_page_shows(page, q, tmp_path, cleanup):
    follow(HOW_TOS[page], q, tmp_path, cleanup)
    check_status(page, q)


@pytest.mark.long
@pytest.mark.parametrize("page", [page for page, text in HOW_TOS.items() if NODE_JS in text])
def test_the_example_for_node_js_prints_what_the_page_shows(page, q, tmp_path, cleanup):
    follow(HOW_TOS[page].partition(NODE_JS)[2], q, installed(tmp_path), cleanup)
    lets_a_job_die = page == "undo-a-failed-job"
    check_status(page, q, ["jobs_dead"] if lets_a_job_die else [])


WITH_TASKS = re.compile(r"@app\.task|cqueue worker|Worker\(")
PLACED = re.compile(r"""(?:queues?|shared_limit)["']?[=: ]+\[?["']?([\w-]+)""")
"""Finds the names of a page's queues and shared limits."""
FIRST_EXAMPLES = {page: HOW_TOS[page].partition("\n## ")[0] for page in sorted(HOW_TOS.keys() - RUN_ELSEWHERE)}
FIRST_EXAMPLES |= {
    f"{page} in Node.js": text.partition(NODE_JS)[2].partition("\n## ")[0] for page, text in HOW_TOS.items()
}


@pytest.mark.long
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("page", [page for page, text in FIRST_EXAMPLES.items() if WITH_TASKS.search(text)])
def test_an_example_with_tasks_prints_the_same_with_its_queues_in_another_cluster(page, tmp_path, ports, cleanup):
    """No example is refused. The programs call south. Their queues are in north, whose ids the pages show."""
    two = Two(tmp_path, ports)
    rules = [f'"{name}" = "north"' for name in sorted({"default", *PLACED.findall(FIRST_EXAMPLES[page])})]
    clusters = two.file.read_text().partition("[queues]")[0]
    two.file.write_text("\n".join([clusters, "[queues]", *rules, '"*" = "south"']))
    two.started(cleanup)
    (folder := tmp_path / "example").mkdir()
    if page.endswith("Node.js"):
        folder = installed(folder)
    follow(FIRST_EXAMPLES[page], SimpleNamespace(address=f"{two.south.host}:{two.south.port}"), folder, cleanup)
    in_south = [each["name"] for each in two.south.ask("GET", "/queues").body["queues"]]
    assert not in_south or "cqueue-relay" in in_south, "the test has overlooked a queue"


def test_no_how_to_is_long_above_its_rules():
    assert [page for page, text in HOW_TOS.items() if len(text.split()) > WORDS_MAX] == []
