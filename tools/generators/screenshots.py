"""`python -m tools.generators.screenshots` takes the pictures of the page at /ui that the docs show.

They show an hour of a shop whose invoices fail: a tax office in Europe has stopped answering. Its thumbnails have
become slow, too. The hour passes in less than a minute, as the queue's clock begins an hour ago and is moved. The
pictures are PNGs of 256 colours. Nothing is asserted: look at them before you commit them.
"""

from __future__ import annotations

import io
import time
from collections.abc import Generator, Iterator
from datetime import UTC, datetime, timedelta
from heapq import heappop, heappush
from itertools import chain, count
from pathlib import Path
from random import Random
from typing import Any, Final

import click
from PIL import Image
from playwright.sync_api import Page, sync_playwright

from cqueue import testing
from cqueue.client.models import Job
from cqueue.server.embedded_node import MovableClock
from tools.chromium import ARGUMENTS, CHROMIUM

WIDTH: Final = 1440
HEIGHT_MIN: Final = 600
HEIGHT_MAX: Final = 1_500
COLOURS: Final = 256
VIVID_MIN: Final = 70
"""Between the largest and the least part of a colour."""

HOUR_S: Final = 3_600
OUTAGE_S: Final = 17 * 60
"""How long the tax office has not answered."""
SLOW_S: Final = 31 * 60
"""For how long the thumbnails have been slow."""
SETTLE_S: Final = 1.5
"""How long a view is shown before its picture."""

_TRACEBACK: Final = """Traceback (most recent call last):
  File "/app/worker.py", line 84, in run
    result = handler(job.payload)
  File "/app/invoices.py", line 31, in invoice
    rate = tax_rate(order.country, order.goods)
  File "/app/taxes.py", line 12, in tax_rate
    response = requests.get(url, timeout=TIMEOUT_S)
  File "/app/.venv/lib/python3.13/site-packages/requests/adapters.py", line 713, in send
    raise ReadTimeout(e, request=request)
requests.exceptions.ReadTimeout: tax.example.eu: no answer within 20 s"""

Process = Generator[float]
"""Something that goes on for ever. It yields for how many seconds it waits."""


class Shop:
    """Producers and workers of a queue, in its time: until it has reached the present, that is moved."""

    def __init__(self, queue: testing.LocalQueue) -> None:
        self._queue = queue
        self._dice = Random(7)  # noqa: S311 - no secret
        self._numbers = count()
        self._due: list[tuple[datetime, int, Process]] = []
        queue.set_schedule("sales", every_seconds=600, job={"queue": "reports", "type": "sales_report"})
        queue.configure_queue("invoices", max_attempts=3, backoff={"kind": "exponential", "seconds": 5})
        processes = [
            self._orders(),
            self._large_order(),
            self._worker("reports", "reports-1"),
            *(self._worker("mail", f"mailer-{number}") for number in (1, 2)),
            *(self._worker("thumbnails", f"images-{number}") for number in (1, 2)),
            *(self._worker("invoices", f"billing-{number}") for number in (1, 2, 3, 4)),
        ]
        for process in processes:
            self._plan(process, 0)

    def reach_the_present(self) -> None:
        """Let the time pass that the queue's clock is behind."""
        while self._queue.now < (now := datetime.now(UTC)) - timedelta(seconds=1):
            self.run(now)

    def run(self, until: datetime) -> None:
        """Let time pass."""
        while self._due[0][0] < until:
            at, _, process = heappop(self._due)
            self._pass(at)
            self._plan(process, next(process))
        self._pass(until)

    def _plan(self, process: Process, wait_s: float) -> None:
        heappush(self._due, (self._queue.now + timedelta(seconds=wait_s), next(self._numbers), process))

    def _pass(self, until: datetime) -> None:
        wait_s = max(0.0, (until - self._queue.now).total_seconds())
        behind_s = max(0.0, (datetime.now(UTC) - self._queue.now).total_seconds())
        self._queue.advance(min(wait_s, behind_s))
        time.sleep(max(0.0, wait_s - behind_s))

    def _orders(self) -> Process:
        dice = self._dice
        for order in count(48_211):
            yield dice.expovariate(0.4)
            region = dice.choice(["eu", "eu", "us"])
            customer = dice.choice(["ada", "grace", "alan", "edsger", "barbara"])
            euros = f"{dice.randint(900, 29_900) / 100:.2f}"
            self._queue.enqueue_many(
                [
                    {"queue": "mail", "type": "receipt", "payload": {"order": order, "to": f"{customer}@example.org"}},
                    {
                        "queue": "thumbnails",
                        "type": "resize",
                        "payload": {"image": f"orders/{order}.jpg", "width": 320},
                    },
                    {
                        "queue": "invoices",
                        "type": "invoice",
                        "payload": {"order": order, "customer": customer, "total": euros, "currency": "EUR"},
                        "tags": {"region": region},
                    },
                ]
            )

    def _large_order(self) -> Process:
        """A job with steps, a sleep and children, one of which keeps failing."""
        queue = self._queue
        queue.enqueue({"order": 48_207, "customer": "grace", "total": "12900.00"}, queue="orders", type="order")
        job = self._take("orders", "sales-1")
        for name, value in (("check_address", True), ("charge", {"id": "ch_3NfK2e", "paid": "12900.00"})):
            yield self._dice.uniform(2, 6)
            queue.progress(job, steps={name: value})
        queue.release(job, wait_for="cooling-off", delay_seconds=HOUR_S / 2)
        yield HOUR_S / 2 + 1
        job = self._take("orders", "sales-1")
        yield 3
        queue.progress(job, steps={"reserve": {"warehouse": "Leipzig", "pallets": 4}})
        backoff = {"kind": "fixed", "seconds": 420}
        pallet: Any = {"queue": "packing", "type": "pack", "max_attempts": 25, "backoff": backoff}
        queue.release(job, children="pack", enqueue=[pallet | {"payload": {"pallet": number}} for number in range(4)])
        for number in count():
            job = self._take("packing", "warehouse-1")
            yield self._dice.uniform(2, 6)
            if number < 3:  # noqa: PLR2004 - the fourth pallet is missing
                queue.conclude(job)
            else:
                queue.fail(job, error="LookupError: the warehouse has no bin 17-C")
                yield 421

    def _take(self, queue: str, name: str) -> Job:
        job = self._queue.dequeue(queue=queue, consumer=name)
        assert job
        return job

    def _worker(self, queue: str, name: str) -> Process:
        while True:
            job = self._queue.dequeue(queue=queue, consumer=name)
            if job is None:
                yield self._dice.uniform(1, 4)
            elif queue == "invoices":
                yield from self._invoice(job)
            else:
                is_slow = queue == "thumbnails" and self._queue.now > datetime.now(UTC) - timedelta(seconds=SLOW_S)
                yield self._dice.uniform(0.1, 0.6) * (6 if is_slow else 1)
                self._queue.conclude(job)

    def _invoice(self, job: Job) -> Process:
        payload: Any = job.payload
        region = (job.tags or {})["region"]
        self._queue.progress(job, log=[f"order {payload['order']}: asking tax.example.{region} for the rate"])
        yield self._dice.uniform(0.3, 0.9)
        if region == "eu" and self._queue.now > datetime.now(UTC) - timedelta(seconds=OUTAGE_S):
            yield 19.4
            self._queue.fail(job, error=_TRACEBACK)
        else:
            self._queue.conclude(job, result={"pdf": f"invoices/{payload['order']}.pdf"})


def pictures(page: Page, queue: testing.LocalQueue, shop: Shop) -> Iterator[str]:
    """Show one view after the other, and yield their names."""

    def at(place: str, sign: str) -> None:
        page.evaluate("place => { location.hash = place; }", place)
        page.wait_for_selector(sign)
        shop.run(queue.now + timedelta(seconds=SETTLE_S))

    at("#/", ".trouble")
    yield "overview"
    at("#/tasks", ".change")
    yield "tasks"
    dead = queue.list_jobs(queue="invoices", status="DEAD", limit=1).jobs[0]
    at(f"#/jobs/{dead.id}", ".timeline")
    yield "job"
    [waiting] = queue.list_jobs(queue="orders").jobs
    at(f"#/jobs/{waiting.id}", ".lanes")
    yield "steps"


def save(picture: bytes, path: Path) -> int:
    """Write a picture with a palette of `COLOURS`; returns its size in bytes.

    Half of the palette are the most frequent colours, unchanged. A quarter each approximates the other vivid and the
    other pale colours: otherwise the dot of a status would get the colour of the text around it.
    """
    image = Image.open(io.BytesIO(picture)).convert("RGB")
    by_frequency = [colour for _, colour in sorted(image.getcolors(image.width * image.height), reverse=True)]
    often, rest = by_frequency[: COLOURS // 2], by_frequency[COLOURS // 2 :]
    vivid = [colour for colour in rest if max(colour) - min(colour) > VIVID_MIN]
    pale = [colour for colour in rest if max(colour) - min(colour) <= VIVID_MIN]
    palette = Image.new("P", (1, 1))
    palette.putpalette([*chain(*often), *stand_ins(vivid), *stand_ins(pale)])
    image.quantize(palette=palette, dither=Image.Dither.NONE).save(path, optimize=True)
    return path.stat().st_size


def stand_ins(colours: list[tuple[int, int, int]]) -> list[int]:
    """A quarter of the palette that approximates these colours, regardless of their frequency."""
    if not colours:
        return []
    each_once = Image.new("RGB", (len(colours), 1))
    each_once.putdata(colours)
    return each_once.quantize(COLOURS // 4).getpalette() or []


@click.command()
@click.option("--directory", default="docs/images", show_default=True, type=click.Path(path_type=Path))
def main(directory: Path) -> None:
    """Take the pictures."""
    MovableClock.ahead_s = -HOUR_S
    with testing.queue() as queue, sync_playwright() as playwright:
        shop = Shop(queue)
        shop.reach_the_present()
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=ARGUMENTS)
        page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT_MIN}, reduced_motion="reduce")
        page.on("console", lambda message: click.echo(f"console: {message.text}", err=True))
        page.on("pageerror", lambda error: click.echo(f"error: {error}", err=True))
        page.goto(f"http://{queue.address}/ui")
        for name in pictures(page, queue, shop):
            height = min(HEIGHT_MAX, page.evaluate("document.documentElement.scrollHeight"))
            picture = page.screenshot(full_page=True, clip={"x": 0, "y": 0, "width": WIDTH, "height": height})
            size = save(picture, directory / f"ui-{name}-{WIDTH}-light.png")
            click.echo(f"{name}: {size:,} bytes")
        browser.close()


if __name__ == "__main__":
    main()
