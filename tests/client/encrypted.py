"""Keys and values for the tests of encryption."""

from __future__ import annotations

from cqueue import Encryption, Worker

KEYS = {name: name.encode().ljust(32) for name in ("old", "new", "acme", "bolt")}
PRIVATE = "ada@example.com"
LOOKALIKE = "$cqueue:encrypted:old:AAAA"
ACME, BOLT = {"tenant": "acme"}, {"tenant": "bolt"}


def encryption(default="old", without=None):
    keys = {name: key for name, key in KEYS.items() if name != without}
    return Encryption(keys, default=default, choose=lambda job: job.tags.get("tenant"))


def key_of(stored):
    return stored.split(":")[2]


def echoing(q, codec=None):
    worker = Worker(q.address, codec=codec)
    worker.job(lambda job, _context: job.payload)
    return worker
