"""The Celery application of the tests. As a program, it evaluates each line of its input, and prints the value as JSON.

Its tasks note their runs in files of the current directory.
"""

import json
import os
import signal
import sys
import time
from importlib.util import find_spec
from pathlib import Path

from celery import Celery, chain, chord, group, signals  # noqa: F401 - for the input
from celery.exceptions import Reject
from kombu import Exchange, Queue  # noqa: F401 - for the settings
from kombu.serialization import register

register("sealed", lambda value: json.dumps(value)[::-1], lambda text: json.loads(text[::-1]), "application/x-sealed")
app = Celery("shop", broker=os.environ["BROKER"], backend=Path("results").absolute().as_uri())
app.conf.update(eval(os.environ["SETTINGS"]))  # noqa: S307 - from the test


@signals.worker_init.connect
def replace_processes_soon(**_):
    """Let the pool `prefork` look for processes that have exited more often than every 5 seconds."""
    if pools := sys.modules.get("celery.concurrency.asynpool"):
        pools.AsynPool.timers = property(lambda pool: {pool.maintain_pool: 0.5})


def note(name):
    """Add a line to the file `ran`."""
    with Path("ran").open("a") as file:
        file.write(f"{name}\n")


@app.task(name="add")
def add(x, y):
    """Return the sum."""
    note(x)
    return x + y


@app.task(name="needs")
def needs(file):
    """Fail unless a file exists."""
    return Path(file).read_text()


expects = app.task(name="expects", throws=FileNotFoundError)(needs.run)


@app.task(name="errback")
def errback(_request, error, _traceback):
    """Note the class of a task's error."""
    note(type(error).__name__)


@app.task(name="twice", bind=True)
def twice(self):
    """Succeed with the first retry."""
    if not self.request.retries:
        raise self.retry(countdown=0)
    return self.request.retries


@app.task(name="mails", bind=True, max_retries=None)
def mails(self, failures, **options):
    """Fail so many times, and retry with these options."""
    note(self.request.retries)
    if self.request.retries < failures:
        self.retry(exc=ConnectionError("the server is down"), **{"countdown": 0, **options})
    return self.request.retries


needs_later = app.task(name="needs_later", autoretry_for=(OSError,), default_retry_delay=3600)(needs.run)


@app.task(name="requeues", bind=True, acks_late=True)
def requeues(self):
    """Succeed when delivered again."""
    if not self.request.delivery_info["redelivered"]:
        raise Reject(requeue=True)
    return "again"


@app.task(name="waits")
def waits(name, then=None, file="go"):
    """Run until the file `go` exists, without ever yielding to other greenlets. With `then`, add a task at the end."""
    note(name)
    sleep = sys.modules["gevent.monkey"].get_original("time", "sleep") if "gevent.monkey" in sys.modules else time.sleep
    while not Path(file).exists():
        sleep(0.02)
    return add.delay(then, then).id if then else name


waits_late = app.task(name="waits_late", acks_late=True)(waits.run)


@app.task(name="waits_to_retry", bind=True)
def waits_to_retry(self):
    """Ask for a retry in an hour, once the file `go` exists."""
    waits("waits_to_retry")
    raise self.retry(countdown=3600)


@app.task(name="spreads")
def spreads(count):
    """Add so many tasks."""
    group(add.s(-1, number) for number in range(count))()


@app.task(name="crashes", acks_late=True, reject_on_worker_lost=True)
def crashes():
    """Kill the process that runs this task."""
    note("crashes")
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="works", bind=True, ignore_result=True)
def works(self, number):
    """Note the beginning, with the worker's name, and the end. One task in 500 takes 25 seconds."""
    note(f"{number},{self.request.hostname}")
    time.sleep(0.005 if number % 1000 > 1 else 25)
    note(f"{number},done")


works_late = app.task(name="works_late", bind=True, ignore_result=True, acks_late=True)(works.run.__func__)


@app.task(name="reports", bind=True)
def reports(self):
    """Report progress, and end once the file `go` exists."""
    self.update_state(state="PROGRESS", meta={"done": 1})
    return waits("reports")


@app.task(name="page")
def page(size):
    """Return a string of this size, which compresses to about half."""
    return os.urandom(size // 2).hex()


@app.task(name="part", acks_late=True, reject_on_worker_lost=True)
def part(number):
    """Return the argument after a moment."""
    time.sleep(0.01)
    return number


@app.task(name="counts")
def counts(results):
    """Return the number of a chord's results."""
    return len(results)


@signals.after_task_publish.connect(sender="counts")
def die_after_sending(**_):
    """Kill the worker that has just sent the body of a chord, once, if the file `die` exists."""
    if Path("die").exists():
        Path("die").unlink()
        os.kill(os.getpid(), signal.SIGKILL)


if find_spec("celery_batches"):
    from celery_batches import Batches

    @app.task(name="batched", base=Batches, flush_every=4, flush_interval=0.2, acks_late=True)
    def batched(calls):
        """Note the argument of each call."""
        for call in calls:
            (waits if call.args[0] == "waits" else note)(call.args[0])


def outcome(task_id):
    """Wait for the end of a task, and return its state and its result as text."""
    result = app.AsyncResult(task_id)
    value = result.get(timeout=120, interval=0.02, propagate=False)
    return f"{result.state} {value!r}"


def first_event(kind):
    """Wait for an event, as Flower does. The receiver asks the workers for a heartbeat."""
    with app.connection() as connection:
        found = []
        receiver = app.events.Receiver(connection, handlers={kind: found.append})
        for _ in receiver.itercapture(timeout=120, wakeup=True):
            if found:
                return found[0]
    return None


if __name__ == "__main__":
    for line in sys.stdin:
        try:
            answer = eval(line)  # noqa: S307 - from the test
        except Exception as error:  # noqa: BLE001 - the test checks it
            answer = f"raised {type(error).__name__}: {error}"
        print(json.dumps(answer, default=str), flush=True)
