"""What a newcomer is likely to type gets a message with its remedy."""

import pytest
import urllib3

from cqueue import App, context
from cqueue.text.cron_steps import why_too_often
from tests.cli.running import at, good


def failed(q, **options):
    """The id of a job that has failed once."""
    job_id = q.enqueue({}, type="mail").id
    q.fail(q.dequeue(), error="mailbox full", **options)
    return job_id


def test_list_takes_the_status_that_it_prints(q):
    retrying = failed(q, retry_in_seconds=3600)
    q.enqueue({}, delay_seconds=3600)
    assert [row[0] for row in good(at(q, "list", "--status", "retrying")).rows] == [str(retrying)]
    assert good(at(q, "list", "--status", "PARKED")).rows == []


def test_a_printed_status_goes_with_no_other_status(q):
    said = at(q, "list", "--status", "RETRYING", "--status", "DEAD")
    assert said.exit_code == 2
    assert "--status RETRYING cannot be combined" in said.stderr


def test_redrive_says_how_to_run_a_retrying_job_now(q):
    job_id = failed(q, retry_in_seconds=3600)
    assert "cqueue update ID --run-now" in at(q, "redrive", job_id).stderr
    said = at(q, "redrive", "--status", "RETRYING", "--yes")
    assert (said.exit_code, "cqueue update --retrying --run-now" in said.stderr) == (0, True)
    at(q, "update", "--retrying", "--run-now", "--yes")
    assert q.dequeue().id == job_id


def test_run_now_fails_if_all_its_jobs_sleep(q):
    app = App(q.address)
    nap = app.task(name="nap")(lambda: context().sleep("nap", 3600))
    first, second, delayed = nap.enqueue().id, nap.enqueue().id, q.enqueue(delay_seconds=3600).id
    q.run_due(app)
    selections = [(first,), (first, second), (first, delayed)]
    assert [at(q, "update", *ids, "--run-now", "--yes").exit_code for ids in selections] == [1, 1, 0]
    assert (q.get(first).status, q.get(delayed).status) == ("SCHEDULED", "QUEUED")


def test_explain_gives_the_error_and_the_next_step_of_a_dead_job(q):
    job_id = failed(q, retryable=False)
    assert f"mailbox full; after a fix, run `cqueue redrive {job_id}`" in at(q, "explain", job_id).stdout


def test_configure_warns_of_a_name_only_if_a_similar_queue_has_jobs(q):
    q.enqueue({}, queue="mail")
    said = at(q, "configure", "mails", "rate_per_second=1")
    assert (said.exit_code, said.stderr) == (0, "warning: the queue mails has never had a job; did you mean mail?\n")
    good(at(q, "configure", "reports", "rate_per_second=1"))
    good(at(q, "configure", "mail", "rate_per_second=1"))


@pytest.mark.parametrize("cron", ["*/60 * * * *", "0 */24 * * *", "5-50/15 * */2 * 1-5", "@daily", ""])
def test_a_cron_step_within_its_range_gets_no_warning(cron):
    assert why_too_often(cron) is None


@pytest.mark.parametrize("cron", ["*/90 * * * *", "0 */48 * * *"])
def test_a_cron_step_beyond_its_range_gets_a_warning_and_its_schedule(q, cron):
    said = at(q, "schedule", "set", "sync", "--cron", cron)
    assert (said.exit_code, "use every_seconds" in said.stderr) == (0, True)
    assert q.get_schedule("sync").cron == cron


def test_a_task_with_a_cron_step_beyond_its_range_is_refused():
    with pytest.raises(ValueError, match=r"sync: .* does not wait 48 hours.* use every_seconds"):
        App().task(name="sync", cron="0 */48 * * *")(lambda: None)


@pytest.mark.parametrize("body", ["{payload: 1}", "'{payload:1}'"])
def test_json_whose_quotes_a_shell_has_removed_gets_the_remedy(q, body):
    headers = {"Content-Type": "application/json"}
    response = urllib3.request("PUT", f"http://{q.address}/jobs/enqueue", body=body, headers=headers)
    assert (response.status, "curl -d @FILE" in response.json()["detail"]) == (400, True)


def test_the_status_says_that_jobs_are_only_in_memory_and_sees_no_problem(q):
    said = at(q, "status", "--check")
    assert (said.exit_code, "only in memory" in said.stdout) == (0, True)
