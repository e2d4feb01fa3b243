"""Messages queue in their job, count once, and pass to the job that takes over the unique key."""

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_4, V1_5, fingerprint, level_of
from cqueue.server.core.types.jobs import Options, Unique
from cqueue.server.core.types.queries import Diagnose
from cqueue.server.core.types.results import Refusal
from tests.server.core.driver import Driver, is_sound

KEY = Unique("ann")
SUCCESSOR = ops.NewJob("chat", b"null", options=Options(unique=KEY))
OTHER = ops.NewJob("audit", b"null")


def by_key(message_id, name="say", value=b"1", **fields):
    return ops.SendMessage("default", "ann", name, value, message_id, **fields)


def by_id(message_id, job_id=1):
    return ops.AnswerStep([job_id], "say", b"1", message_id=message_id)


def send(queue, message):
    """The code of the refusal, "repeated" or "stored"."""
    [result] = queue.perform(message)
    outcome = result if isinstance(result, Refusal) else result.outcomes[0]
    if isinstance(outcome, Refusal):
        return outcome.code
    return "repeated" if outcome.repeated else "stored"


def ids_in(queue, job_id):
    return [(name, step.message_id) for name, step in (queue.details(job_id).steps or {}).items()]


def read(queue, name, after=""):
    queue.settle(ops.Progress([ops.Report(1, answers_read=((name, after),))]))


def conclude_with(queue, *news, **condition):
    token = queue.job(1).lease_token
    item = ops.Spawning(1, token, list(news), conclusion=ops.Conclusion(1, token), **condition)
    [result] = queue.perform(ops.Spawn([item]))
    assert result.outcomes[0].status == "CONCLUDED"
    return result.outcomes[0].enqueued


def reported(queue):
    return [each.job_id for each in queue.machine.query(Diagnose()).findings if each.code == "answer_unread"]


@pytest.fixture
def chat(queue):
    """A queue whose job 1 is leased, and holds the key."""
    queue.enqueue("chat", unique=KEY)
    queue.dequeue()
    yield queue
    assert is_sound(queue)


def test_equal_values_queue_in_their_order_and_an_id_counts_once(chat):
    outcomes = [send(chat, each) for each in (by_key("a"), by_id("b"), by_id("a"), by_key("b", value=b"2"))]
    assert outcomes == ["stored", "stored", "repeated", "repeated"]
    assert ids_in(chat, 1) == [("say", "a"), ("say#2", "b")]


def test_a_job_without_a_key_knows_its_ids_even_after_its_end(queue):
    queue.enqueue("chat")
    assert send(queue, by_id("a")) == "stored"
    queue.cancel(1)
    assert [send(queue, by_id(each)) for each in "ab"] == ["repeated", "already_finished"]


def test_a_message_after_a_timeout_is_kept_for_the_next_wait(chat):
    chat.release(1, delay_ms=10, wait_for="say")
    chat.pass_time(10)
    send(chat, by_key("a"))
    assert ids_in(chat, 1) == [("say", ""), ("say#2", "a")]


def test_unread_messages_pass_to_the_successor_in_their_order_whatever_its_limits(chat):
    for message in (by_key("a"), by_key("b"), by_key("c", "stop"), by_key("d")):
        send(chat, message)
    read(chat, "say")
    chat.set_queue(max_steps_bytes=1)
    assert conclude_with(chat, OTHER, SUCCESSOR) == (2, 3)
    assert ids_in(chat, 3) == [("say", "b"), ("stop", "c"), ("say#2", "d")]
    assert ids_in(chat, 1) == [("say", "a")]
    assert reported(chat) == []


@pytest.mark.parametrize(("news", "successor_id"), [((OTHER, SUCCESSOR), 3), ((OTHER,), 0)])
def test_a_job_names_the_next_job_that_takes_over_its_key(chat, news, successor_id):
    conclude_with(chat, *news)
    chat.enqueue("chat", unique=KEY)
    assert chat.details(1).successor_id == successor_id


def test_the_link_to_a_successor_outlasts_that_job(chat):
    conclude_with(chat, SUCCESSOR)
    chat.purge(2)
    assert chat.details(1).successor_id == 2


def test_a_job_named_no_successor_at_level_14():
    older = Driver(V1_5)
    older.enqueue("chat", unique=KEY)
    older.dequeue()
    conclude_with(older, SUCCESSOR)
    assert older.details(1).successor_id == 0


def test_a_message_that_has_ended_a_wait_is_unread_until_the_consumer_reports_it(chat):
    chat.release(1, delay_ms=9_000, wait_for="say")
    send(chat, by_key("a"))
    assert chat.dequeue_ids() == [1]
    conclude_with(chat, OTHER)
    assert reported(chat) == [1]


@pytest.mark.parametrize(("names", "first", "added"), [(("say",), 1, (2, 3)), (("stop",), 1, (2,)), (("stop",), 0, ())])
def test_if_unread_adds_its_jobs_only_for_an_unread_message_of_its_names(chat, names, first, added):
    send(chat, by_key("a"))
    send(chat, by_key("b", "stop"))
    read(chat, "stop")
    assert conclude_with(chat, OTHER, SUCCESSOR, if_unread=names, if_unread_from=first) == added


def test_an_id_counts_for_ten_minutes_although_its_job_is_deleted(chat):
    send(chat, by_key("a"))
    chat.conclude(1)
    chat.purge(1)
    chat.restart()
    assert [send(chat, by_key(each)) for each in "ab"] == ["repeated", "no_receiver"]
    chat.enqueue("chat", unique=KEY)
    chat.pass_time(constants.KEY_MS - 1)
    assert [send(chat, by_key(each)) for each in "ab"] == ["repeated", "stored"]
    chat.pass_time(1)
    assert send(chat, by_key("a")) == "stored"


def test_a_finished_job_that_still_holds_its_key_is_no_receiver(queue):
    queue.enqueue("chat", unique=Unique("ann", "window", 60_000))
    queue.cancel(1)
    assert send(queue, by_key("a")) == "no_receiver"


def test_a_job_that_is_being_cancelled_puts_a_message_off_until_its_key_is_free(chat):
    chat.cancel(1)
    assert send(chat, by_key("a")) == "mailbox_full"
    chat.release(1)
    assert send(chat, by_key("a")) == "no_receiver"


def test_a_dry_run_finds_the_receiver_and_uses_up_no_id(chat):
    [result] = chat.perform(by_key("a", is_dry_run=True))
    assert result.outcomes[0].receiver_id == 1
    assert send(chat, by_key("a")) == "stored"


@pytest.mark.parametrize("message", [by_key("last"), by_id("last")])
def test_a_full_mailbox_takes_the_repeated_request_once_a_message_is_read(chat, message):
    assert {send(chat, by_key(f"m{number}")) for number in range(100)} == {"stored"}
    keyed = ops.Idempotent("0123456789abcdef.1", fingerprint(message), message, awaited=1)
    assert send(chat, keyed) == "mailbox_full"
    read(chat, "say")
    assert send(chat, keyed) == "stored"


@pytest.mark.parametrize(("steps_bytes", "count"), [(100_000, 250), (40, 10)])
def test_unread_messages_take_a_quarter_of_the_steps_unless_the_job_awaits_them(chat, steps_bytes, count):
    chat.set_queue(max_steps_bytes=steps_bytes)
    assert {send(chat, by_key(str(number), f"name {number % 3}")) for number in range(count)} == {"stored"}
    assert send(chat, by_key("a")) == "mailbox_full"
    chat.release(1, delay_ms=9_000, wait_for="say")
    assert send(chat, by_key("a")) == "stored"


def test_a_message_for_a_job_that_is_full_of_steps_can_be_repeated_for_its_successor(chat):
    chat.set_queue(max_steps_bytes=8)
    chat.settle(ops.Progress([ops.Report(1, steps=(("reply", b"12345678"),))]))
    assert send(chat, by_key("a")) == "mailbox_full"
    conclude_with(chat, SUCCESSOR)
    assert send(chat, by_key("a")) == "stored"


def test_a_message_whose_id_cannot_be_remembered_is_not_stored(chat):
    chat.perform(ops.SetBounds(1_000, 10**9, memory_bytes=8))
    assert send(chat, by_key("a")) == "keys_full"
    assert ids_in(chat, 1) == []


def test_a_message_cannot_take_the_name_of_a_result_or_an_error(chat):
    chat.settle(ops.Progress([ops.Report(1, steps=(("done", b"1"),), step_errors=(ops.StepError("failed", b"1"),))]))
    assert {send(chat, by_key("a", name)) for name in ("done", "failed")} == {"step_exists"}


def test_a_caller_learns_nothing_about_the_messages_of_other_queues(chat):
    send(chat, by_key("a"))
    assert send(chat, ops.Scoped(("other",), by_id("a"))) == "not_found"


def test_after_a_rewind_the_later_messages_are_unread_and_stay_ahead_of_new_ones(chat):
    chat.release(1, delay_ms=9_000, wait_for="say")
    send(chat, by_key("a"))
    chat.dequeue()
    read(chat, "say")
    chat.settle(ops.Progress([ops.Report(1, steps=(("reply", b"1"),))]))
    chat.settle(ops.Release([ops.Held(1, waits=(ops.NewWait(("say",), 0, answers_seen=1),))]))
    send(chat, by_key("b"))
    chat.dequeue()
    read(chat, "say#3", "say#2")
    chat.fail(1, retryable=False)
    chat.redrive(1, "reply")
    send(chat, by_key("c"))
    assert ids_in(chat, 1) == [("say", "a"), ("say#2", "b"), ("say#3", "c")]
    assert [step.is_read for step in chat.details(1).steps.values()] == [True, False, False]


def test_messages_and_their_conditions_need_feature_level_14():
    conditional = ops.Spawn([ops.Spawning(1, 1, [OTHER], if_unread=("say",))])
    assert {level_of(each) for each in (by_key("a"), by_id("a"), conditional)} == {V1_5}
    assert {send(Driver(V1_4), each) for each in (by_key("a"), by_id("a"))} == {"not_upgraded"}
