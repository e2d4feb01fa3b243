"""How an engine asks for jobs when tokens, proxies or limits get in its way. A snapshot has each timeline."""

from __future__ import annotations

from asyncio import sleep

import pytest

from cqueue import Refused
from cqueue.client.transport.retry import Lost
from cqueue.worker.engine import intake
from tests.worker.timeline import DONE, played, work

pytestmark = pytest.mark.slow

BAD_TOKEN = (401, "invalid_token")


@pytest.mark.parametrize(
    ("refusal", "has_token_file", "waits"),
    [(BAD_TOKEN, True, True), (BAD_TOKEN, False, False), ((403, "forbidden"), True, False)],
)
@played
async def test_a_refused_worker_ends_unless_its_token_may_be_renewed_soon(
    line, monkeypatch, refusal, has_token_file, waits
):
    monkeypatch.setattr(intake, "TOKEN_S", 2.5)
    line.add(0)
    line.start(work, has_token_file=has_token_file, concurrency=1)
    await sleep(0.02)
    line.refusals[b'"wait":20'] = refusal
    await sleep(2)
    assert line.task.done() != waits
    with pytest.raises(Refused):
        await line.task


@played
async def test_a_job_whose_response_a_proxy_blocks_does_not_hold_up_the_others(line):
    async def proxy(request, forward):
        response = await forward(request)
        return Lost("closed") if b"forbidden" in response.body else response

    async def handle(_job, _context):
        pass

    line.add("fine", "forbidden", "fine")
    line.proxy = proxy
    line.start(handle, concurrency=3)
    assert await line.stop_after(16) == [DONE, "IN_PROGRESS", DONE]
    assert len(line.logged("job_not_received")) == 1
