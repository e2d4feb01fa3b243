"""A slow codec delays only the calls that need it, and a call decodes only what it returns."""

import asyncio
import copy
import threading

import pytest

from cqueue import App, Codec, JobNotFinished
from cqueue.client.values.codec_threads import in_codec_thread


def test_a_call_passes_the_hanging_calls_of_its_burst():
    async def main():
        passed = threading.Event()
        hanging = [in_codec_thread(passed.wait) for _ in range(33)]
        with pytest.raises(IndexError):
            await in_codec_thread([].pop)
        hanging.pop().cancel()
        passed.set()
        return await asyncio.gather(*hanging)

    assert asyncio.run(main()) == [True] * 32


def test_a_handle_fetches_only_the_values_that_are_read(q):
    fetched = []

    class Bucket(Codec):
        name = "bucket"

        def encode(self, data, _owner):
            return "", data

        def decode(self, _key, data):
            fetched.append(data)
            return data

    app = App(codec=Bucket())
    handle = app.task(name="double")(lambda number: 2 * number).enqueue(4)
    with pytest.raises(JobNotFinished) as polled:
        handle.result(0)
    assert (handle.status(), asyncio.run(handle.status_async()), fetched) == ("QUEUED", "QUEUED", [])
    assert polled.value.job.payload == copy.deepcopy(polled.value).job.payload == {"number": 4}
    q.run_due(app)
    fetched.clear()
    assert (handle.result(), fetched) == (8, [b"8"])
