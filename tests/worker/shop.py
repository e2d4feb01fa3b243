"""`python shop.py ADDRESS TOKEN LEDGER`: a worker whose handlers add jobs. shop.mjs is the same for Node.js."""

import logging
import sys
from pathlib import Path

from cqueue import Worker


def order(job, context):
    with Path(sys.argv[3]).open("a") as ledger:
        ledger.write(f"{job.id}\n")
    context.enqueue_next([{"queue": "mail", "payload": job.id}])
    return {"shipped": job.id}


if __name__ == "__main__":
    logging.basicConfig()
    worker = Worker(sys.argv[1], token=sys.argv[2], concurrency=4)
    worker.job("order")(order)
    worker.job("newsletter")(lambda _job, context: context.gather("pages", [{"type": "page"}]))
    worker.job("page")(lambda _job, _context: "printed")
    worker.run()
