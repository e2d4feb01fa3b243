"""A worker for orders with a charge, children and a clean-up. `test_cleanups` runs it with `cqueue worker`.

The file `SHOP_CALLS` stands for the bank and the carrier: it gets a line for each call. Once the file `SHOP_DEPLOYED`
exists, a worker that starts has new code, in which a parcel has one more field.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from pathlib import Path

from cqueue import App, FailedJob, context

app = App()
WORK_S = 0.05


@dataclass
class Parcel:
    """What is packed and shipped."""

    order_id: int
    if Path(os.environ["SHOP_DEPLOYED"]).exists():
        express: bool = False


def call(what: str, order_id: int) -> None:
    """Call the bank or the carrier, with the order's id as the idempotency key."""
    time.sleep(WORK_S)
    with Path(os.environ["SHOP_CALLS"]).open("a", encoding="utf-8") as calls:
        calls.write(f"{order_id} {what}\n")


@app.task
def undo_order(failed: FailedJob) -> None:
    """Refund the charge and recall the shipment, if there are any."""
    call("undo", failed.id)


@app.task(max_attempts=100)
def pack(parcel: Parcel) -> None:
    """Pack a parcel."""
    call("pack", parcel.order_id)


@app.task(max_attempts=100)
def ship(parcel: Parcel) -> None:
    """Ship a parcel."""
    call("ship", parcel.order_id)


@app.task(on_failure=undo_order)
def order() -> None:
    """Charge, then pack and ship."""
    order_id = context().job.id
    context().step("charge", call, "charge", order_id)
    context().gather("parts", [pack.call(Parcel(order_id)), ship.call(Parcel(order_id))])
