"""Checks that a node can load what a restore writes. After a bug, a state may encode well and still not load."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from functools import partial
from itertools import takewhile

from cqueue.archive.folder import Folder
from cqueue.archive.moments import Moment, Until, chain_before, stored_state
from cqueue.core.state_machine import StateMachine
from cqueue.errors import Unusable
from cqueue.raft.raft_log import Entry
from cqueue.raft.stored_log import StoredLog
from cqueue.replica.bugs import apply_all, count_left_out, place_of

Start = tuple[int, StateMachine, Iterable[Entry]]
"""The index of a snapshot that loads, its state, and all later log entries."""


def encode_checked(moment: Moment, source: Folder | StoredLog | None, until: Until) -> bytes:
    """Encode the state of a moment, and load it as a node would. source: where the moment is from; None for a file.

    Raises:
        Unusable: the state does not load. The message names the last moment that does.
    """
    try:
        return _encode_and_load(moment.machine)
    except Exception as error:  # noqa: BLE001 - a bug may raise anything
        why = place_of(error)
    way_out = "The state loads without the options that change it, so leave out fewer or other jobs"
    if source is not None:
        start = partial(_start, source, until)
        if (index := _last_loading_index(start, moment.index)) < moment.index:
            lost = count_left_out(entry for entry in start()[2] if entry.index > index)
            way_out = (
                f"The last log entry whose state loads is {index}. Going back to it loses {lost}, although clients may "
                f"have got confirmations for them. To accept that, repeat the command with --until {index}"
            )
    raise Unusable(
        f"nothing was written, because no node could load the state at index {moment.index}: loading it raised {why}. "
        f"This is a bug in cqueue. {way_out}"
    )


def _encode_and_load(machine: StateMachine) -> bytes:
    encoded = machine.snapshot()
    StateMachine.restore(encoded)
    return encoded


def _start(source: Folder | StoredLog, until: Until) -> Start:
    if isinstance(source, StoredLog):
        return source.base.index, stored_state(source), source.entries
    chain, machine = chain_before(source, until, lambda _warning: None)
    return chain.start.position.index, machine, chain.entries()


def _last_loading_index(start: Callable[[], Start], last_index: int) -> int:
    """Go back in doubling steps until a state loads, and then halve the last step. Each try replays the log."""
    first_index, is_damaged = start()[0], partial(_is_damaged, start)
    loading, damaged = last_index, last_index + 1
    while loading > first_index and is_damaged(loading):
        step = 2 * (damaged - loading)
        damaged = loading
        loading = max(damaged - step, first_index)
    return loading + bisect_left(range(loading + 1, damaged), 1, key=is_damaged)


def _is_damaged(start: Callable[[], Start], index: int) -> bool:
    _, machine, entries = start()
    apply_all(machine, takewhile(lambda entry: entry.index <= index, entries))
    try:
        _encode_and_load(machine)
    except Exception:  # noqa: BLE001 - as above
        return True
    return False
