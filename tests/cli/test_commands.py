"""The commands that add, process, inspect and manage jobs and queues, against a node."""

from __future__ import annotations

import json
import urllib.request
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from cqueue.cli.command import Exit
from cqueue.client.job_fields import Attribute
from cqueue.testing import LocalQueue
from tests.cli.running import at, good, run
from tests.harness.processes import Ports


def answered(q: LocalQueue, path: str) -> str:
    """The response of the node to `GET path`, as text."""
    with urllib.request.urlopen(f"http://{q.address}{path}") as answer:
        return str(answer.read().decode()).rstrip("\n")


def test_a_payload_is_sent_as_typed(q: LocalQueue) -> None:
    """White space and large numbers stay the same, because the JSON is not decoded and encoded again."""
    payload = '{"b": 1,  "a": 123456789012345678901234567890}'
    assert good(at(q, "enqueue", payload)).stdout == "1\n"
    assert f'"payload":{payload}' in good(at(q, "show", 1, "--json")).stdout


def test_a_payload_can_be_missing_a_text_or_read_from_stdin(q: LocalQueue) -> None:
    """A missing one is null. With `--text` no JSON quotes are needed."""
    good(at(q, "enqueue"))
    good(at(q, "enqueue", "--text", 'say "hi"'))
    good(at(q, "enqueue", "-", stdin='[1, "two"]'))
    assert [job.payload for job in q.iter_jobs()] == [None, 'say "hi"', [1, "two"]]


def test_a_payload_that_is_not_json_is_refused_before_a_request_is_sent(q: LocalQueue) -> None:
    """The message suggests `--text`."""
    said = at(q, "enqueue", "hello")
    assert said.exit_code == Exit.USAGE
    assert "--text" in said.stderr
    assert q.stats().total == 0


def test_every_option_of_enqueue_reaches_the_job(q: LocalQueue) -> None:
    """Each option sets the field of the same name."""
    options = "--queue mail --type receipt --priority 7 --delay-seconds 60 --expires-in-seconds 600 --lease-seconds 9"
    more = "--max-attempts 2 --unique-key k --unique-scope queued --tag a:1 --tag b:x:y"
    keys = "--fairness-key ann --limit-key smtp --order-key letters"
    words = [*options.split(), *more.split(), *keys.split(), "--attribute", "language:de:1"]
    assert good(at(q, "enqueue", "1", *words, "--json")).values == [{"id": 1}]

    job = q.get(1)
    assert (job.queue, job.type, job.priority, job.status, job.max_attempts) == ("mail", "receipt", 7, "SCHEDULED", 2)
    assert (job.unique_key, job.tags) == ("k", {"a": "1", "b": "x:y"})
    assert (job.fairness_key, job.limit_key, job.order_key) == ("ann", "smtp", "letters")
    assert job.attributes == {"language": Attribute("String", "de:1")}
    assert ["attributes", '{"language":{"data_type":"String","value":"de:1"}}'] in good(at(q, "show", 1)).rows
    assert job.expires_at is not None


def test_enqueue_adds_a_job_that_depends_on_others(q: LocalQueue, wording) -> None:
    """`--depends-on` takes ids separated by commas and is repeatable; `explain` prints the ids."""
    good(at(q, "enqueue", 1, 2, 3))
    good(at(q, "enqueue", "--depends-on", "3,1", "--depends-on", 2, "--on-parent-failure", "run"))
    job = q.get(4)
    assert (job.status, job.depends_on, job.on_parent_failure) == ("BLOCKED", (3, 1, 2), "run")
    assert at(q, "enqueue", "--depends-on", "1,x").exit_code == Exit.USAGE
    assert at(q, "enqueue", "--depends-on", 99).exit_code == Exit.REFUSED
    assert good(at(q, "explain", 4)).rows[0][2] == wording


def test_several_payloads_are_added_as_a_whole_or_not_at_all(q: LocalQueue) -> None:
    """The command prints one id per line, in order."""
    assert good(at(q, "enqueue", 1, 2, 3)).rows == [["1"], ["2"], ["3"]]
    assert good(at(q, "enqueue", 4, 5, "--json")).values == [{"id": 4}, {"id": 5}]
    assert at(q, "enqueue", 6, 7, "--priority", -1).exit_code == Exit.REFUSED
    assert q.stats().total == 5


def test_a_duplicate_is_reported_with_exit_code_0(q: LocalQueue, wording) -> None:
    """The command prints the id of the job that holds the unique key."""
    good(at(q, "enqueue", "--unique-key", "k"))
    said = at(q, "enqueue", "--unique-key", "k")
    assert (said.exit_code, said.stdout) == (Exit.DONE, "1\n")
    assert said.stderr == wording
    assert good(at(q, "enqueue", "--unique-key", "k", "--json")).values == [{"id": 1, "duplicate": True}]


def test_a_waiting_duplicate_can_get_the_new_payload(q: LocalQueue, wording) -> None:
    """With `--unique-replace`; the output says so."""
    debounce = ["--unique-key", "k", "--delay-seconds", 60, "--unique-replace", "--unique-max-wait-seconds", 600]
    good(at(q, "enqueue", 1, *debounce))
    said = at(q, "enqueue", 2, *debounce)
    assert (said.exit_code, said.stdout) == (Exit.DONE, "1\n")
    assert said.stderr == wording
    assert q.get(1).payload == 2
    replaced = {"id": 1, "duplicate": True, "replaced": True}
    assert good(at(q, "enqueue", 3, *debounce, "--json")).values == [replaced]
    assert good(at(q, "enqueue", 4, 5, *debounce, "--json")).values == [replaced, replaced]


def test_a_repeated_enqueue_with_an_idempotency_key_adds_one_job(q: LocalQueue) -> None:
    """Both commands print its id."""
    for _ in range(2):
        assert good(at(q, "enqueue", "--idempotency-key", "once")).stdout == "1\n"


def test_dequeue_prints_a_job_as_tab_separated_fields(q: LocalQueue) -> None:
    """Id, lease token, type, queue and payload."""
    q.enqueue({"n": 1}, type="A", queue="mail", tags={"t": "1"})
    wish = "--queue mail --type A --tag t:1 --lease-seconds 60 --consumer me"
    assert good(at(q, "dequeue", *wish.split())).rows == [["1", "1", "A", "mail", '{"n":1}']]
    assert q.get(1).consumer == "me"


def test_dequeue_takes_jobs_from_queues_by_weight(q: LocalQueue) -> None:
    """The default weight is 1. A slash separates the weight, because queue names cannot contain one."""
    for queue in ("urgent", "a=3,b:2"):
        q.enqueue_many([{"queue": queue}] * 9)
    taken = at(q, "dequeue", "--queue", "urgent/5", "--queue", "a=3,b:2", "--count", 6)
    assert Counter(row[3] for row in taken.rows) == {"urgent": 5, "a=3,b:2": 1}
    assert at(q, "dequeue", "--queue", "a=3,b:2/1000").rows[0][3] == "a=3,b:2"


@pytest.mark.parametrize("queue", ["mail/0", "mail/1001", "mail/", "mail/x", "mail/1/2", "/1", ""])
@pytest.mark.parametrize("command", [("dequeue",), ("work", "true")])
def test_an_invalid_queue_weight_is_refused(queue: str, command: tuple[str, ...], wording) -> None:
    """Before a request is sent. The message names the option."""
    said = run(*command[:1], "--queue", queue, *command[1:], node="127.0.0.1:1")
    assert said.exit_code == Exit.USAGE
    assert said.stderr.splitlines()[-1] == wording


def test_dequeue_exits_with_code_66_if_there_is_no_job(q: LocalQueue, wording) -> None:
    """With and without `--count`. Stdout is empty."""
    for words in (["dequeue"], ["dequeue", "--count", "3", "--json"]):
        said = at(q, *words)
        assert (said.exit_code, said.stdout, said.stderr) == (Exit.NOTHING, "", wording)


def test_json_of_one_item_is_the_response_of_the_node(q: LocalQueue) -> None:
    """Byte for byte."""
    q.enqueue({"a": 1.50})
    q.enqueue()
    assert good(at(q, "dequeue", "--json")).stdout.rstrip("\n") == answered(q, "/jobs/1")
    assert good(at(q, "show", 1, "--json")).stdout.rstrip("\n") == answered(q, "/jobs/1")
    assert good(at(q, "show", 1, "--history", "--json")).stdout.rstrip("\n") == answered(q, "/jobs/1/history")
    assert good(at(q, "explain", 2, "--json")).stdout.rstrip("\n") == answered(q, "/jobs/2/explain")
    assert good(at(q, "stats", "--json")).stdout.rstrip("\n") == answered(q, "/jobs/stats")
    assert good(at(q, "queues", "default", "--json")).values[0].keys() == q_json(q, "/queues/default").keys()


def q_json(q: LocalQueue, path: str) -> Any:
    """The response of the node to `GET path`, decoded."""
    return json.loads(answered(q, path))


def test_json_of_a_list_has_one_item_per_line(q: LocalQueue) -> None:
    """Each item is as in the response of the node."""
    q.enqueue_many([{"payload": n, "queue": "mail"} for n in range(3)])
    q.enqueue()
    assert good(at(q, "list", "--json")).values == q_json(q, "/jobs")["jobs"]
    assert [queue["name"] for queue in good(at(q, "queues", "--json")).values] == ["default", "mail"]
    assert [job["payload"] for job in good(at(q, "dequeue", "--count", 5, "--queue", "mail", "--json")).values] == [
        0,
        1,
        2,
    ]


@pytest.mark.parametrize(
    ("words", "status"),
    [
        (["conclude", "{job}", "--result", "[true]"], "CONCLUDED"),
        (["fail", "{job}", "--error", "no", "--retry-in-seconds", "5"], "SCHEDULED"),
        (["fail", "{job}", "--dead"], "DEAD"),
        (["release", "{job}"], "QUEUED"),
        (["release", "{job}", "--delay-seconds", "5"], "SCHEDULED"),
        (["extend", "{job}", "--lease-seconds", "60"], "IN_PROGRESS"),
        (["end-lease", "{job}", "--in-seconds", "60"], "IN_PROGRESS"),
        (["end-lease", "{job}"], "QUEUED"),
    ],
    ids=["conclude", "fail", "fail for good", "release", "release later", "extend", "end lease later", "end lease"],
)
@pytest.mark.parametrize("named", ["{id}", "{id}:{token}"])
def test_a_held_job_is_changed_with_or_without_its_lease_token(
    q: LocalQueue, words: list[str], status: str, named: str
) -> None:
    """The command prints its id and new status."""
    q.enqueue()
    job = q.dequeue()
    assert job is not None
    spoken = [word.format(job=named.format(id=job.id, token=job.lease_token)) for word in words]
    assert good(at(q, *spoken)).rows == [["1", status]]
    assert q.get(1).status == status


def test_a_lost_lease_is_refused(q: LocalQueue) -> None:
    """With exit code 1 and the message of the node."""
    q.enqueue()
    q.dequeue()
    said = at(q, "conclude", "1:99")
    assert (said.exit_code, said.stdout) == (Exit.REFUSED, "")
    assert said.stderr.endswith("(lease_lost)\n")


def test_conclude_exits_with_code_1_if_one_of_many_jobs_is_refused(q: LocalQueue) -> None:
    """The others are concluded. The command prints a line for each."""
    q.enqueue_many([{}, {}])
    q.dequeue_many(2)
    said = at(q, "conclude", "1", "2", "9", "--result", "7")
    assert said.exit_code == Exit.REFUSED
    assert said.rows == [["1", "CONCLUDED"], ["2", "CONCLUDED"], ["9", "not_found"]]
    assert q.get(2).result == 7
    assert good(at(q, "conclude", "1", "2", "--json")).values == [
        {"id": 1, "status": "CONCLUDED"},
        {"id": 2, "status": "CONCLUDED"},
    ]


def test_ids_are_read_from_stdin(q: LocalQueue) -> None:
    """From the first word of each line, so that it can be the output of another command."""
    q.enqueue_many([{}, {}, {}])
    q.dequeue_many(3)
    listed = good(at(q, "list")).stdout
    assert [row[1] for row in good(at(q, "release", "-", stdin=listed)).rows] == ["QUEUED"] * 3


@pytest.mark.parametrize("word", ["x", "0", "-1", "1:", "1:x", "9223372036854775808", "\uff11"])
def test_an_invalid_id_is_wrong_usage(word: str, wording) -> None:
    """The message names it, and no request is sent."""
    said = run("conclude", "--", word)
    assert said.exit_code == Exit.USAGE
    assert said.stderr.splitlines()[-1] == wording


def test_jobs_are_cancelled_redriven_and_purged_by_id(q: LocalQueue) -> None:
    """A single job needs no confirmation. `purge` prints nothing."""
    q.enqueue_many([{}, {}])
    job = q.dequeue()
    assert job is not None
    q.fail(job, retryable=False)
    assert good(at(q, "redrive", 1)).rows == [["1", "QUEUED"]]
    assert good(at(q, "cancel", 2)).rows == [["2", "CANCELLED"]]
    assert good(at(q, "purge", 2)).stdout == ""
    assert at(q, "show", 2).exit_code == Exit.REFUSED
    assert q.stats().total == 1


def test_a_job_waits_for_an_answer_and_starts_again_from_a_step(q: LocalQueue, wording) -> None:
    """The answer is JSON, or a text. `show` prints for what the job waits, and its steps as JSON."""
    q.enqueue()
    q.dequeue()
    assert good(at(q, "release", 1, "--wait-for", "approval")).rows == [["1", "SCHEDULED"]]
    assert ["waiting_for", "approval"] in good(at(q, "show", 1)).rows
    assert good(at(q, "explain", 1)).rows[0][2] == wording
    refused = at(q, "answer", 1, "approval", "yes")
    assert (refused.exit_code, refused.stderr.splitlines()[-1]) == (2, wording)
    assert good(at(q, "answer", 1, "approval", "true")).rows == [["1", "QUEUED"]]
    assert good(at(q, "answer", 1, "note", "--text", "yes", "--json")).values[0]["steps"][1]["value"] == "yes"
    assert good(at(q, "show", 1)).rows[-2:] == [["step approval", "true"], ["step note", '"yes"']]
    good(at(q, "update", 1, "--from-step", "note"))
    assert [step.name for step in q.get(1).steps] == ["approval"]
    good(at(q, "cancel", 1))
    good(at(q, "redrive", 1, "--from-step", "approval"))
    assert q.get(1).steps == ()


def test_an_ignored_answer_is_reported(q: LocalQueue, wording) -> None:
    """By id and by filter."""
    q.enqueue(unique_key="order-1")
    assert at(q, "answer", 1, "paid", "true").stderr == ""
    for which in ([1], ["--unique-key", "order-1"]):
        assert at(q, "answer", *which, "paid", "true").stderr == wording
    assert q.answer_many([1], "paid", value=True)[0].repeated_answers == 1


def test_a_job_is_answered_by_its_unique_key(q: LocalQueue) -> None:
    """An answer that no job takes is an error. An update by a filter says how to reach the job."""
    q.enqueue(unique_key="order-1")
    q.release(q.dequeue(), wait_for="paid")
    assert "--waiting-for" in at(q, "update", "--queue", "default", "--delay-seconds", 0, "--yes").stderr
    for which, exit_code in (([], 2), (["--unique-key", "order-2"], 1), (["--unique-key", "order-1"], 0)):
        assert at(q, "answer", *which, "paid", "true").exit_code == exit_code
    assert (q.get(1).status, q.get(1).steps[0].value) == ("QUEUED", True)


def test_jobs_are_cancelled_redriven_and_purged_by_filter(q: LocalQueue) -> None:
    """The commands print the number of matching jobs."""
    q.enqueue_many([{"queue": "mail", "type": "A", "tags": {"t": "1"}}, {"queue": "mail"}, {}])
    assert good(at(q, "cancel", "--queue", "mail", "--type", "A", "--tag", "t:1", "--yes")).stdout == "1\n"
    assert good(at(q, "cancel", "--created-before", "2999-01-01T00:00:00Z", "--yes", "--json")).values == [
        {
            "matched": 2,
            "done": True,
            "refused": {},
            "cancelled_dependents": 0,
            "skipped_children": 0,
            "repeated_answers": 0,
            "kept_answers": {},
            "repeated_steps": {},
            "receivers": None,
            "cancelled_descendants": 0,
            "started_cleanups": 0,
            "left_descendants": 0,
        }
    ]
    assert good(at(q, "purge", "--status", "CANCELLED", "--yes")).stdout == "3\n"
    assert good(at(q, "redrive", "--queue", "mail", "--yes")).stdout == "0\n"


def test_a_cancel_tells_how_many_dependents_it_cancels(q: LocalQueue, wording) -> None:
    """On stderr, so that the rows stay the same."""
    q.enqueue_many([{}, *({"queue": "later", "depends_on": [{"position": 0}]} for _ in range(2))])
    for words in ((1,), (1, 2, "--yes"), ("--queue", "default", "--yes")):
        said = at(q, "cancel", *words)
        assert (said.exit_code, said.stderr) == (Exit.DONE, wording)
        q.redrive_many([1, 2])


def test_dead_letters_return_with_a_redrive_of_their_queue(q: LocalQueue) -> None:
    """A job that was cancelled needs its status or its id."""
    q.configure_queue("mail", dead_letter_queue="mail-dead")
    q.enqueue_many([{"queue": "mail"}, {"queue": "mail"}])
    q.fail(q.dequeue(queue="mail") or 0, retryable=False)
    q.cancel(2)
    assert good(at(q, "redrive", "--queue", "mail", "--yes")).stdout == "1\n"
    assert q.get(1).queue == "mail"
    assert good(at(q, "redrive", "--queue", "mail", "--status", "CANCELLED", "--yes")).stdout == "1\n"


def test_an_update_can_leave_values_to_the_queue_again(q: LocalQueue, wording) -> None:
    """A value and its reset exclude each other."""
    q.enqueue(max_attempts=9, lease_seconds=9)
    good(at(q, "update", 1, "--lease-seconds", 20, "--reset", "max-attempts"))
    assert q.get(1).max_attempts == 5
    said = at(q, "update", 1, "--max-attempts", 3, "--reset", "max-attempts")
    assert (said.exit_code, said.stderr.splitlines()[-1]) == (Exit.USAGE, wording)


def test_purge_deletes_jobs_in_progress_with_force(q: LocalQueue) -> None:
    """One, several, and all that match."""
    q.enqueue_many([{}] * 5)
    q.dequeue_many(5)
    assert at(q, "purge", 1).exit_code == Exit.REFUSED
    good(at(q, "purge", 1, "--force"))
    good(at(q, "purge", 2, 3, "--force", "--yes"))
    assert good(at(q, "purge", "--queue", "default", "--force", "--yes")).stdout == "2\n"
    assert q.stats().total == 0


def test_jobs_move_to_another_queue(q: LocalQueue) -> None:
    """With `--to-queue`, and to the dead-letter queue that is set with `configure`."""
    rows = good(at(q, "configure", "mail", 'dead_letter_queue="mail-dead"', 'labels={"team":"ada"}')).rows
    assert ["dead_letter_queue", "mail-dead"] in rows
    assert ["labels", '{"team":"ada"}'] in rows
    q.enqueue(queue="mail", max_attempts=1)
    good(at(q, "dequeue", "--queue", "mail"))
    good(at(q, "fail", 1))
    assert ["dead_letter_source", "mail"] in good(at(q, "show", 1)).rows
    assert good(at(q, "update", "--queue", "mail-dead", "--to-queue", "mail", "--yes")).stdout == "1\n"
    assert q.get(1).queue == "mail"


def test_waiting_jobs_are_changed_by_id_or_by_filter(q: LocalQueue, wording) -> None:
    """Each option sets the field of the same name. `--tag` selects jobs, `--set-tag` changes them."""
    q.enqueue_many([{"delay_seconds": 60, "tags": {"a": "1"}}, {"tags": {"a": "1"}}, {"queue": "mail"}])
    values = '--payload {"n":1} --priority 7 --delay-seconds 0 --expires-in-seconds 600 --max-attempts 2 --set-tag b:2'
    assert good(at(q, "update", 1, *values.split(), "--backoff", '{"kind": "fixed"}')).rows == [["1", "QUEUED"]]
    job = q.get(1)
    assert (job.payload, job.priority, job.max_attempts, job.tags) == ({"n": 1}, 7, 2, {"b": "2"})
    assert job.expires_at is not None
    assert good(at(q, "update", "--tag", "a:1", "--no-tags", "--run-at", "2999-01-01T00:00:00Z", "--yes")).rows == [
        ["1"]
    ]
    assert (q.get(2).tags, q.get(2).status) == ({}, "SCHEDULED")
    assert good(at(q, "update", 1, 3, "--priority", 9, "--yes")).rows == [["1", "QUEUED"], ["3", "QUEUED"]]
    for words in ([], ["--no-tags", "--set-tag", "a:1"], ["--payload", "x"]):
        said = at(q, "update", 1, *words)
        assert (said.exit_code, said.stderr.splitlines()[-1]) == (Exit.USAGE, wording)


@pytest.mark.parametrize("words", [["cancel"], ["redrive"], ["purge"], ["update", "--priority", "7"]])
def test_bulk_commands_need_yes_without_a_terminal(q: LocalQueue, words: list[str]) -> None:
    """The message names the missing option, and no job changes."""
    q.enqueue()
    for which in (["--queue", "default"], ["1", "2"]):
        said = at(q, *words, *which)
        assert said.exit_code == Exit.USAGE
        assert "--yes" in said.stderr
    assert (q.get(1).status, q.get(1).priority) == ("QUEUED", 500)


def test_bulk_commands_take_either_ids_or_a_filter(q: LocalQueue) -> None:
    """A command with neither is refused: it does not apply to all jobs."""
    assert at(q, "purge", 1, "--queue", "mail", "--yes").exit_code == Exit.USAGE
    assert at(q, "purge", "--yes").exit_code == Exit.USAGE


def test_list_prints_matching_jobs_up_to_its_limit(q: LocalQueue) -> None:
    """With `--all`, it prints all of them, from several pages."""
    q.enqueue_many([{"payload": n, "type": "A"} for n in range(1_200)])
    q.enqueue()
    assert len(at(q, "list").rows) == 50
    assert len(at(q, "list", "--limit", 1_100).rows) == 1_100
    assert len(good(at(q, "list", "--all", "--type", "A", "--status", "queued")).rows) == 1_200
    assert good(at(q, "list", "--status", "DEAD")).rows == []
    first = at(q, "list", "--limit", 1, "--stale").rows[0]
    assert (first[:5], first[6]) == (["1", "QUEUED", "default", "A", "0"], "0")


def test_list_finds_jobs_by_text_and_shows_their_errors(q: LocalQueue) -> None:
    """Or prints only how many there are."""
    q.enqueue_many([{"payload": "Order 4711"}, {"payload": "order 12"}, {"tags": {"to": "ada"}}])
    good(at(q, "dequeue"))
    good(at(q, "fail", 1, "--error", "Traceback (most recent call last):\n  File\nValueError: no card"))
    assert [row[0] for row in good(at(q, "list", "--text", "order", "--newest")).rows] == ["2", "1"]
    assert [row[6] for row in good(at(q, "list", "--errors")).rows] == ["ValueError: no card", "", ""]
    assert good(at(q, "list", "--text", "order", "--count")).stdout == "2\n"
    assert good(at(q, "list", "--tag-value", "ada", "--count", "--json")).values == [{"matched": 1}]
    assert good(at(q, "cancel", "--text", "4711", "--yes")).stdout == "1\n"


def test_list_escapes_control_characters_in_payloads(q: LocalQueue) -> None:
    """Otherwise a payload could add lines and columns, or control the terminal."""
    q.enqueue("a\tb\n\x1b[31m")
    (row,) = good(at(q, "list")).rows
    assert row[6] == r"a\tb\n\x1b[31m"


def test_show_prints_the_fields_of_a_job(q: LocalQueue) -> None:
    """One per line, with its progress and failed attempts. `--history` prints its changes."""
    q.enqueue({"n": 1})
    job = q.dequeue()
    assert job is not None
    q.progress(job, percent=40, note="half")
    assert ["progress", "40 % half"] in good(at(q, "show", 1)).rows
    q.fail(job, error="no mailbox")
    shown = dict(good(at(q, "show", 1)).rows)
    assert (shown["payload"], shown["status"]) == ('{"n":1}', "SCHEDULED")
    assert "no mailbox" in shown["attempt 1"]
    assert [row[1] for row in good(at(q, "show", 1, "--history")).rows] == ["enqueue", "hand_out", "retry"]


def test_show_leaves_out_a_cleared_note(q: LocalQueue) -> None:
    q.enqueue()
    job = q.dequeue()
    assert job is not None
    q.progress(job, note="Allow the refund?")
    q.progress(job, note="")
    assert "progress" not in good(at(q, "show", 1)).stdout
    q.progress(job, percent=0)
    assert ["progress", "0 %"] in good(at(q, "show", 1)).rows


def test_log_prints_the_lines_of_a_job(q: LocalQueue, wording) -> None:
    """Each with its time and attempt."""
    q.enqueue()
    job = q.dequeue()
    assert job is not None
    for _ in range(3):
        q.progress(job, log=["one", "two\t2"] * 50)
    said = at(q, "log", 1)
    assert (said.exit_code, said.stderr) == (Exit.DONE, wording)
    assert len(said.rows) == 200
    assert said.rows[-1][1:] == ["1", r"two\t2"]
    assert good(at(q, "log", 1, "--json")).stdout.rstrip("\n") == answered(q, "/jobs/1/log")


def test_show_waits_up_to_the_given_time_for_a_job_to_finish(q: LocalQueue) -> None:
    """Then it prints the job as it is."""
    q.enqueue()
    assert good(at(q, "show", 1, "--wait", 0.01, "--json")).values[0]["status"] == "QUEUED"


def test_explain_prints_why_a_job_is_not_running(q: LocalQueue, wording) -> None:
    """As a sentence, not as the code of the reason."""
    q.enqueue_many([{"type": "T"}, {"type": "T", "order_key": "k"}, {"delay_seconds": 60}, {"order_key": "k"}])
    whys = [row[2] for row in good(at(q, "explain", 1, 2, 3, 4)).rows]
    assert whys == wording
    q.dequeue()
    q.enqueue(type="T")
    whys = [row[2] for row in good(at(q, "explain", 2, 5)).rows]
    assert whys == wording
    q.enqueue(queue="mail")
    [[*_, why, _]] = good(at(q, "explain", 6)).rows
    assert why == wording


def test_graph_prints_one_job_per_line_without_a_terminal(q: LocalQueue) -> None:
    """With `--json`, it prints the response of the node."""
    q.enqueue_many([{"type": "a"}, {"type": "b", "depends_on": [{"position": 0}]}])
    assert good(at(q, "graph", 2)).rows == [["1", "QUEUED", "a", "default", ""], ["2", "BLOCKED", "b", "default", "1"]]
    assert good(at(q, "graph", 2, "--json")).stdout.rstrip("\n") == answered(q, "/jobs/2/graph")
    assert at(q, "graph", 99).exit_code == Exit.REFUSED


def test_graph_and_explain_show_how_far_the_children_are(q: LocalQueue, wording) -> None:
    """And which of them have failed."""
    q.enqueue(type="whole")
    q.release(q.dequeue(), enqueue=[{"type": "part"}] * 3, children="parts")
    q.conclude(q.dequeue())
    q.fail(q.dequeue(), retryable=False)
    assert good(at(q, "explain", 1)).rows[0][2] == wording
    shown = dict(good(at(q, "show", 1)).rows)
    assert (shown["children parts"], "run_at" in shown) == (wording, False)
    assert [row[0] for row in good(at(q, "list", "--parent-id", 1, "--status", "DEAD")).rows] == ["3"]
    good(at(q, "pause", "default"))
    assert good(at(q, "explain", 1)).rows[0][2] == wording
    graph = good(at(q, "graph", 2)).rows
    assert [row[5:] for row in graph] == [["", wording], *[["1", ""]] * 3]


def test_header_names_the_columns_once_without_a_terminal(q: LocalQueue, wording) -> None:
    """Only if it is asked for: scripts read every line as data. JSON has names already."""
    q.enqueue_many([{}] * 3)
    assert good(at(q, "stats")).rows[0][0] == "default"
    assert good(at(q, "stats", "--header")).rows[0][0] == "queue"
    listed = good(at(q, "list", "--header")).rows
    assert [row[0] for row in listed] == ["id", "1", "2", "3"]
    assert good(at(q, "consumers", "--header")).rows == wording
    assert len(good(at(q, "list", "--header", "--json")).values) == 3


def test_jobs_are_counted_by_queue_and_status(q: LocalQueue) -> None:
    """The last line has the totals."""
    q.enqueue_many([{"queue": "a"}, {"queue": "b"}])
    assert [row[:4] for row in good(at(q, "stats")).rows] == [
        ["a", "0", "0", "1"],
        ["b", "0", "0", "1"],
        ["total", "0", "0", "2"],
    ]


def test_a_number_that_python_cannot_represent_is_printed_as_sent(q: LocalQueue) -> None:
    """It neither ends a list nor keeps a consumer from taking the job."""
    odd = ["1e400", "9" * 5_001]
    good(at(q, "enqueue", *odd, "1"))
    assert [row[6] for row in good(at(q, "list")).rows] == [*odd, "1"]
    assert dict(good(at(q, "show", 1)).rows)["payload"] == "1e400"
    assert [row[4] for row in good(at(q, "dequeue", "--count", 3)).rows] == [*odd, "1"]
    good(at(q, "conclude", 1, "--result", "[1e400]"))
    assert dict(good(at(q, "show", 1)).rows)["result"] == "[1e400]"


def test_json_output_escapes_control_characters(q: LocalQueue) -> None:
    """The value stays the same. Some terminals treat U+009B as the start of an escape sequence."""
    payload = "\x9b31m\x7f\u202e\u2028é"
    q.enqueue(payload)
    said = good(at(q, "show", 1, "--json"))
    assert said.stdout.rstrip("\n").isprintable()
    assert "é" in said.stdout
    assert said.values[0]["payload"] == payload


def test_error_messages_escape_control_characters(q: LocalQueue, tmp_path: Path) -> None:
    """Those from a node, and those about arguments."""
    file = tmp_path / "jobs.ndjson"
    file.write_text('{"\\u001b[31m\\u009bx": 1}\n')
    for words in (["enqueue", "--file", file], ["show", "\x1b[31m"], ["configure", "mail", "\x1b[31m=1"], ["\x1b[31m"]):
        said = at(q, *words)
        assert said.exit_code != 0
        assert r"\x1b[31m" in said.stderr
        assert said.stderr.replace("\n", "").isprintable()


def test_an_argument_that_is_not_utf8_is_refused(q: LocalQueue, wording) -> None:
    """Python decodes its invalid bytes to surrogates."""
    for words in (["enqueue", "--text", "caf\udce9"], ["enqueue", "--queue", "caf\udce9"]):
        said = at(q, *words)
        assert said.exit_code == Exit.USAGE
        assert said.stderr.splitlines()[-1] == wording


def test_cluster_commands_use_the_next_node_if_one_is_unreachable(q: LocalQueue, ports: Ports, wording) -> None:
    """Except `cluster bootstrap`, which compares all of them."""
    nodes = f"http://127.0.0.1:{ports.reserve()},{q.address}"
    assert run("cluster", "status", node=nodes).exit_code == Exit.DONE
    said = run("cluster", "bootstrap", "--force", "--yes", node=nodes)
    assert (said.exit_code, said.stderr) == (Exit.UNAVAILABLE, wording)


def test_show_shortens_the_values_of_steps(q: LocalQueue, wording) -> None:
    """Those of one job can have a megabyte."""
    q.answer(q.enqueue(), "page", "x" * 1_000)
    name, value = good(at(q, "show", 1)).rows[-1]
    assert (name, value.replace("x" * 199, "<199 characters>")) == ("step page", wording)


def test_a_repeated_enqueue_of_several_payloads_with_an_idempotency_key_adds_them_once(q: LocalQueue) -> None:
    for _ in range(2):
        assert good(at(q, "enqueue", 4, 5, "--idempotency-key", "once")).stdout == "1\n2\n"


@pytest.mark.parametrize("verb", ["cancel", "purge"])
def test_an_empty_list_of_ids_on_stdin_does_not_select_the_jobs_of_a_filter(q: LocalQueue, verb: str) -> None:
    q.enqueue()
    said = run(verb, "--queue", "default", "--yes", "-", node=q.address, stdin="")
    assert ("stdin has no job IDs" in said.stderr, q.get(1).status) == (True, "QUEUED")
