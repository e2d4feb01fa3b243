"""Keeps at most `Origin.at_once` children of one step in flight.

Such a child is BLOCKED when it is added, and again whenever it returns after a failure. It has neither dependencies nor
an order key, so it waits for nothing else. One rule starts it, which `release_children` applies after every operation:

    While a step has fewer than `at_once` children in flight, its oldest BLOCKED child is released.

The rule pauses during an erasure, and while the step's children follow a change of their parent. Both take several log
entries, and would otherwise start the very children that the next entry deletes or cancels. Both end by themselves.

`Children.note` sees every change of a child, and the rule never asks about the parent. So the rule holds however a
sibling ends, and whatever becomes of the parent. An operation frees or adds only as many places as it changes jobs,
which bounds the work.
"""

from cqueue.server.core.handlers.steps import redrive_children
from cqueue.server.core.lifecycle.transitions import hold_back, start_blocked
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import BLOCKED, Job, Origin


def hold_back_new(origin: Origin, children: list[Job]) -> None:
    """Before new children are stored, let them wait for their places if they need any."""
    if origin.at_once:
        for child in children:
            child.status = BLOCKED
            child.due_ms = 0


def hold_back_returned(state: State, job: Job) -> None:
    """Let a job that was redriven, or has left a dead-letter queue, wait for a place if it needs one."""
    if job.needs_place:
        hold_back(state, job)


def release_children(state: State) -> None:
    """Give the free places of each step to its oldest BLOCKED children."""
    if state.erasing:
        return
    opened = state.children.opened
    for group in sorted(opened):
        window = opened[group]
        while window.is_open and group not in state.children.sweeping:
            _release(state, state.writable(state.jobs[window.blocked.first]))
    opened.clear()


def _release(state: State, child: Job) -> None:
    start_blocked(state, child)
    if child.has_steps:  # It has returned after a failure, and its own failed children have waited with it.
        redrive_children(state, child)
