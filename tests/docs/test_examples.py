"""Runs each section of the manual that has an example, with a new node. `sections.py` says which blocks run."""

import re
from types import SimpleNamespace

import pytest

from cqueue import testing
from tests.docs.examples import DOCS
from tests.docs.sections import follow, section_at, sections_in
from tests.javascript.package import installed
from tests.server.web.clusters.two_clusters import Two

RUN_ELSEWHERE = {
    "get-started/tutorial.md": "docs/test_tutorial.py",
    "tasks/batches.md#run-a-machine-learning-model": "docs/test_model_guide.py",
    "tasks/dependencies.md#with-http": "docs/test_shell_examples.py",
    "tasks/live-output.md#stream-through-fastapi": "compatibility/libraries/test_live_output.py",
    "tasks/testing.md#in-nodejs-with-vitest-or-jest": "javascript/test_projects.py",
    "frameworks/django.md": "compatibility/libraries/test_web_applications.py",
    "frameworks/django-tasks.md": "packages/test_guides.py",
    "frameworks/fastapi.md": "compatibility/libraries/test_web_applications.py",
    "frameworks/transactions.md#write-to-the-outbox-with-sql": "relay/test_page.py",
    "migrate/temporal.md#the-patterns": "docs/test_workflow_patterns.py",
    "production/cluster.md#try-a-failover": "docs/test_shell_examples.py",
    "tasks/arguments-and-results.md#large-arguments-and-uploaded-files": "server/web/sqs/sdks/test_s3_codec.py",
    "production/several-clusters.md": "docs/test_shell_examples.py",
    "migrate/celery.md": "packages/test_guides.py",
    "migrate/sqs.md": "server/web/sqs/sdks/test_docs.py",
    "other-languages/nodejs.md#add-jobs-from-a-web-server": "javascript/test_package.py",
    "other-languages/nodejs.md#middleware-sentry-and-logging": "javascript/test_failures.py",
    "other-languages/push.md": "docs/test_shell_examples.py",
    "reference/metrics.md#your-own-metrics-in-a-worker": "docs/test_whole_programs.py",
}
"""{a page or a section: the test that gives its examples what they need}."""
PAGES = sorted(path.relative_to(DOCS).as_posix() for path in DOCS.glob("*/*.md") if path.parent.name != "contributing")
EXAMPLES = {
    section.address: section
    for page in PAGES
    for section in sections_in(page)
    if section.has_example and page not in RUN_ELSEWHERE and section.address not in RUN_ELSEWHERE
}
END_HEALTHY = {
    "tasks/dependencies.md",
    "tasks/priorities.md",
    "workflows/child-jobs.md",
    "workflows/on-failure.md",
    "workflows/signals.md",
    "workflows/steps.md",
}
"""After the examples of these pages, the status must show no problem."""
LET_A_JOB_DIE = {"workflows/on-failure.md#in-nodejs"}
WITH_TASKS = re.compile(r"@app\.task|cqueue worker|Worker\(")
PLACED = re.compile(r"""(?:queues?|shared_limit)["']?[=: ]+\[?["']?([\w-]+)""")
"""Finds the names of a page's queues and shared limits."""


def folder_for(address, parent):
    (folder := parent / "example").mkdir()
    return installed(folder) if EXAMPLES[address].needs_node_js else folder


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("address", EXAMPLES)
def test_an_example_prints_what_its_page_shows(address, tmp_path, cleanup):
    q = cleanup.enter_context(testing.queue())
    follow(address, q, folder_for(address, tmp_path), cleanup)
    if EXAMPLES[address].page in END_HEALTHY:
        expected = ["jobs_dead"] if address in LET_A_JOB_DIE else []
        assert [problem.code for problem in q.status().problems] == expected


@pytest.mark.long
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("address", [each for each, section in EXAMPLES.items() if WITH_TASKS.search(section.text)])
def test_an_example_with_tasks_prints_the_same_with_its_queues_in_another_cluster(address, tmp_path, ports, cleanup):
    """The programs call south. Their queues are in north, whose ids the pages show."""
    two = Two(tmp_path, ports)
    names = {"default", *PLACED.findall(EXAMPLES[address].above + EXAMPLES[address].text)}
    rules = [f'"{name}" = "north"' for name in sorted(names)]
    clusters = two.file.read_text().partition("[queues]")[0]
    two.file.write_text("\n".join([clusters, "[queues]", *rules, '"*" = "south"']))
    two.started(cleanup)
    south = SimpleNamespace(address=f"{two.south.host}:{two.south.port}")
    follow(address, south, folder_for(address, tmp_path), cleanup)
    in_south = [each["name"] for each in two.south.ask("GET", "/queues").body["queues"]]
    assert not in_south or "cqueue-relay" in in_south, "the test has overlooked a queue"


def test_each_example_that_runs_elsewhere_has_a_test():
    for address, test in RUN_ELSEWHERE.items():
        assert section_at(address).text
        assert (DOCS.parent / "tests" / test).exists()
