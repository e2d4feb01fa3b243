"""Checks that a node can load what a restore writes. After a bug, a state may encode well and still not load.

A restore may have no more memory than the node had, so this check holds only one state at a time.
"""

import gc
import mmap
import tempfile
from bisect import bisect_left
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path

from cqueue.errors import Unusable
from cqueue.server.archive.folder import Folder
from cqueue.server.archive.moments import Moment, Until, chain_before, stored_state
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.raft.raft_log import Entry
from cqueue.server.raft.stored_log import StoredLog
from cqueue.server.replica.bugs import apply_all, count_left_out, place_of

Start = tuple[int, StateMachine, Iterable[Entry]]
"""The index of a snapshot that loads, its state, and all later log entries."""


def encode_checked(moment: Moment, source: Folder | StoredLog | None, until: Until, target: Path | None) -> memoryview:
    """Encode the state of a moment, and replace that state by the one that a node would load.

    moment: the state at one log index, from which the restore's options may have removed jobs or queues.
    source: where the moment is from; None for a backup file, which was loaded before these options changed its state.
    target: the path that the restore will write, whose disk has room for the encoded state; None for stdout.

    Raises:
        Unusable: the state does not load. The message names the last moment that does.
    """
    try:
        return _encode_and_load(moment.machine, target)
    except MemoryError:
        raise Unusable("nothing was written, because the memory ran out: give `restore` as much as a node") from None
    except Exception as error:  # noqa: BLE001 - a bug may raise anything
        why = place_of(error)
    _drop_state(moment.machine)
    way_out = "The state loads without the options that change it, so leave out fewer or other jobs"
    if source is not None:
        start = partial(_start, source, until)
        if (index := _last_loading_index(start, moment.index, target)) < moment.index:
            lost = count_left_out(entry for entry in start()[2] if entry.index > index)
            way_out = (
                f"The last log entry whose state loads is {index}. Going back to it loses {lost}, although clients may "
                f"have got confirmations for them. To accept that, repeat the command with --until {index}"
            )
    raise Unusable(
        f"nothing was written, because no node could load the state at index {moment.index}: loading it raised {why}. "
        f"This is a bug in cqueue. {way_out}"
    )


def _encode_and_load(machine: StateMachine, target: Path | None) -> memoryview:
    encoded = _encode(machine, target)
    _drop_state(machine)
    vars(machine).update(vars(StateMachine.restore(encoded)))
    return encoded


def _drop_state(machine: StateMachine) -> None:
    vars(machine).update(vars(StateMachine()))
    gc.collect()  # A state has cycles.


def _encode(machine: StateMachine, target: Path | None) -> memoryview:
    """Encode a state into a mapped file near `target`, or else into memory. The /tmp of a container is too small."""
    if target is not None:
        with suppress(OSError):
            directory = next(filter(Path.is_dir, (target, *target.absolute().parents)))
            with tempfile.TemporaryFile(dir=directory) as file:
                file.writelines(machine.snapshot_pieces())
                file.flush()
                return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    encoded = bytearray()
    for piece in machine.snapshot_pieces():
        encoded += piece
    return memoryview(encoded)


def _start(source: Folder | StoredLog, until: Until) -> Start:
    gc.collect()  # the state of the previous try
    if isinstance(source, StoredLog):
        return source.base.index, stored_state(source), source.entries
    chain, machine = chain_before(source, until, lambda _warning: None)
    return chain.start.position.index, machine, chain.entries()


def _last_loading_index(start: Callable[[], Start], last_index: int, target: Path | None) -> int:
    """Go back in doubling steps until a state loads, and then halve the last step. Each try replays the log."""
    first_index = start()[0]
    is_damaged = partial(_is_damaged, start, target)
    loading = last_index
    damaged = last_index + 1
    while loading > first_index and is_damaged(loading):
        step = 2 * (damaged - loading)
        damaged = loading
        loading = max(damaged - step, first_index)
    return loading + bisect_left(range(loading + 1, damaged), 1, key=is_damaged)


def _is_damaged(start: Callable[[], Start], target: Path | None, index: int) -> bool:
    _, machine, entries = start()
    apply_all(machine, takewhile(lambda entry: entry.index <= index, entries))
    try:
        _encode_and_load(machine, target)
    except Exception:  # noqa: BLE001 - as above
        return True
    return False
