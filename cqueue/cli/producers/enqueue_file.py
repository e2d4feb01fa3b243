"""`cqueue enqueue --file`: sends the jobs of a file in parts and adds each line exactly once, across interruptions.

The protocol, described for users in docs/tasks/imports.md#interrupted-imports:

    before a part is sent     write its lines, from which its idempotency key follows, to the state file and sync it
    resume                    send the same lines with the same key: nodes do not add them a second time
    resume after KEY_S_MAX    nodes may have forgotten the key: require --in-doubt add or skip
    all lines added           delete the state file

Without a state file, errors name the line to go on with, and a resumed run may add jobs twice.

The file is sent in order, in parts of up to 10,000 lines or 1 MB. Each part is added whole or not at all. An import
waits while the nodes' memory for idempotency keys is full.
"""

import os
import secrets
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import sha256
from importlib import import_module
from io import IOBase
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple

import msgspec
from msgspec import Struct

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, connect
from cqueue.cli.command import Exit
from cqueue.cli.job_selection import AT_ONCE_MAX
from cqueue.cli.producers import file_formats
from cqueue.cli.producers.tables import Reading, Table
from cqueue.client.codecs import Codecs
from cqueue.client.job_fields import JobOptions
from cqueue.client.requests.coded_requests import encode_row
from cqueue.client.requests.jobs import EnqueuedIds
from cqueue.client.requests.request import Request, RetryMode, encode_fields, reader
from cqueue.client.values.envelopes import PREFIX
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable, Unusable
from cqueue.system import files
from cqueue.text.decoding import why_not_json

if TYPE_CHECKING:
    from cqueue.client.sync_client import Client


KEY_S_MAX: Final = 600.0
"""How long nodes remember an idempotency key, in seconds; docs/reference/api/conventions.md#idempotency-key."""
_MARGIN_S: Final = 15.0
"""Subtracted from `KEY_S_MAX`, because clocks differ and the last attempt takes time."""
_OF_A_BODY: Final = frozenset({"body_too_large", "invalid_json"})
"""Error codes about the whole request body, not about one job in it."""
_IS_NO_JOB: Final = "unknown field"
"""The text in a node's error message that shows that a line has a field which jobs do not have."""
_EXAMPLE_CHARS_MAX: Final = 1_000
_KEYS_FULL: Final = "keys_full"
_SEVERAL_CLUSTERS: Final = "several_clusters"
_READ_BYTES: Final = 1 << 20
_STDIN: Final = "-"
PART_BYTES_MAX: Final = 1_000_000
"""Initial size limit of a request body. Nodes accept 1 MiB by default; for less, `Lines.bytes_max` is lowered."""


def enqueue(
    nodes: NodeOptions,
    file: str,
    where: Path | None,
    options: dict[str, Any],
    doubt: str | None,
    *,
    how: Reading,
    print_ids: bool,
    codecs: Codecs | None,
    as_json: bool,
) -> None:
    """Add the jobs in a file and print their number, or with `print_ids` their ids.

    where: the path of the state file, which records the progress; with None, no progress is recorded.
    options: default values for fields that a job lacks.
    doubt: the value of `--in-doubt`: whether to "add" or "skip" lines that an earlier run may have added.

    Raises:
        CqueueError: not all jobs were added. Its detail says how far the import got.
    """
    began_s = time.perf_counter()
    with _opened(file) as source, connect(nodes) as client:
        name = "stdin" if file == _STDIN else file
        found = file_formats.read(name, source, how, options)
        lines = Lines(name, found.lines, options, found.unit, as_payload=how.as_payload, codecs=codecs)
        run = _Run(client, lines, where, found.table)
        if print_ids:
            run.on_added = partial(_print_ids, as_json=as_json)
        try:
            run.resume(doubt, KEY_S_MAX - _MARGIN_S - nodes.retry_s)
            with _progress(source, run) as show:
                while run.step():
                    show()
        except BaseException as error:
            where_it_is = _where(run, where)
            if not isinstance(error, CqueueError):
                output.words(f"cqueue: {where_it_is}")
                raise
            error.detail += f"; {where_it_is}"
            raise
        run.finish()
    seconds = time.perf_counter() - began_s
    if as_json and not print_ids:
        result = {"jobs": run.jobs, "duplicates": run.duplicates, "lines": run.state.line, "seconds": seconds}
        output.line(result)
    elif not print_ids:
        output.echo(run.jobs)
    more = (
        f"; {run.duplicates:,} duplicates skipped because their unique keys already existed" if run.duplicates else ""
    )
    output.words(f"{run.jobs:,} jobs added in {seconds:.1f} s, {run.jobs / seconds:,.0f} a second{more}")


def _print_ids(part: Part, added: EnqueuedIds, *, as_json: bool) -> None:
    for line, job_id in zip(part.numbers, added.ids, strict=True):
        if as_json:
            output.line({"line": line, "id": job_id})
        else:
            output.echo(job_id)


def _where(run: _Run, where: Path | None) -> str:
    """A message on which lines were added and how to resume."""
    state = run.state
    added = f"{state.line:,} lines are done"
    if state.lines:
        added += f", and the next {state.lines:,} may have been added"
    return f"{added}; {'run the same command again to resume' if where else f'continue with line {state.line + 1}'}"


def _named(error: Refused | Unavailable, lines: Lines, part: Part) -> CqueueError:
    """Add the file's line number to an error about one job, and suggest `--as-payload` after an unknown field."""
    if _IS_NO_JOB in error.detail:
        error.detail += " If" if error.detail.endswith(("?", ".")) else "; if"
        error.detail += f" each {lines.unit} is a payload, set --as-payload"
    index, _, _ = (error.pointer or "").removeprefix("/").partition("/")
    if index.isdecimal() and int(index) < len(part.numbers):
        about = error.detail.removeprefix(f"/{index}")
        error.detail = f"{lines.at(part.numbers[int(index)])}: {about.removeprefix(': ')}"
    elif isinstance(error, Refused) and len(part.numbers) == 1:
        error.detail = f"{lines.at(part.numbers[0])}: {error.detail}"
    return error


def _digest(part: Part) -> str:
    return sha256(part.body).hexdigest()


@contextmanager
def _opened(file: str) -> Iterator[BinaryIO]:
    """Open the file and lock it against other imports."""
    if file == _STDIN:
        yield sys.stdin.buffer
        return
    try:
        source = Path(file).open("rb", buffering=_READ_BYTES)  # noqa: SIM115 - closed below
    except OSError as error:
        raise Unusable(f"{file}: cannot be read: {error.strerror}", exit_code=Exit.USAGE) from error
    with source:
        try:
            files.lock(source.fileno())
        except OSError as error:
            raise Unusable(f"{file}: another cqueue process is already enqueuing this file") from error
        yield source


@contextmanager
def _progress(source: BinaryIO, run: _Run) -> Iterator[Callable[[], None]]:
    """Show a progress bar if stderr is a terminal and rich is installed. Yields the function that updates it."""
    # The bar is a convenience, so a version of rich that lacks its columns (before 12.3) is no reason to fail.
    if not (
        sys.stderr.isatty() and output.has_rich() and hasattr(import_module("rich.progress"), "TaskProgressColumn")
    ):
        yield lambda: None
        return
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn  # noqa: PLC0415

    total = os.fstat(source.fileno()).st_size if source.seekable() else None
    columns = (
        TextColumn("{task.fields[jobs]} jobs"),
        BarColumn(bar_width=None),
        TaskProgressColumn(),
        TextColumn("{task.fields[rate]}/s"),
        TimeRemainingColumn(compact=True),
    )
    began_s = time.perf_counter()
    with Progress(*columns, console=output.console(stderr=True), transient=True) as progress:
        task = progress.add_task("", total=total, completed=run.state.offset, jobs="0", rate="0")

        def show() -> None:
            rate = run.jobs / (time.perf_counter() - began_s)
            done = source.tell() if total else run.state.offset
            progress.update(task, completed=done, jobs=f"{run.jobs:,}", rate=f"{rate:,.0f}")

        yield show


class State(Struct):
    """The progress of an import, as stored in the state file.

    run: a random id of the import, included in every idempotency key.
    line, offset: how many lines and bytes of the file are done.
    lines: the number of lines in the request that is being sent, or 0 if no request is pending.
    digest, sent_s: the SHA-256 of that request's body, and when it was first sent, in Unix seconds.
    """

    run: str
    line: int = 0
    offset: int = 0
    lines: int = 0
    digest: str = ""
    sent_s: float = 0.0

    @property
    def key(self) -> str:
        """The `Idempotency-Key` of the part being sent."""
        return f"file-{self.run}-{self.line}-{self.digest[:16]}"


class _Run:
    """One run of an import, which sends the file in parts (batches of lines) and records its progress.

    jobs: how many jobs this run added.
    duplicates: how many jobs it did not add, because their unique keys were taken.
    on_added: called with each part that the nodes have accepted, and its ids.
    table: the source table, whose columns are described to the user before the first request; None for a JSON file.
    """

    def __init__(self, client: Client, lines: Lines, where: Path | None, table: Table | None) -> None:
        self._client, self._lines, self._where, self._table = client, lines, where, table
        self.state = State(secrets.token_hex(8))
        self.jobs = self.duplicates = 0
        self.on_added: Callable[[Part, EnqueuedIds], None] = lambda _part, _added: None
        self._waits = False

    def resume(self, doubt: str | None, sure_s: float) -> None:
        """Continue from the state file, if there is one, and resend the lines whose outcome is unknown.

        Resending is safe for `sure_s` seconds, while nodes remember the idempotency key. After that, `doubt` decides:
        "add" resends the lines, "skip" counts them as done, and None raises `OutcomeUnknown`.
        """
        if self._where is None or not self._where.exists():
            return
        try:
            self.state = msgspec.json.decode(self._where.read_bytes(), type=State)
        except (OSError, msgspec.DecodeError) as error:
            raise Unusable(
                f"{self._where}: not a state file (the progress file of `cqueue enqueue --file`): {error}",
                exit_code=Exit.USAGE,
            ) from error
        state = self.state
        self._lines.skip(state.line, state.offset)
        if not state.lines:
            return
        part = self._lines.part(state.line + 1, state.lines)
        if _digest(part) != state.digest:
            raise Unusable(
                f"{self._lines.name}: the file or the options have changed since lines {self._of(part)} were sent: "
                f"undo the change, or delete {self._where} to start over",
                exit_code=Exit.USAGE,
            )
        if 0 <= time.time() - state.sent_s <= sure_s or doubt == "add":
            self._send(part)
        elif doubt == "skip":
            self._done(part)
        else:
            raise OutcomeUnknown(
                f"lines {self._of(part)} may already be enqueued, and were sent too long ago to detect duplicates: "
                "check whether their jobs exist, then use --in-doubt skip if they do, or --in-doubt add if they do not"
            )

    def step(self) -> bool:
        """Send the next part of the file. Returns False if no lines are left.

        Raises:
            CqueueError: this part was not added, or that is unknown. Earlier parts were added.
        """
        part = self._lines.part(self.state.line + 1)
        if not part.lines:
            return False
        self.state.lines, self.state.digest, self.state.sent_s = len(part.lines), _digest(part), time.time()
        self._save()
        self._send(part)
        return True

    def finish(self) -> None:
        """Delete the state file, after all lines were added."""
        if self._where is not None:
            self._where.unlink(missing_ok=True)

    def _send(self, part: Part) -> None:
        if part.numbers:
            self._describe(part)
            call = Request(
                method="PUT",
                target="/jobs/enqueue",
                read=reader(EnqueuedIds),
                body=part.body,
                again=RetryMode.WITH_KEY,
                key=self.state.key,
            )
            try:
                added = self._client.run(call)
            except (Refused, Unavailable) as error:
                # The nodes have added nothing.
                self.state.lines = 0
                self._save()
                if error.code in _OF_A_BODY and len(part.numbers) > 1:
                    # Retry with half the size: that succeeds, or isolates the line at fault.
                    self._lines.bytes_max = len(part.body) // 2
                    self._lines.put_back(part)
                    return
                if error.code == _SEVERAL_CLUSTERS and not self._lines.of_one_queue:
                    self._lines.of_one_queue = True
                    self._lines.put_back(part)
                    return
                if isinstance(error, Unavailable) and error.code == _KEYS_FULL:
                    self._wait(error)
                    self._lines.put_back(part)
                    return
                raise _named(error, self._lines, part) from error
            self.jobs += len(added.ids) - len(added.duplicates)
            self.duplicates += len(added.duplicates)
            self.on_added(part, added)
        self._done(part)

    def _describe(self, part: Part) -> None:
        """Print once, for a table, which columns set job fields and which form the payload, and the first job."""
        if self._table is not None:
            example = bytes(msgspec.json.decode(part.body, type=list[msgspec.Raw])[0]).decode()
            if len(example) > _EXAMPLE_CHARS_MAX:
                example = f"{example[:_EXAMPLE_CHARS_MAX]}…"
            output.words(f"{self._lines.name}: {self._table.columns}\nfirst job: {example}")
            self._table = None

    def _wait(self, error: Unavailable) -> None:
        """Wait until nodes have forgotten old idempotency keys and accept new ones. Prints a message the first time."""
        if not self._waits:
            output.words(f"cqueue: {error.detail}; waiting")
            self._waits = True
        time.sleep(error.retry_after_s)

    def _done(self, part: Part) -> None:
        self.state.line += len(part.lines)
        self.state.offset += part.size
        self.state.lines = 0

    def _of(self, part: Part) -> str:
        return f"{self.state.line + 1:,} to {self.state.line + len(part.lines):,}"

    def _save(self) -> None:
        if self._where is None:
            return
        new = self._where.with_name(f".{self._where.name}.new")
        try:
            with new.open("wb") as file:
                file.write(msgspec.json.encode(self.state))
                file.flush()
                files.sync(file.fileno())
            new.replace(self._where)
        except OSError as error:
            raise Unusable(f"{self._where}: cannot be written: {error.strerror}") from error


class _Object(Struct):
    """Decodes only a few fields from a line of the file, and accepts any JSON object."""

    depends_on: msgspec.Raw = msgspec.Raw()
    queue: msgspec.Raw = msgspec.Raw()
    payload: msgspec.Raw = msgspec.Raw()
    tags: msgspec.Raw = msgspec.Raw()


_object: Final = msgspec.json.Decoder(_Object).decode
_payload: Final = msgspec.json.Decoder(msgspec.Raw).decode


def _without_null(job: bytes) -> bytes:
    """The job without the options that are null, which would override those of the command line."""
    fields = msgspec.json.decode(job, type=dict[str, msgspec.Raw])
    nulls = [name for name, value in fields.items() if bytes(value) == b"null"]
    unset = [name for name in nulls if name in JobOptions.__annotations__]
    if not unset:
        return job
    return msgspec.json.encode({name: value for name, value in fields.items() if name not in unset})


def _queue_of(line: bytes) -> bytes:
    """The `queue` field of a line, as raw JSON. The result is empty if the line has no such field or is invalid."""
    try:
        return bytes(_object(line).queue)
    except msgspec.DecodeError, UnicodeDecodeError:
        return b""


class Part(NamedTuple):
    """The lines of the file that are sent in one request.

    numbers: the line number of each job in `body`.
    lines: the lines as read from the file, including blank lines.
    """

    body: bytes
    numbers: list[int]
    lines: list[bytes]

    @property
    def size(self) -> int:
        """Size of the lines in the file, in bytes."""
        return sum(map(len, self.lines))


class Lines:
    """Reads a file of JSON lines in parts, each of which fits into one enqueue request.

    name, unit: what error messages call the file and one of its lines, such as "row".
    options: default values for fields that a job lacks.
    as_payload: whether each line is only a payload instead of a whole job.
    codecs: encode the payloads here, so that the size and the digest of a part are those of its request.
    of_one_queue: whether a part ends where the queue changes.
    """

    def __init__(
        self,
        name: str,
        source: IOBase,
        options: dict[str, Any],
        unit: str = "line",
        *,
        as_payload: bool = False,
        codecs: Codecs | None = None,
    ) -> None:
        self.name, self.unit = name, unit
        self.bytes_max = PART_BYTES_MAX
        self.of_one_queue = False
        self._source, self._codecs = source, codecs
        self._before = encode_fields(options)[:-1] if options else b""
        self._as_payload = as_payload
        self._warns_of_tags = "tags" in options
        if as_payload:
            self._before = (self._before + b"," if options else b"{") + b'"payload":'
        self._ahead: deque[bytes] = deque()

    def skip(self, lines: int, size: int) -> None:
        """Skip the first `lines` lines, which have `size` bytes in total."""
        if self._source.seekable():
            there = min(self._source.seek(0, os.SEEK_END), size)
            self._source.seek(there)
        else:
            there = sum(len(self._source.readline()) for _ in range(lines))
        if there != size:
            raise Unusable(
                f"{self.name}: cannot resume: the file is now shorter than the part that was already enqueued"
            )

    def part(self, first: int, exactly: int = 0) -> Part:
        """Read the next part. At the end of the file, the returned part has no lines.

        first: the line number of the part's first line.
        exactly: how many lines to read; 0 reads as many as fit into one request.
        """
        jobs: list[bytes] = []
        numbers: list[int] = []
        lines: list[bytes] = []
        size, readline, ahead, last = 2, self._source.readline, self._ahead, b""
        while len(lines) < (exactly or AT_ONCE_MAX):
            line = ahead.popleft() if ahead else readline()
            job = line.strip()
            if job:
                size += len(job) + len(self._before) + 1
                queue = _queue_of(job) if self.of_one_queue else b""
                needs_next_part = size > self.bytes_max or queue != last
                if needs_next_part and jobs and not exactly:
                    ahead.appendleft(line)
                    break
                last = queue
                numbers.append(first + len(lines))
                whole = self._whole(job, numbers[-1])
                jobs.append(whole if self._codecs is None else self._encoded(whole, numbers[-1]))
                size += len(jobs[-1]) - len(whole)
            elif not line:
                break
            lines.append(line)
        return Part(b"[" + b",".join(jobs) + b"]", numbers, lines)

    def at(self, number: int) -> str:
        """Describe a line for an error message, as in `jobs.csv, line 7`."""
        return f"{self.name}, {self.unit} {number}"

    def put_back(self, part: Part) -> None:
        """Return the lines of a part, so that they are read again."""
        self._ahead.extendleft(reversed(part.lines))

    def _whole(self, line: bytes, number: int) -> bytes:
        """Validate a line and return its job as JSON, with the command-line options as defaults for missing fields."""
        if self._as_payload:
            self._decoded(_payload, line, number)
            return self._before + line + b"}"
        depends_on = self._decoded(_object, line, number).depends_on
        if b"position" in bytes(depends_on):
            # A position would count within the part, and where parts begin is not predictable.
            raise Refused(
                f"{self.at(number)}: depends_on must contain job ids, not positions, because a file is sent in "
                "several requests"
            )
        if b"null" in line:
            line = self._decoded(_without_null, line, number)
        if not self._before:
            return line
        if self._warns_of_tags and bytes(_object(line).tags):
            self._warns_of_tags = False
            output.words(f"warning: {self.at(number)}: --tag does not apply to a {self.unit} that has the field tags")
        # Options come first: if a field occurs twice, nodes use the last one. Source:
        # docs/reference/api/conventions.md#bodies.
        rest = line[1:].lstrip()
        return self._before + (b"" if rest.startswith(b"}") else b",") + rest

    def _encoded(self, job: bytes, number: int) -> bytes:
        if not self._as_payload and bytes(_object(job).payload).startswith(f'"{PREFIX}'.encode()):
            raise Refused(f"{self.at(number)}: the payload is encoded already, so enqueue this line without --app")
        try:
            return encode_row(self._codecs, job)
        except CqueueError as error:
            error.detail = f"{self.at(number)}: {error.detail}"
            raise

    def _decoded[T](self, decode: Callable[[bytes], T], line: bytes, number: int) -> T:
        what = "not JSON" if self._as_payload else "not a JSON object"
        try:
            return decode(line)
        except msgspec.ValidationError as error:
            raise Refused(f"{self.at(number)}: {what}: {error}") from error
        except msgspec.DecodeError as error:
            why = why_not_json(line, error).removeprefix("is not JSON: ")
            raise Refused(f"{self.at(number)}: {what}: {why}") from error
        except UnicodeDecodeError as error:
            raise Refused(f"{self.at(number)}: not UTF-8: save it as UTF-8, or set --encoding") from error
