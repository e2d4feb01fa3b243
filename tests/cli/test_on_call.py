"""Commands during an incident: the first answer, names that are almost right, and reads without a majority."""

from __future__ import annotations

import pytest
import urllib3

from cqueue.cli.command import Exit
from cqueue.testing import LocalQueue
from tests.cli.running import at, good, run
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.wording import without_numbers


def test_the_status_names_a_limit_before_it_is_reached(start_node: StartNode, wording) -> None:
    """So do the metrics. A queue that refuses jobs is not said to be well."""
    node = start_node(max_jobs=10)
    address = f"{node.host}:{node.port}"
    node.call("PUT", "/jobs/enqueue", [{}] * 8)
    node.call("POST", "/jobs/dequeue", {"lease_seconds": 3600})
    assert without_numbers(run("status", node=address).stdout) == wording
    node.call("PUT", "/jobs/enqueue", [{}] * 2)
    assert without_numbers(run("status", node=address).stdout) == wording
    lines = node.call("GET", "/metrics").data.decode().splitlines()
    assert {'cqueue_capacity_used{limit="jobs"} 10', 'cqueue_capacity_allowed{limit="jobs"} 10'} <= set(lines)


def test_the_status_names_a_queue_that_refuses_a_batch_or_is_nearly_full(q: LocalQueue, wording) -> None:
    """Neither is said to be well."""
    q.configure_queue("default", max_depth=10)
    q.enqueue_many([{}] * 9)
    q.dequeue(lease_seconds=3600)
    assert run("status", node=q.address).stdout.splitlines()[0] == wording
    assert urllib3.request("PUT", f"http://{q.address}/jobs/enqueue", json=[{}] * 3, retries=False).status == 503
    assert run("status", node=q.address).stdout.splitlines()[0] == wording


def test_failed_jobs_that_have_succeeded_since_are_no_problem(q):
    q.enqueue_many([{}] * 20)
    for job in q.dequeue_many(20, lease_seconds=3600):
        q.fail(job, error="the database is away", retry_in_seconds=0)
    for job in q.dequeue_many(20, lease_seconds=3600):
        q.conclude(job)
    assert run("status", "--check", node=q.address).exit_code == 0


def test_the_status_begins_with_what_fails(q: LocalQueue, wording) -> None:
    """Then come the queues that need attention. The words are those of the web page."""
    assert run("status", node=q.address).stdout == wording
    q.enqueue_many([{"queue": "payments", "tags": {"release": "2.41.0"}}] * 5)
    jobs = q.dequeue_many(5, queue="payments", lease_seconds=3600)
    assert run("status", node=q.address).stdout == wording
    for job in jobs:
        q.fail(job, error=f"card {job.id} declined", retryable=False)
    q.enqueue(queue="mail")
    q.pause_queue("mail")
    title, payments, message, error, _, command, *mail, _, _ = run("status", node=q.address).stdout.splitlines()
    assert [title, without_numbers(payments), without_numbers(message)] == wording
    assert "release:2.41.0" in message
    assert (error, mail[-1]) == ("    card 5 declined", "    cqueue resume mail")
    found = run(*command.split()[1:], node=q.address)
    assert [row[0] for row in found.rows] == ["1", "2", "3", "4", "5"]
    [status] = run("status", "--json", node=q.address).values
    assert [each["queue"] for each in status["failing"]] == ["payments"]


def test_a_backlog_is_not_well_again_when_its_consumer_has_gone(q: LocalQueue, wording) -> None:
    """It is well while a slow rate limit explains why no job is taken."""
    q.enqueue_many([{}] * 3)
    q.conclude(q.dequeue())
    healthy = run("status", node=q.address).stdout
    assert healthy == wording
    q.advance(150)
    lines = run("status", node=q.address).stdout.splitlines()
    assert lines[::2] == wording
    q.configure_queue("default", rate_per_second=0.001)
    assert run("status", node=q.address).stdout == healthy


def test_a_job_whose_parent_was_purged_needs_attention_until_it_is_redriven(q: LocalQueue, wording) -> None:
    """A job that waits for a sound parent does not."""
    for _ in range(2):
        parent = q.enqueue(delay_seconds=3600)
        q.enqueue(depends_on=[parent.id], on_parent_failure="block", delay_seconds=3600)
    q.purge(1)
    _, _, line, _, command, _ = run("status", node=q.address).stdout.splitlines()
    assert line == wording
    assert [row[0] for row in run(*command.split()[1:], node=q.address).rows] == ["2"]
    q.redrive(2)
    assert run("status", node=q.address).stdout == wording


def test_expired_jobs_need_attention_until_they_are_purged(q: LocalQueue, wording) -> None:
    """The suggested command lists them."""
    q.enqueue_many([{"expires_in_seconds": 5}, {"expires_in_seconds": 5}, {"delay_seconds": 3600}])
    q.advance(10)
    _, _, line, _, command, _ = run("status", node=q.address).stdout.splitlines()
    assert line == wording
    assert [row[0] for row in run(*command.split()[1:], node=q.address).rows] == ["1", "2"]
    q.purge_many([1, 2])
    assert run("status", node=q.address).stdout == wording


def test_the_command_for_jobs_that_died_lists_those_that_were_counted(q: LocalQueue, wording) -> None:
    """Dead letters are among them. A job that died more than an hour ago is not."""
    q.configure_queue("default", max_attempts=1)
    for dead_letter_queue, seconds in (("", 7200), ("", 0), ("letters", 600)):
        q.configure_queue("default", dead_letter_queue=dead_letter_queue)
        q.enqueue()
        q.fail(q.dequeue(), error="broken")
        q.advance(seconds)
    _, _, line, error, _, command, dead, letters, _ = run("status", node=q.address).stdout.splitlines()
    assert error.strip() == "broken"
    assert (line, without_numbers(dead), letters) == wording
    assert [row[0] for row in run(*command.split()[1:], node=q.address).rows] == ["2", "3"]


def test_pausing_a_queue_without_jobs_names_the_one_that_is_meant(q: LocalQueue, wording) -> None:
    """Every name is valid, so it is paused nevertheless."""
    q.enqueue_many([{"queue": "payments-capture"}, {"queue": "mail"}])
    said = run("pause", "payment-capture", node=q.address)
    assert (said.exit_code, said.rows[0][7]) == (Exit.DONE, "paused")
    assert said.stderr == wording
    assert run("pause", "payments-capture", node=q.address).stderr == ""


@pytest.mark.parametrize(
    ("typed", "meant"), [("retry", "redrive"), ("jobs", "list"), ("workers", "consumers"), ("statu", "status")]
)
def test_an_unknown_command_is_refused_with_the_one_that_is_meant(typed: str, meant: str, wording) -> None:
    """By the names of other queues, or by similar letters."""
    said = run(typed)
    assert said.exit_code == Exit.USAGE
    assert said.stderr.splitlines()[-1] == wording


def test_a_failure_is_printed_with_its_id(q: LocalQueue) -> None:
    """As the last field, which selects its jobs."""
    q.enqueue_many([{"max_attempts": 1}] * 2)
    for job in q.dequeue_many(2):
        q.fail(job, error=f"order {job.id} not found")
    [row] = run("failures", node=q.address).rows
    assert run("redrive", "--failure", row[-1], "--yes", node=q.address).stdout == "2\n"


def test_without_a_majority_a_read_names_the_option_that_works(start_cluster: StartCluster) -> None:
    """After two seconds a message says so, too, and the read with the option succeeds."""
    cluster = start_cluster()
    leader = cluster.leader()
    kept, other = cluster.others(leader)
    kept.call("PUT", "/jobs/enqueue", {"queue": "mail"})
    for node in (leader, other):
        node.kill()
    said = run("stats", "--retry", 3, node=kept.url)
    assert said.exit_code in {Exit.UNAVAILABLE, Exit.UNKNOWN}
    _waiting, failed = said.stderr.splitlines()
    assert "--stale" in failed
    assert run("stats", "--stale", node=kept.url).rows[0][0] == "mail"


def test_an_old_backlog_behind_a_saturated_limit_is_well_and_its_jobs_name_the_holder(q, wording):
    q.configure_queue("default", key_max_in_progress=1)
    q.enqueue_many([{"limit_key": "ada"}] * 3)
    q.dequeue(lease_seconds=3600)
    q.advance(900)
    assert good(at(q, "status", "--check")).stdout == wording
    assert at(q, "explain", 3).rows[0][2] == wording


@pytest.mark.parametrize("key", ["fairness_key", "limit_key", "order_key", "shared_limit"])
def test_the_jobs_of_one_key_can_be_listed_and_cancelled(q, key):
    q.enqueue_many([{}, {key: "ada"}, {key: "bob"}])
    option = f"--{key.replace('_', '-')}"
    assert [row[0] for row in at(q, "list", option, "ada").rows] == ["2"]
    assert at(q, "cancel", "--queue", "default", option, "", "--yes").exit_code == Exit.USAGE
    good(at(q, "cancel", option, "ada", "--yes"))
    assert [job.status for job in q.iter_jobs()] == ["QUEUED", "CANCELLED", "QUEUED"]


@pytest.mark.parametrize("command", ["list", "failures"])
def test_a_list_in_a_pipe_says_that_it_is_cut(q, command):
    q.enqueue_many([{"type": "mail"}, {"type": "sms"}])
    for job in q.dequeue_many(2):
        q.fail(job)
    assert ("--limit" in at(q, command, "--limit", 1).stderr, at(q, command).stderr) == (True, "")


def test_a_comma_separates_the_queues_of_a_token_and_gets_a_warning_elsewhere(q, wording):
    assert '["mail", "sms"]' in run("token", "new", "--name", "a", "--role", "consumer", "--queues", "mail,sms").stderr
    said = at(q, "quota", "set", "mail,sms", "--max-bytes", "300KB")
    assert (said.rows[0][1], said.stderr) == ("300000", wording)
