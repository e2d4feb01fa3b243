"""`Defaults`: makes the options of a task hold for a job whose producer did not know them."""

import asyncio
from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any, Final

from cqueue import logs
from cqueue.worker.context import Context, run_of

log = logs.of(__name__)

_STORED: Final = ("max_attempts", "backoff", "on_failure", "cleanup_max_attempts", "cleanup_backoff")
"""The options that decide what follows a failure, so that a worker can still store them."""
_TOO_LATE: Final = ("order_key", "limit_key", "shared_limit", "unique_key")
"""Options that have to be known before a job is delivered. A job that lacks one is run all the same."""


class Defaults:
    """Stores the `options` of the task `name` in its jobs, before the task runs."""

    def __init__(self, name: str, options: Mapping[str, Any]) -> None:
        self._name = name
        self._stored = {option: options[option] for option in _STORED if option in options}
        self._too_late = [option for option in _TOO_LATE if option in options]

    def __bool__(self) -> bool:
        return bool(self._stored or self._too_late)

    def store(self, context: Context) -> None:
        """Block until the job has the options. Raises `Cancelled` if the task must not begin after all."""
        if request := self._request(context):
            request.result()
            context.check()

    async def store_async(self, context: Context) -> None:
        """Wait until the job has the options; see `store`."""
        if request := self._request(context):
            await asyncio.wrap_future(request)
            context.check()

    def _request(self, context: Context) -> Future[None] | None:
        if missing := [option for option in self._too_late if not getattr(context.job, option)]:
            hint = "a job of this task was enqueued without these options, which only its producer can set"
            logs.warn_once(log, "task_options_missing", type=self._name, options=", ".join(missing), hint=hint)
        return run_of(context).request_defaults(self._stored)
