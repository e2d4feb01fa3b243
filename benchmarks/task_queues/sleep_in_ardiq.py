"""The task of `sleeping` in ArdiQ. As a program, this adds the backlog, with the seconds in its argument."""

import asyncio
import os
import sys

from ardiq import Ardiq

from benchmarks.task_queues import measured

_concurrency = os.environ.get("TASK_QUEUES_CONCURRENCY")
_settings = {"concurrency": int(_concurrency)} if _concurrency else {}
app = Ardiq(redis_url=f"redis://127.0.0.1:{measured.PORT}", **_settings)
sleep = app.task(name="sleep")(measured.sleep)

if __name__ == "__main__":
    asyncio.run(app.enqueue_many([sleep.prepare(float(sys.argv[1])) for _ in range(measured.JOBS)]))
    print("{}")
