"""Where and when the calls of an `App` go under Django's test runner."""

import os
from contextlib import suppress

from asgiref.sync import sync_to_async
from django.db import transaction
from django.test import TestCase

import cqueue
from shop.models import Order

NODES = os.environ["CQUEUE_NODES"]

app = cqueue.App(NODES, django=True, queue="stray")


@app.task
def place(number: int) -> None:
    Order.objects.create(number=number)


@app.task
async def place_async(number: int) -> None:
    await Order.objects.acreate(number=number)


class Calls(TestCase):
    @classmethod
    def setUpTestData(cls):
        place.enqueue(0)

    def test_only_a_node_that_the_test_names_gets_calls(self):
        named = cqueue.App(NODES, queue="stray")
        named.task(place._function).enqueue(1)
        with cqueue.Client(NODES) as real:
            self.assertEqual([job.payload for job in real.iter_jobs(queue="stray")], [{"number": 1}])

    def test_a_call_is_sent_when_the_outermost_atomic_ends(self):
        self.enterContext(cqueue.testing.queue(immediate=True))
        with suppress(KeyError), transaction.atomic():
            place.enqueue(1)
            raise KeyError
        with transaction.atomic(savepoint=False):
            with transaction.atomic():
                place.enqueue(2)
            with transaction.atomic():
                place.enqueue(3)
                transaction.set_rollback(True)
            self.assertFalse(Order.objects.exists())
        self.assertEqual([order.number for order in Order.objects.all()], [2])

    async def test_an_async_task_shares_the_transaction_of_an_async_test(self):
        self.enterContext(cqueue.testing.queue(immediate=True))
        await place_async.enqueue_async(1)
        await place.enqueue_async(2)
        await sync_to_async(place_async.enqueue)(3)
        self.assertEqual(await Order.objects.acount(), 3)
