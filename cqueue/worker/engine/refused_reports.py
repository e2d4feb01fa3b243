"""Decides how a job waits while a node refuses its new jobs or options for a reason that an operator can fix.

The worker keeps the lease and sends the request again, for as many jobs as half of its slots. Further jobs are parked
with the remedy as their reason, and so are all such jobs when the worker stops. So the worker's other jobs continue.
A job whose new jobs cannot follow it into its cluster is parked at once: only then do the status and `explain` show it.
"""

from asyncio.tasks import sleep  # The tests of a program may mock `asyncio.sleep`.
from collections.abc import Awaitable, Callable
from contextlib import suppress

from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.courier import Courier, Undelivered
from cqueue.worker.engine.decisions import FAILURES
from cqueue.worker.engine.intake import Intake
from cqueue.worker.engine.lease_keeper import PAUSE_S
from cqueue.worker.engine.refusals import REMEDIES
from cqueue.worker.outcomes import Parked


class RefusedReports:
    """The requests of one engine that wait for an operator."""

    def __init__(self, courier: Courier, intake: Intake) -> None:
        self._courier, self._intake = courier, intake
        self._waiting = 0

    async def insist[T](self, attempt: Attempt, send: Callable[[], Awaitable[T]], *, is_kept: bool = True) -> T:
        """Call `send` until no fixable refusal meets it.

        is_kept: whether the handler's work is stored in the job. Otherwise parking would repeat that work, so the job
        is held regardless of the slots. The same goes for a job that would expire while it is parked.

        Raises:
            Parked: the job cannot wait in this worker.
            Undelivered: `send` has failed in another way.
        """
        must_hold = not is_kept or (attempt.ending is not None and attempt.job.expires_at is not None)
        is_counted = False
        try:
            while True:
                try:
                    return await send()
                except Undelivered as why:
                    if why.code not in REMEDIES:
                        raise
                    reason = f"the worker's report was {why}. To let the job continue, {REMEDIES[why.code]}"
                    may_wait = why.code != "several_clusters"
                if may_wait and not is_counted and self._waiting < self._intake.concurrency // 2:
                    is_counted = True
                    self._waiting += 1
                keeps_job = is_counted or must_hold
                if not keeps_job or self._intake.is_ending or await self._is_called_off(attempt):
                    raise Parked(reason)
                await sleep(PAUSE_S)
        finally:
            self._waiting -= is_counted

    async def _is_called_off(self, attempt: Attempt) -> bool:
        """Whether the job is cancelled or lost. A node refuses a token before it looks at the job."""
        with suppress(*FAILURES):
            (outcome,) = await self._courier.extend([attempt])
            return outcome.cancel_requested or outcome.code is not None
        return False
