"""The tasks of the project."""

import asyncio
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from django.db import transaction
from django.utils import translation

from cqueue import Retry
from cqueue.django import job_context, job_options
from shop.models import Order

try:
    from django.tasks import task
except ModuleNotFoundError:
    from django_tasks import task

NAMES: list[str] = []
"""What `remember` was called with."""


@task
def add(x, y=0):
    """Return a sum."""
    return x + y


@task(backend="immediate")
def add_at_once(x):
    """Return the number."""
    return x


@task
async def order(number):
    """Store an order, and return how many there are."""
    await Order.objects.acreate(number=number)
    return await Order.objects.acount()


@task
def take(number):
    """Store an order after a moment."""
    time.sleep(0.05)
    Order.objects.create(number=number)


@task(queue_name="mail")
def remember(name):
    """Add a name to `NAMES`."""
    NAMES.append(name)


@task
def divide(x):
    """Fail for 0."""
    return 1 / x


@task
def get_time():
    """Return something that is not JSON."""
    return datetime.now(UTC)


@task(takes_context=True)
def retry_once(context, why):
    """Ask for another attempt, the first time."""
    if context.attempt == 1:
        raise Retry(why, in_seconds=0)
    return [context.attempt, context.task_result.id]


@job_options(max_attempts=3, backoff={"kind": "fixed", "seconds": 0})
@task(takes_context=True)
def third_time(context):
    """Fail in the first two attempts."""
    if context.attempt < 3:
        raise ConnectionError(f"attempt {context.attempt}")
    return context.task_result.worker_ids


@job_options(backoff={"kind": "fixed", "seconds": 0})
@task
def never_finish(how):
    """Ask for another attempt each time, or kill the process."""
    if how == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    raise Retry("not yet", in_seconds=0)


@task
def leave_transaction_open():
    """Store an order without a commit."""
    transaction.set_autocommit(False)
    Order.objects.create(number=1)


@task
def count_orders():
    """Use the database."""
    return Order.objects.count()


@task
def speak(language):
    """Return the language so far, and activate another one."""
    before = translation.get_language()
    translation.activate(language)
    return before


@task
def sell(number):
    """Wait for an approval after the first step."""
    charged = job_context().step("charge", charge, number)
    return [charged, job_context().wait_for("approval")]


@task
async def sell_in_a_group():
    """Wait beside a step."""
    async with asyncio.TaskGroup() as group:
        group.create_task(job_context().step_async("charge", charge, 1))
        group.create_task(job_context().wait_for_async("approval"))


@task
@transaction.atomic
def sell_in_a_transaction():
    """Sleep where that would undo a step."""
    job_context().step("charge", charge, 1)
    job_context().sleep("night", 3600)


@task
def sell_in_threads():
    """Run steps in a pool and in a thread, which ask for the context themselves."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: job_context().step("in a pool", charge, 1)).result()
    thread = threading.Thread(target=lambda: job_context().step("in a thread", charge, 2))
    thread.start()
    thread.join()


def charge(number):
    """Return a time, which differs with each call."""
    return [number, time.monotonic()]


@task
def report():
    """Report progress, and wait until the job is cancelled."""
    job_context().log("a line")
    job_context().progress(40)
    if job_context().cancelled.wait(60):
        job_context().check()
    return threading.current_thread().name
