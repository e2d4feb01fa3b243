"""The application that the workers in a guest run as `shop.tasks:app`."""

from __future__ import annotations

import os
import socket
import time

from cqueue import App

LEDGER = ("10.0.2.100", 7000)

# A real application needs some seconds for its imports.
time.sleep(int(os.environ.get("SHOP_IMPORT_S", "0")))

app = App()


@app.task(name="ship")
def ship(order: str) -> str:
    """Record this run in the test's ledger, which decides when the task ends."""
    with socket.create_connection(LEDGER) as ledger:
        ledger.sendall(f"{order}\n".encode())
        ledger.recv(1)
    return order


@app.task(name="allocate")
def allocate(size_mib: int) -> int:
    memory = bytearray(size_mib * 2**20)
    return len(memory)
