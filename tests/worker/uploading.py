"""A worker whose codec hangs for large values until a job of the type `repair` has run. uploading.mjs is its twin."""

import threading

from cqueue import Codec, Worker

repaired = threading.Event()
reports = []


class Bucket(Codec):
    name = "bucket"

    def encode(self, data, _owner):
        if len(data) < 1_000:
            return None
        repaired.wait()
        return "key", b""

    def decode(self, _key, _data):
        return b"null"


if __name__ == "__main__":
    worker = Worker(codec=Bucket(), concurrency=2, prefetch=100)
    worker.job("report")(lambda job, _: reports.append(job.id) or "x" * 200_000)
    worker.job("mail")(lambda *_: len(reports))
    worker.job("repair")(lambda *_: repaired.set())
    worker.run()
