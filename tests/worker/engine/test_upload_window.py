"""The bytes of large uploads in flight are limited to the bytes that were recently acknowledged."""

import asyncio

import pytest

from cqueue.worker.engine.upload_window import TO_CODECS, UploadWindow
from tests.worker.timeline import play


@pytest.mark.parametrize(
    ("upload_s", "expected_s"),
    [(6, [0, 6, 12, 18, 0]), (1, [0, 1, 2, 2, 0]), (35, [0, 10, 20, 30, 0])],
    ids=["slow", "quick", "hanging"],
)
def test_when_four_large_uploads_and_a_small_one_begin(upload_s, expected_s):
    async def script(line):
        line.has_exited = True  # Only the virtual clock is needed, and no engine.
        window, now = UploadWindow(TO_CODECS), asyncio.get_running_loop().time
        start_s = now()

        def upload():
            return asyncio.sleep(upload_s, round(now() - start_s))

        assert await asyncio.gather(*[window.run(size, upload) for size in [5_000_000] * 4 + [100]]) == expected_s

    play(script)
