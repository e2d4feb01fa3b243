"""`TransactionStep`: runs the function of a step in a transaction, and commits a record of its result with its rows.

The handler gets an error of the step only once the database has shown that the step has not committed, and never will
under this or an older lease. If the database cannot show that, the attempt fails, and no `except` block runs.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol, cast

import msgspec

from cqueue import logs
from cqueue.client.codecs import Codecs, owner_of
from cqueue.client.job_fields import Job
from cqueue.client.job_reader import CodecError
from cqueue.client.values.envelopes import is_envelope
from cqueue.client.values.values import encode
from cqueue.relay.database import has_table
from cqueue.tasks.current_task import own_transaction
from cqueue.tasks.transactions import records
from cqueue.tasks.transactions.databases import COMMITS, AppDatabase, Transaction
from cqueue.tasks.unsent import Unsent
from cqueue.text.masking import masked
from cqueue.worker.handler_run import HandlerRun
from cqueue.worker.outcomes import Cancelled, Dead, Parked, Retry, StoppedAgain, Suspended, parked_for_codec, summary_of
from cqueue.worker.settings import Connection
from cqueue.worker.steps import open_writes
from cqueue.worker.steps.recorded_call import Encoded
from cqueue.worker.steps.steps import Steps

log = logs.of(__name__)


class App(Protocol):
    """What a step uses of its app."""

    _connection: Connection

    def _database(self) -> AppDatabase | None: ...


class Home(NamedTuple):
    """Where the transaction steps of a task run. Outside of a worker, they keep no records, and have no `codecs`.

    send_calls: sees to it that the rows of the outbox become jobs.
    """

    app: App
    codecs: Codecs | None = None
    send_calls: Callable[[], None] | None = None


class _CalledOff(Exception):
    """Rolls back the transaction in a thread whose asyncio task has been cancelled."""


class TransactionStep:
    """One call of `transaction`. `run` is the function of an ordinary step, so it may be called for several tries."""

    def __init__(self, steps: Steps, name: str, *, is_awaited: bool) -> None:
        self._steps, self._flow, self._name = steps, steps.flow, name
        self._run = cast("HandlerRun", steps.flow.host)
        self._home: Home = self._run.home
        database = None if self._run.home is None else self._home.app._database()
        if database is None:
            raise self._refuse("has no database: pass `engine` or `django` to the App of its task")
        self._database = database
        self._is_awaited = is_awaited
        self._transaction: Transaction | None = None
        """Set until the commit has ended."""
        self._calls: list[Unsent] = []
        self._refusal: BaseException | None = None
        self._has_begun_commit = False
        self._has_committed = False
        self._is_called_off = False
        self._errors_before = len(self._flow.errors.all)

    # -- for the calls that the function makes -----------------------------------------------------

    @property
    def is_recorded(self) -> bool:
        """Whether a replay may skip the function, so that its calls have to go through the outbox."""
        return self._home.codecs is not None

    def database_for(self, on_commit: object) -> object:
        """The `on_commit` of the open transaction, if a call with this option belongs to it; otherwise None."""
        transaction = self._transaction
        if transaction is None or not (on_commit is None or transaction.is_named_by(on_commit)):
            return None
        return transaction.on_commit

    def add_call(self, unsent: Unsent, connection: Connection) -> None:
        """Accept a call into the transaction. `connection` is that of the call's app."""
        if self._has_begun_commit:  # It is too late to refuse the call of a listener.
            self._calls.append(unsent)
            return
        if unsent.message is not None:
            raise self._refuse("sends a message, which cannot be committed with its rows. Send it in the next step")
        if connection.nodes not in {(), self._home.app._connection.nodes}:  # noqa: SLF001 - cqueue's own
            raise self._refuse("enqueues a task of an app with other nodes. Enqueue that task in the next step")
        self._calls.append(unsent)

    # -- the step ----------------------------------------------------------------------------------

    def run(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Encoded:
        """Return the recorded result of the step, or call the function, and commit."""
        self._check(function)
        self._calls, self._has_begun_commit = [], False
        result = self._commit_or_find(function, args, kwargs)
        self._has_committed = True
        self._database.expire_session()
        may_have_calls = bool(self._calls) or not self._has_begun_commit  # A worker that has died may have made some.
        if may_have_calls and self._home.send_calls is not None:
            with suppress(asyncio.CancelledError):
                self._database.blocking(self._home.send_calls)
        return result

    @contextmanager
    def hiding_late_errors(self) -> Iterator[None]:
        """Surround the whole step. If the job cannot store a committed result, no `except` block may undo the step."""
        try:
            yield
        except Exception as error:
            if isinstance(error, Cancelled | Suspended) or not (self._has_committed and self.is_recorded):
                raise
            if isinstance(error, Dead) and error is self._flow.ending:
                remedy = (
                    f"send a result in its place, with `cqueue answer {self._job.id} NAME VALUE`, and redrive the job"
                )
                why = f"the transaction step {self._name} has committed its rows, but {error}. To continue, {remedy}"
                self._flow.replace_ending(Dead(why))
            raise self._end_unseen(error) from error

    async def outlast_cancellation(self, call_step: Callable[[], Awaitable[Any]]) -> Any:
        """Await the whole step. If it is cancelled after its commit, an `except TimeoutError` must not undo it.

        A stop, or the failure of a parallel step, still cancels the branch.
        """
        try:
            return await call_step()
        except asyncio.CancelledError:
            is_ending = self._run.firm_reason is not None or self._flow.ending is not None
            has_failure_beside = len(self._flow.errors.all) > self._errors_before
            if is_ending or has_failure_beside or not (self._has_committed and self.is_recorded):
                raise
        return await call_step()

    async def run_async(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Encoded:
        """Do the work of `run` for async code. A cancellation that comes too late for the commit has no effect."""
        running: Awaitable[Encoded] = self._database.from_async(partial(self.run, function, *args, **kwargs))
        if self._database.is_async:
            return await running
        thread = asyncio.ensure_future(running)
        try:
            await asyncio.wait([thread])
        except asyncio.CancelledError as cancellation:
            result = await self._call_off(thread, cancellation)
        else:
            result = thread.result()
        self._database.expire_session()  # The thread does not see the session of the event loop.
        return result

    async def _call_off(self, thread: asyncio.Future[Encoded], cancellation: asyncio.CancelledError) -> Encoded:
        """A thread cannot be cancelled. So keep it from committing, and wait for it, in case it already has."""
        self._is_called_off = True
        try:
            await asyncio.wait([thread])
        except asyncio.CancelledError as again:
            thread.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
            raise self._end_in_doubt(again) from again
        if isinstance(thread.exception(), Exception):
            raise cancellation
        return thread.result()

    def _check(self, function: Callable[..., Any]) -> None:
        if self._database.is_async and not self._is_awaited:
            raise self._refuse("uses an AsyncEngine: await `transaction_async` in an `async def` task")
        if why := self._database.check(function):
            raise self._refuse(why)

    def _commit_or_find(self, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Encoded:
        try:
            return self._commit(function, args, kwargs)
        except (Exception, Cancelled, asyncio.CancelledError) as error:
            is_ending = error is self._flow.ending or self._run.firm_reason is not None
            if not self.is_recorded or (is_ending and not self._has_begun_commit):
                raise
            recorded = self._look_for_record()
            if recorded is None:
                raise
            self._run.log(f"the step {self._name} has committed, so this error does not count: {summary_of(error)}")
            log.warning("error_after_commit", id=self._job.id, step=self._name, error=masked(summary_of(error)))
            return recorded

    def _commit(self, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Encoded:
        with self._taking_calls(), self._database.begin(self._refuse) as transaction:
            self._transaction = transaction
            _writes().owned = transaction.owned
            if self.is_recorded and (recorded := self._claim(transaction)):
                return recorded
            data = self._encoded(self._call(transaction, function, args, kwargs))
            if self.is_recorded:
                self._record(transaction, data)
            else:  # As the record does, this raises if PostgreSQL has aborted the transaction.
                transaction.execute("SELECT 1")
            self._check_stops()
            self._has_begun_commit = True
        return Encoded(data)

    @contextmanager
    def _taking_calls(self) -> Iterator[None]:
        """Let calls join the transaction, also those of a listener that runs just before the commit."""
        token = own_transaction.set(self)
        try:
            yield
        finally:
            self._transaction = None
            own_transaction.reset(token)

    def _call(
        self, transaction: Transaction, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]
    ) -> Any:
        self._check_stops()  # The claim may have waited for long.
        result = transaction.call(function, args, kwargs)
        if self._refusal is not None:  # The function has caught it.
            raise self._refusal
        if _writes().has_any():
            raise self._refuse(
                "has uncommitted writes or tasks in another session or database, which a replay would not repeat."
                " Write only in the step's own transaction"
            )
        self._steps.check_complete(self._name, _writes())
        return result

    def _encoded(self, result: Any) -> bytes:
        """The JSON of a result. A result that the job could not store rolls the transaction back."""
        for unsent in self._calls:
            unsent.commits_with_step = True
        try:
            data, unfit = self._steps.values.encode(self._name, result, is_strict=True)
        except Dead as error:
            raise self._flow.end_with(error) from error.__cause__
        finally:
            for unsent in self._calls:
                unsent.commits_with_step = False
        if unfit is not None:
            raise self._flow.end_with(unfit)
        return data

    def _check_stops(self) -> None:
        """Commit nothing for a job that is cancelled, lost or out of time. A stopping worker finishes its steps."""
        if self._is_called_off:
            raise _CalledOff
        if self._run.firm_reason not in {None, "stopping"}:
            raise Cancelled(self._run.firm_reason)

    def _refuse(self, why: str) -> BaseException:
        """End the job for a mistake in the step, even if the exception is caught."""
        self._refusal = self._flow.end_with(Dead(f"the transaction step {self._name} {why}"))
        return self._refusal

    # -- the record --------------------------------------------------------------------------------

    @property
    def _job(self) -> Job:
        return cast("Job", self._run.job)

    def _claim(self, transaction: Transaction) -> Encoded | None:
        stored = records.claim(transaction, records.id_of(self._job, self._name), self._job.lease_token or 0)
        if stored is None:
            return None
        self._run.log(f"the step {self._name} has found the record of its commit, and returns that result")
        return Encoded(self._coded(partial(_decode, stored.encode())))

    def _record(self, transaction: Transaction, data: bytes) -> None:
        stored = self._coded(partial(_encode, data, self._job, self._name)).decode()
        try:
            is_complete = records.complete(transaction, records.id_of(self._job, self._name), stored)
        except Exception as error:
            error.add_note(
                "The step's function has returned. If it catches the error of a query, it needs a savepoint."
            )
            raise
        if not is_complete:
            raise self._refuse(COMMITS)

    def _coded(self, convert: Callable[[Codecs], bytes]) -> bytes:
        codecs = cast("Codecs", self._home.codecs)
        return self._database.blocking(partial(convert, codecs)) if codecs.blocks else convert(codecs)

    def _look_for_record(self) -> Encoded | None:
        """After an error, return the step's recorded result. If there is none, leave a fence for older leases.

        The claim waits for any transaction that still holds the row, such as a commit whose connection has broken.
        """
        try:
            with self._database.begin(self._refuse) as transaction:
                if has_table(transaction, records.TABLE):
                    return self._claim(transaction)
        except CodecError as error:
            raise self._end_unseen(parked_for_codec(error)) from error
        except (Exception, asyncio.CancelledError) as error:
            raise self._end_in_doubt(error) from error
        why = f"the step {self._name} has not run, because the database has no table {records.TABLE}"
        raise self._end_unseen(Parked(f"{why}: {self._database.how_to_create_tables}"))

    def _end_in_doubt(self, error: BaseException) -> BaseException:
        why = f"the database does not tell whether the step {self._name} has committed, so the next attempt asks again"
        return self._end_unseen(Retry(f"{why}: {summary_of(error)}"))

    def _end_unseen(self, ending: Exception) -> BaseException:
        """End the attempt. Returns an exception that `except Exception` does not catch, so that nothing is undone."""
        if self._run.firm_reason is not None:
            return Cancelled(self._run.firm_reason)
        self._flow.end_with(ending)
        return StoppedAgain()


def _writes() -> open_writes.OpenWrites:
    return cast("open_writes.OpenWrites", open_writes.of_step.get())


def _encode(data: bytes, job: Job, step: str, codecs: Codecs) -> bytes:
    """Pass a result through the codecs, as the worker does when it stores that result in the job."""
    owner = codecs.known_owner(job.id) or owner_of(job, {})
    return codecs.encode(data, owner._replace(place=f"{job.id}/steps/{step}"))


def _decode(stored: bytes, codecs: Codecs) -> bytes:
    """The JSON of a recorded result. Raises `CodecError` if a codec or a key is not available."""
    if not stored.startswith(b'"') or not is_envelope(envelope := msgspec.json.decode(stored)):
        return stored
    value = codecs.decode(envelope, "the record of a transaction step")
    if isinstance(value, CodecError):
        raise value
    return encode(value)
