"""Tests of cqueue.django within Django. ../../test_django.py runs them with each supported version."""

import os
import threading
import time
from argparse import ArgumentParser
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.core.management.base import SystemCheckError
from django.db import connection, transaction
from django.test import Client, TestCase, TransactionTestCase, override_settings
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

import cqueue
from cqueue.django import job_context, job_options, models, runner
from cqueue.django.backend import JOB_OPTIONS, OPTIONS
from cqueue.django.management.commands import cqueue_worker
from cqueue.django.tasks import base, exceptions, signals, task_backends
from shop import tasks
from shop.models import Order

READY, RUNNING, FAILED, SUCCESSFUL = base.TaskResultStatus.values
HOUR = timedelta(hours=1)


def work(**options):
    """Run all tasks that can run now."""
    call_command("cqueue_worker", **{"until_empty": True, "verbosity": 0, **options})


@contextmanager
def received(signal):
    """The results that a signal sends, each as (id, status). Its other receiver fails."""
    found = []

    def receive(task_result, **_):
        found.append((task_result.id, task_result.status))

    def fail(**_):
        raise ValueError("this receiver is broken")

    signal.connect(fail)
    signal.connect(receive)
    try:
        yield found
    finally:
        signal.disconnect(fail)
        signal.disconnect(receive)


class CqueueTestCase(TransactionTestCase):
    """Has an empty queue for each test."""

    def setUp(self):
        """Leave no delayed task behind."""
        self.client = task_backends["default"].client
        self.addCleanup(self.client.purge_where, status="SCHEDULED")


class TaskTests(CqueueTestCase):
    """Enqueues tasks, runs them, and reads their results."""

    def test_a_task_runs_and_has_a_result(self):
        """With the times and the worker."""
        added = tasks.add.enqueue(2, y=3)
        assert (added.status, added.args, added.kwargs, added.is_finished) == (READY, [2], {"y": 3}, False)
        assert tasks.add.get_result(added.id).worker_ids == []
        work()
        added.refresh()
        assert (added.status, added.return_value, added.attempts) == (SUCCESSFUL, 5, 1)
        assert added.enqueued_at <= added.started_at == added.last_attempted_at <= added.finished_at
        assert added.worker_ids[0]

    def test_no_task_starts_before_it_is_enqueued(self):
        """Even if the clock of the program that enqueues it is ahead of the node's. Nor does one end before."""
        for zones in (True, False):
            with self.subTest(USE_TZ=zones), override_settings(USE_TZ=zones):
                ahead = timezone.now().replace(microsecond=0) + HOUR
                with patch("cqueue.django.tasks.now", return_value=ahead):
                    run, cancelled = tasks.add.enqueue(1), tasks.add.enqueue(1)
                assert tasks.add.get_result(run.id) == run
                self.client.cancel(int(cancelled.id))
                work()
                run.refresh()
                cancelled.refresh()
                assert run.enqueued_at <= run.started_at <= run.finished_at < ahead
                assert cancelled.enqueued_at <= cancelled.finished_at < ahead

    def test_async_tasks_use_the_database(self):
        """Enqueued and read from asynchronous code."""

        @async_to_sync
        async def enqueue():
            return await tasks.order.aenqueue(1)

        @async_to_sync
        async def read(result_id):
            return await tasks.order.aget_result(result_id)

        with received(signals.task_enqueued) as sent:
            result = enqueue()
        assert sent == [(result.id, READY)]
        work()
        assert read(result.id).return_value == 1

    def test_a_result_that_is_read_equals_the_one_of_enqueue(self):
        """With options, too. An id that is a number is as good as its text."""
        added = job_options(max_attempts=2)(tasks.add).enqueue(2)
        assert tasks.add.get_result(added.id) == tasks.add.get_result(int(added.id)) == added
        work()

    def test_the_highest_priority_runs_first(self):
        """Within its queue."""
        del tasks.NAMES[:]
        for priority in (0, -100, 100, 1):
            tasks.remember.using(priority=priority).enqueue(priority)
        added = tasks.remember.using(priority=-7).enqueue(-7)
        work(concurrency=1)
        assert tasks.NAMES == [100, 1, 0, -7, -100]
        assert tasks.remember.get_result(added.id).task.priority == -7

    def test_a_task_waits_for_its_time(self):
        """A time in the past does not matter."""
        at = (timezone.now() + HOUR).replace(microsecond=0)
        later = tasks.add.using(run_after=at).enqueue(1)
        now = tasks.add.using(run_after=at - 2 * HOUR).enqueue(1)
        work()
        assert tasks.add.get_result(now.id).status == SUCCESSFUL
        waiting = tasks.add.get_result(later.id)
        assert (waiting.status, waiting.task.run_after) == (READY, at)

    @override_settings(USE_TZ=False)
    def test_times_are_naive_without_time_zones(self):
        """As everywhere in Django."""
        at = (timezone.now() + HOUR).replace(microsecond=0)
        added = tasks.add.using(run_after=at).enqueue(1)
        added.refresh()
        assert added.task.run_after == tasks.add.get_result(added.id).task.run_after == at
        assert abs(added.enqueued_at - timezone.now()) < HOUR

    def test_a_task_that_raises_has_failed(self):
        """It is not run again."""
        with self.assertLogs(signals.logger, "ERROR") as log:
            added = tasks.divide.enqueue(0)
            work()
        assert "ZeroDivisionError" in log.output[0]
        added.refresh()
        assert (added.status, added.attempts) == (FAILED, 1)
        (error,) = added.errors
        assert error.exception_class is ZeroDivisionError
        assert error.traceback.startswith("Traceback (most recent call last):\n  File ")
        assert error.traceback.splitlines()[1].endswith("in divide")
        assert error.traceback.endswith("\nZeroDivisionError: division by zero\n")

    def test_a_task_that_takes_too_long_has_failed(self):
        """It runs again only with `max_attempts`."""
        with_a_late_retry = job_options(max_attempts=2, backoff={"seconds": 3600})
        once, twice = tasks.report.enqueue(), with_a_late_retry(tasks.report).enqueue()
        with received(signals.task_finished) as finished, self.assertLogs(signals.logger, "ERROR") as log:
            work(timeout=0.2)
            self.client.update(int(twice.id), delay_seconds=0)
            work(timeout=0.2)
            for thread in threading.enumerate():
                if thread.name == "cqueue-timed-out":  # sends the signal
                    thread.join()
        assert sorted(finished) == [(once.id, FAILED), (twice.id, FAILED)]
        assert "TimeoutError: " in log.output[0]
        for result, attempts in ((once, 1), (twice, 2)):
            result.refresh()
            assert (result.status, result.attempts) == (FAILED, attempts)
            assert "0.2 s" in result.errors[0].traceback

    def test_a_result_that_is_not_json_is_a_failure(self):
        """Of the task that returned it."""
        added = tasks.get_time.enqueue()
        work()
        added.refresh()
        assert added.errors[0].exception_class is TypeError

    def test_a_task_can_ask_for_another_attempt(self):
        """With the exception of the worker."""
        added = tasks.retry_once.enqueue("the server is busy")
        work()
        added.refresh()
        assert added.return_value == [2, added.id]
        assert added.errors[0].traceback.endswith("Retry: the server is busy\n")

    def test_max_attempts_is_for_all_exceptions(self):
        """Only the end of the task is a signal, and failed attempts are logged."""
        with self.assertLogs("cqueue.django", "WARNING") as log, received(signals.task_finished) as finished:
            added = tasks.third_time.enqueue()
            work()
        assert finished == [(added.id, SUCCESSFUL)]
        assert [record.fields["attempt"] for record in log.records] == [1, 2]
        added.refresh()
        assert len(added.return_value) == len(added.worker_ids) == 3
        assert [error.exception_class for error in added.errors] == [ConnectionError, ConnectionError]
        assert added.started_at < added.last_attempted_at

    def test_signals_are_sent_even_if_a_receiver_fails(self):
        """By the backend and by the worker."""
        with (
            received(signals.task_enqueued) as enqueued,
            received(signals.task_started) as started,
            received(signals.task_finished) as finished,
        ):
            good, bad = tasks.divide.enqueue(1).id, tasks.divide.enqueue(0).id
            work(concurrency=1)
        assert enqueued == [(good, READY), (bad, READY)]
        assert started == [(good, RUNNING), (bad, RUNNING)]
        assert finished == [(good, SUCCESSFUL), (bad, FAILED)]

    def test_tasks_do_not_affect_each_other(self):
        """They run in the same thread here, with a database connection that stays open."""
        results = [tasks.speak.enqueue("de"), tasks.leave_transaction_open.enqueue(), tasks.speak.enqueue("fr")]
        count = tasks.count_orders.enqueue()
        work(concurrency=1)
        assert [tasks.speak.get_result(result.id).return_value for result in results[::2]] == ["en-us", "en-us"]
        assert tasks.count_orders.get_result(count.id).return_value == 0

    def test_unknown_results(self):
        """Whatever the id looks like."""
        job = self.client.enqueue("no task")
        other = self.client.enqueue({"args": [1]}, type="os.getpid")
        for result_id in ("", "0", "²", "-1", "9" * 18, "9" * 30, "a", ".", "a.b", "MQ.b", str(job.id), str(other.id)):
            with self.subTest(result_id), self.assertRaises(exceptions.TaskResultDoesNotExist):
                tasks.add.get_result(result_id)
        with self.assertRaises(exceptions.TaskResultMismatch):
            tasks.add.get_result(tasks.divide.enqueue(1).id)
        self.client.purge_many([job, other])

    def test_invalid_arguments_are_refused(self):
        """Before anything is enqueued."""
        before = self.client.stats().total
        with self.assertRaises(TypeError):
            tasks.add.enqueue(timezone.now())
        with self.assertRaises(exceptions.TaskException):
            tasks.add.using(queue_name="other")
        assert self.client.stats().total == before

    def test_other_programs_can_enqueue_tasks(self):
        """With the path of the task as type. An operator can change their jobs."""
        without = self.client.enqueue(type="shop.tasks.count_orders")
        added = self.client.enqueue({"args": [1], "kwargs": {"y": 2}}, type="shop.tasks.add", priority=3, queue="other")
        result = tasks.add.get_result(str(added.id))
        assert (result.task.queue_name, result.task.priority) == ("default", 99)
        work(queue=["other", "default"])
        assert [self.client.get(job).result for job in (without, added)] == [0, 3]

    def test_an_unknown_task_is_left_to_other_workers(self):
        """Those with newer code may know it. No attempt counts."""
        added = self.client.enqueue(type="shop.tasks.new", max_attempts=1)
        # The usual delay of one second may be over before the worker has ended.
        longer_delay = patch.object(runner, "GIVEN_BACK_S_MIN", 200 * runner.GIVEN_BACK_S_MIN)
        with self.assertLogs("cqueue.django", "WARNING") as log, longer_delay:
            work()
        job = self.client.get(added)
        assert (job.status, job.attempt, job.errors) == ("SCHEDULED", 0, ())
        assert 100 < (job.run_at - timezone.now()).total_seconds() <= 200
        assert "shop.tasks.new" in log.records[0].fields["error"]
        with patch.object(runner, "UNKNOWN_S_MAX", 0):
            self.client.update(added, delay_seconds=0)
            work()
        assert self.client.get(added).status == "DEAD"

    def test_a_job_that_is_no_task_has_failed(self):
        """No other worker could run it."""
        added = self.client.enqueue("no arguments", type="shop.tasks.add")
        work()
        assert "payload" in self.client.get(added).errors[0].error.splitlines()[0]


class QueueTests(CqueueTestCase):
    """Chooses queues."""

    def test_without_names_the_worker_finds_the_queues_with_tasks(self):
        """With the prefix of the project. It leaves those of others alone."""
        add = tasks.add.using(backend="any_queue")
        results = [add.using(queue_name=name).enqueue(1) for name in ("default", "reports", "slow")]
        others = [self.client.enqueue(queue=name, type="shop.tasks.add") for name in ("reports", "default")]
        others.append(self.client.enqueue(queue="shop-orders", type="order"))
        work(backend="any_queue", exclude_queue=["slow"])
        assert [add.get_result(result.id).status for result in results] == [SUCCESSFUL, SUCCESSFUL, READY]
        assert add.get_result(results[1].id).task.queue_name == "reports"
        assert {self.client.get(job).status for job in others} == {"QUEUED"}
        self.client.purge_many([*others, int(results[2].id)])

    def test_the_worker_notices_a_new_queue(self):
        """While it runs."""
        add, workers = tasks.add.using(backend="any_queue"), []

        def start(*nodes, **options):
            workers.append(cqueue.Worker(*nodes, **options))
            return workers[0]

        with patch("cqueue.worker.engine.engine.CHORES_S", 0.01), patch.object(cqueue_worker, "Worker", start):
            thread = threading.Thread(target=work, kwargs={"backend": "any_queue", "until_empty": False})
            thread.start()
            while not workers:
                time.sleep(0.01)
            added = add.using(queue_name="new").enqueue(1)
            while "shop-new" not in workers[0].settings["queues"]:
                time.sleep(0.01)
            add.enqueue(2)  # ends the request that waits for jobs of the old queues
            assert self.client.result(int(added.id)) == 1
            workers[0].stop()
            thread.join()


class RecorderTests(TestCase):
    """Uses a backend without an option for tests."""

    def test_tests_reach_no_node(self):
        """The tasks are recorded, also those of asynchronous code."""
        add = tasks.add.using(backend="as_usual")
        added = [add.enqueue(1), async_to_sync(add.aenqueue)(2)]
        backend = task_backends["as_usual"]
        assert backend.results == [add.get_result(result.id) for result in added]
        assert async_to_sync(add.aget_result)(added[0].id).args == [1]
        backend.clear()
        assert backend.results == []


class CommitTests(CqueueTestCase):
    """Enqueues tasks at the end of transactions."""

    def setUp(self):
        """Choose the other backend."""
        super().setUp()
        self.add = tasks.add.using(backend="after_commit")

    def test_a_task_is_enqueued_when_the_transaction_commits(self):
        """Its id stays the same."""
        self.client.enqueue(type="shop.tasks.add", payload={"args": [0]})
        with received(signals.task_enqueued) as sent:
            with transaction.atomic():
                added = self.add.enqueue(1)
                total, before = self.client.stats().total, (added.id, added.enqueued_at)
                with self.assertRaises(exceptions.TaskResultDoesNotExist):
                    added.refresh()
                assert sent == []
            assert before == (added.id, None)
            assert sent == [(added.id, READY)]
            assert self.client.stats().total == total + 1
        tasks.add.enqueue(3)
        work(backend="after_commit")
        assert self.add.get_result(added.id).return_value == 1
        assert next(self.client.iter_jobs(tags={"result": added.id})).tags["from"] == "shop"

    def test_a_rollback_drops_the_task(self):
        """So it never runs."""
        total = self.client.stats().total
        with self.assertRaises(ZeroDivisionError), transaction.atomic():
            added = self.add.enqueue(1)
            1 / 0  # noqa: B018
        assert self.client.stats().total == total
        with self.assertRaises(exceptions.TaskResultDoesNotExist):
            self.add.get_result(added.id)

    def test_an_invalid_option_is_refused_before_the_commit(self):
        """So the transaction can still roll back."""
        with transaction.atomic(), self.assertRaises(cqueue.Refused):
            job_options(unique_key=17)(self.add).enqueue(1)

    def test_a_refused_task_does_not_affect_the_others(self):
        """Its error is raised after the last, also if a later one was rolled back."""
        refused = job_options(attributes={"a": "x" * 2**20})(self.add)
        with self.assertRaises(cqueue.Refused) as raised, transaction.atomic():
            first, _, _, last = [task.enqueue(1) for task in (self.add, refused, refused, self.add)]
            with suppress(ZeroDivisionError), transaction.atomic():
                self.add.enqueue(1)
                1 / 0  # noqa: B018
        assert len(raised.exception.__notes__) == 1
        work(backend="after_commit")
        assert [self.add.get_result(result.id).status for result in (first, last)] == [SUCCESSFUL, SUCCESSFUL]

    def test_asynchronous_code_waits_for_the_transaction_of_its_caller(self):
        """Without one, it enqueues at once."""
        total = self.client.stats().total
        with transaction.atomic():
            async_to_sync(self.add.aenqueue)(1)
            assert self.client.stats().total == total
        assert async_to_sync(self.add.aenqueue)(1).id.isdecimal()
        assert self.client.stats().total == total + 2
        work()


class OutboxTests(TestCase):
    """Stores tasks in the transaction of a test."""

    def setUp(self):
        """Choose the backend."""
        self.add = tasks.add.using(backend="outbox")

    def test_a_task_is_stored_with_the_transaction(self):
        """Its result can be read at once, and stays the same when it was moved."""
        tasks.add.enqueue(0)
        with suppress(ZeroDivisionError), transaction.atomic():
            self.add.enqueue(1)
            1 / 0  # noqa: B018
        added = self.add.enqueue(2, y=3)
        assert models.Outbox.objects.get().result == added.id
        assert self.add.get_result(added.id) == async_to_sync(self.add.aget_result)(added.id) == added
        work(backend="outbox")
        assert not models.Outbox.objects.exists()
        assert self.add.get_result(added.id).return_value == 5
        second = async_to_sync(self.add.aenqueue)(4)
        work(backend="outbox")
        second.refresh()
        assert second.return_value == 4

    def test_sqlite_writes_before_it_reads(self):
        """Otherwise the transaction would not wait for the relay's lock, but fail at once."""
        with CaptureQueriesContext(connection) as queries:
            self.add.enqueue(1)
        assert queries[0]["sql"].startswith("SELECT") == (connection.vendor != "sqlite")

    def test_a_refused_task_has_failed(self):
        """It stays in the table with its error."""
        added = [job_options(attributes={"a": "x" * size})(self.add).enqueue(1) for size in (2**20, 1)]
        work(backend="outbox")
        results = [self.add.get_result(result.id) for result in added]
        assert [result.status for result in results] == [FAILED, SUCCESSFUL]
        assert str(2**20) in results[0].errors[0].traceback

    def test_an_invalid_option_adds_no_row(self):
        """The call raises instead."""
        with self.assertRaises(cqueue.Refused):
            job_options(max_attempts=0)(self.add).enqueue(1)
        assert not models.Outbox.objects.exists()

    def test_the_migration_is_complete(self):
        """Django would make no other one."""
        call_command("makemigrations", "cqueue", check=True, dry_run=True, verbosity=0)


class AdminTests(TestCase):
    """Opens the admin."""

    def test_it_lists_the_tasks_of_a_queue(self):
        """To users who may view them. Names are text."""
        added = tasks.remember.enqueue("<b>")
        browser = Client()
        page = "/admin/cqueue/task/?backend=default&queue=mail"
        browser.force_login(User.objects.create(username="clerk", is_staff=True))
        assert browser.get(page).status_code == 403
        browser.force_login(User.objects.create_superuser("admin"))
        text = browser.get(page).content.decode()
        assert f"<td>{added.id}</td><td>shop.tasks.remember</td><td>QUEUED</td>" in text
        assert "errornote" in browser.get("/admin/cqueue/task/?backend=as_usual&queue=default").content.decode()
        assert browser.get("/admin/cqueue/outbox/").status_code == 200
        work()


class TransactionOfTests(TestCase):
    """Runs the worker within the transaction of a test."""

    def test_the_test_can_use_the_database_after_the_worker(self):
        """In the same transaction."""
        Order.objects.create(number=1)
        added = tasks.add.enqueue(2, 3)
        work()
        added.refresh()
        assert added.return_value == 5
        assert Order.objects.count() == 1


class OptionTests(CqueueTestCase):
    """Uses `job_options` and `job_context`."""

    def test_options_of_a_single_enqueue(self):
        """They are added to those of the task."""
        once = job_options(unique_key="sum")
        first, second = once(tasks.add).enqueue(1), once(tasks.add).enqueue(2)
        assert first.id == second.id != tasks.add.enqueue(3).id
        assert job_options(tags={"a": "b"})(tasks.third_time).job_options["max_attempts"] == 3
        work()

    def test_wrong_uses_are_errors(self):
        """At import, not in production."""
        with self.assertRaisesMessage(TypeError, "max_atempts"):
            job_options(max_atempts=3)
        with self.assertRaisesMessage(TypeError, "@task"):
            job_options(max_attempts=3)(print)

    def test_a_task_of_another_backend_keeps_them(self):
        """It can be enqueued on any."""
        once = job_options(unique_key="sum")(tasks.add_at_once).using(backend="default")
        assert once.enqueue(1).id == once.enqueue(2).id
        assert tasks.add_at_once.using(backend="default").enqueue(1).status == READY
        work()

    def test_other_backends_ignore_them(self):
        """So do tests without a queue."""
        task = job_options(max_attempts=3)(tasks.add.using(backend="immediate"))
        assert task.enqueue(1).return_value == 1
        job_context().progress(10)
        assert job_context().parents() == []

    def test_a_task_goes_on_after_its_steps_when_it_is_answered(self):
        """It runs until then. Elsewhere it does not wait."""
        added = tasks.sell.enqueue(7)
        with received(signals.task_finished) as finished:
            work()
            assert finished == []
            job = self.client.get(int(added.id))
            assert job.waiting_for == "approval"
            self.client.answer(job.id, "approval", value=True)
            work()
        assert len(finished) == 1
        added.refresh()
        assert added.return_value == [job.steps[0].value, True]
        assert tasks.sell.call(8)[1] is None

    def test_a_task_can_wait_in_a_task_group_but_not_in_a_transaction(self):
        """Only the one that has failed sends the signal for its end."""
        waiting, failed = tasks.sell_in_a_group.enqueue(), tasks.sell_in_a_transaction.enqueue()
        with received(signals.task_finished) as finished:
            work()
        assert finished == [(failed.id, "FAILED")]
        assert self.client.get(int(waiting.id)).waiting_for == "approval"
        assert "transaction.atomic" in self.client.get(int(failed.id)).errors[0].error

    def test_steps_in_threads_of_a_task_are_stored(self):
        """Although Python passes no context variables to threads."""
        added = tasks.sell_in_threads.enqueue()
        work()
        assert [step.name for step in self.client.get(int(added.id)).steps] == ["in a pool", "in a thread"]

    def test_a_task_reports_progress_and_notices_that_it_is_cancelled(self):
        """Its other end is no end of a task."""
        added = tasks.report.enqueue()
        with received(signals.task_finished) as finished:
            worker = threading.Thread(target=work)
            worker.start()
            while self.client.get(int(added.id)).progress is None:
                time.sleep(0.01)
            self.client.cancel(int(added.id))
            worker.join()
        assert finished == []
        added.refresh()
        assert added.status == FAILED
        assert [line.text for line in self.client.log(int(added.id)).lines].count("a line") == 1


class OutageTests(CqueueTestCase):
    """The option `keep_unsent_s`."""

    def test_tasks_are_kept_until_a_node_is_back(self):
        """Within a transaction and outside. Their ids find their jobs afterwards."""
        backend, outage = task_backends["default"], cqueue.Unavailable("down", code="unreachable")
        with patch.dict(backend.options, keep_unsent_s=600):
            assert tasks.take.enqueue(1).id.isdigit()
            with patch.object(cqueue.Client, "run", side_effect=outage):
                with transaction.atomic():
                    results = [tasks.take.enqueue(2)]
                results += [tasks.take.enqueue(3), async_to_sync(tasks.take.aenqueue)(4)]
                assert not any(each.enqueued_at for each in results)
            while backend._kept().is_sending:
                time.sleep(0.05)
        work()
        assert [backend.get_result(each.id).status for each in results] == [SUCCESSFUL] * 3


class CommandTests(CqueueTestCase):
    """Runs commands of manage.py."""

    def test_check_finds_wrong_settings(self):
        """Without asking a node."""
        options = {"nodes": "ftp://a", "retries": 3, "enqueue_on_commit": "other"}
        backend = {"BACKEND": "cqueue.django.Backend", "OPTIONS": options}
        with override_settings(TASKS={"default": backend}, INSTALLED_APPS=["shop"]):
            found = {message.id: message.msg for message in task_backends["default"].check()}
        assert sorted(found) == ["cqueue.E001", "cqueue.E002", "cqueue.E003", "cqueue.W001"]
        assert "'retries'" in found["cqueue.E001"]
        assert "'ftp://a'" in found["cqueue.E002"]
        assert "'other'" in found["cqueue.E003"]
        with override_settings(TASKS={"default": backend}), self.assertRaises(SystemCheckError):
            call_command("check")
        call_command("check", verbosity=0)

    def test_check_finds_what_nodes_refuse(self):
        """Names of queues, and options of jobs."""
        for queue, wrong in (
            ("a/b", {}),
            ("default", {"queue_prefix": "$"}),
            ("default", {"max_attempts": "five"}),
            ("default", {"max_attempts": 0}),
            ("default", {"limit_weight": 1_001}),
            ("default", {"backoff": {"kind": "slow"}}),
            ("default", {"tags": ["a"]}),
        ):
            options = {"nodes": os.environ["CQUEUE_NODES"], "use_in_tests": True, **wrong}
            backend = {"BACKEND": "cqueue.django.Backend", "QUEUES": [queue], "OPTIONS": options}
            with self.subTest(queue, **wrong), override_settings(TASKS={"default": backend}):
                assert len(list(task_backends["default"].check())) == 1
                with self.assertRaises(cqueue.Refused):
                    tasks.add.using(queue_name=queue).enqueue(1)

    def test_wrong_options_are_explained(self):
        """On one line."""
        for message, options in {
            "cqueue.django.Backend": {"backend": "immediate"},
            "default, after_commit, ": {"backend": "other"},
            "use_in_tests": {"backend": "as_usual"},
            "--exclude-queue": {"queue": ["mail"], "exclude_queue": ["mail"]},
            "concurrency: ": {"concurrency": 0},
            "NAME/WEIGHT": {"queue": ["a/b"]},
        }.items():
            with self.assertRaisesMessage(CommandError, message):
                work(**options)

    def test_without_nodes_in_the_settings_those_of_the_environment_are_used(self):
        """By the worker, too."""
        nodes = {"CQUEUE_NODE": os.environ["CQUEUE_NODES"]}
        backend = {"BACKEND": "cqueue.django.Backend", "OPTIONS": {"use_in_tests": True}}
        with override_settings(TASKS={"default": backend}), patch.dict(os.environ, nodes):
            added = tasks.add.enqueue(2, 3)
            work()
            added.refresh()
        assert added.return_value == 5

    def test_the_guide_has_all_options(self):
        """Those of the settings, and those of the command."""
        text = (Path(cqueue.__file__).parents[1] / "docs" / "frameworks/django-tasks.md").read_text()
        shared = {option.flag for option in cqueue_worker.OPTIONS}
        parser = ArgumentParser(add_help=False)
        cqueue_worker.Command().add_arguments(parser)
        for name in {
            *(OPTIONS - JOB_OPTIONS),
            *(flag for action in parser._actions for flag in action.option_strings if flag not in shared),
        }:
            assert f"`{name}" in text, name

    def test_tasks_of_several_threads_use_the_database_together(self):
        """Each thread has its connection."""
        for number in range(20):
            tasks.take.enqueue(number)
        work(concurrency=4)
        assert Order.objects.count() == 20
