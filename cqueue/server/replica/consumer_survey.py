"""Asks all members which consumers wait for a job, for `GET /consumers`."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cqueue.server.node import ipc
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.requests import Request
from cqueue.server.replica.roster import Roster

SURVEY_S: Final = 1.0
"""How long members have to report their waiting consumers."""


@dataclass(eq=False)
class _Survey:
    """An open request to learn which consumers wait for a job anywhere in the cluster.

    silent: the members that have not answered. waits: the (consumer, queue) pairs known so far.
    """

    request: Request
    until_s: float
    silent: set[str]
    waits: dict[tuple[str | None, str], None]


class ConsumerSurvey:
    """Asks all connected members which consumers wait for a job, since the log does not record waiting consumers.

    waits: returns the consumers that wait at this node, for any or for the given types.
    open: {number: unanswered request}.
    """

    def __init__(
        self, consensus: Consensus, clock: Clock, waits: Callable[[list[str]], ipc.Waits], roster: Roster
    ) -> None:
        self._roster = roster
        self._consensus, self._clock, self._waits = consensus, clock, waits
        self._number = 0
        self.open: dict[int, _Survey] = {}
        consensus.on_message("waits_wanted", self._on_wanted)
        consensus.on_message("waits", self._on_waits)

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - required by the interface
        """Start a survey: note this node's waiting consumers, and ask the connected members for theirs."""
        self._number += 1
        others = {node_id for node_id, is_linked in self._consensus.peer_states if is_linked}
        until_s = self._clock.monotonic_s() + SURVEY_S
        self.open[self._number] = _Survey(request, until_s, others, dict.fromkeys(self._waits(request.body)))
        for node_id in others:
            self._consensus.send_message(node_id, "waits_wanted", number=self._number, types=request.body)
        self._end_if_complete(self._number)

    def advance(self, index: int, now_s: float) -> None:  # noqa: ARG002 - required by the interface
        """Answer the surveys that are out of time, with the consumers known so far."""
        for number, survey in list(self.open.items()):
            if survey.until_s <= now_s:
                survey.silent.clear()
                self._end_if_complete(number)

    def stop(self, request: Request, index: int) -> None:
        """Ignore the call to answer early, since a survey ends within `SURVEY_S` anyway."""

    def _end_if_complete(self, number: int) -> None:
        survey = self.open[number]
        if not survey.silent:
            del self.open[number]
            found = ipc.Survey(list(survey.waits), self._roster.slots())
            survey.request.answer(ipc.RESULT, self._consensus.applied_index, ipc.encode(found))

    def _on_wanted(self, node_id: str, message: messages.WaitsWanted) -> None:
        waits = self._waits(message["types"])
        self._consensus.send_message(node_id, "waits", number=message["number"], waits=waits)

    def _on_waits(self, node_id: str, message: messages.Waits) -> None:
        survey = self.open.get(message["number"])
        if survey is not None and node_id in survey.silent:
            survey.silent.remove(node_id)
            survey.waits.update(dict.fromkeys((name, queue) for name, queue in message["waits"]))
            self._end_if_complete(message["number"])
