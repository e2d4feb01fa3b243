"""Tests of an `App` in the project."""

from contextlib import suppress
from unittest.mock import patch

from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase

import cqueue
from cqueue.django import models
from shop import background
from shop.background import app, count
from shop.models import Order


def work(of=app):
    """Run the tasks that are due."""
    of.worker().run(until_empty=True)


class TransactionTests(TransactionTestCase):
    """Commits and rolls back."""

    def test_the_calls_of_a_transaction_are_sent_before_and_after_a_hook(self):
        """Without those of a savepoint that was rolled back, and although a function of `on_commit` fails."""
        with patch.object(app.client, "run", wraps=app.client.run) as run:
            with self.assertRaises(ZeroDivisionError), transaction.atomic():
                first, _ = count.enqueue(), count.enqueue()
                transaction.on_commit(lambda: 1 / 0)
                with suppress(LookupError), transaction.atomic():
                    dropped = count.enqueue()
                    raise LookupError
                last = async_to_sync(background.count_async.enqueue_async)()
                Order.objects.create(number=1)
                run.assert_not_called()
            assert run.call_count == 2
        work()
        assert (first.result(), last.result(), dropped.is_sent) == (1, 1, False)

    def test_a_rollback_sends_nothing(self):
        """Not with the next commit either. Outside of a transaction, a call is sent at once."""
        with suppress(LookupError), transaction.atomic():
            dropped = count.enqueue()
            raise LookupError
        with transaction.atomic():
            kept = count.enqueue()
        assert (dropped.is_sent, kept.is_sent, count.enqueue().is_sent) == (False, True, True)
        work()

    def test_savepoints_and_transactions_by_hand(self):
        """The rollback of such a savepoint drops its calls. Django cannot tell when such a transaction ends."""
        with transaction.atomic():
            handles = [count.enqueue()]
            savepoint = connection.savepoint()
            handles.append(count.enqueue())
            transaction.savepoint_rollback(savepoint)
            handles.append(count.enqueue())
        assert [handle.is_sent for handle in handles] == [True, False, True]
        work()
        transaction.set_autocommit(False)
        self.addCleanup(transaction.set_autocommit, autocommit=True)
        with self.assertRaises(transaction.TransactionManagementError):
            count.enqueue()

    def test_a_task_must_not_wait_in_a_transaction(self):
        """As with Django's own tasks."""
        handle = background.sleep_in_transaction.enqueue()
        work()
        with self.assertRaisesMessage(cqueue.JobFailed, "transaction.atomic"):
            handle.result()


class InsideTestTests(TestCase):
    """Runs tasks in the transaction of a test."""

    def test_tasks_of_all_kinds_see_the_rows_of_the_test(self):
        """And the test's connection stays open."""
        Order.objects.create(number=1)
        handles = [count.enqueue(), background.count_async.enqueue(), background.count_for_all.enqueue(0)]
        assert all(handle.is_sent for handle in handles)
        work()
        assert [handle.result() for handle in handles] == [Order.objects.count()] * 3

    def test_the_test_goes_on_after_a_failed_query_of_a_task(self):
        """With its own rows."""
        Order.objects.create(number=1)
        handle = background.order_twice.enqueue(2)
        work()
        assert (handle.status(), Order.objects.count()) == ("DEAD", 1)

    def test_calls_in_savepoints_of_the_test_are_run(self):
        """Also those that a task makes."""
        with transaction.atomic():
            background.order_and_count.enqueue(7)
        work()
        assert [job.result for job in app.client.iter_jobs(tags={"after": "7"})] == [1]

    def test_typed_calls_go_through_the_outbox(self):
        """A rollback drops their rows."""
        with suppress(LookupError), transaction.atomic():
            background.take.enqueue(1)
            raise LookupError
        background.with_outbox.enqueue_many([background.take.call(2), background.take.call(3)])
        assert models.Outbox.objects.count() == 2
        work(background.with_outbox)
        assert sorted(Order.objects.values_list("number", flat=True)) == [2, 3]
