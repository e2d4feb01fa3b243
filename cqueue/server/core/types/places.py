"""The place of a ready job among those of its priority. `lifecycle.returns` decides when a job gets a new place."""

from msgspec import Struct


class Rejoined(Struct, array_like=True, frozen=True, gc=False):
    """The place of a job that was sent to the back of the queue. It sorts among the ids, which are the other places.

    behind: the newest job id at the time `at_ms`, when the job became ready again. For a job that takes the place of
    its parent instead (`lifecycle.margin`), these are the parent's id and time of creation.
    """

    behind: int
    at_ms: int
    id: int

    def __int__(self) -> int:
        return self.id

    def __lt__(self, other: Place) -> bool:
        if isinstance(other, int):
            return self.behind < other
        return (self.behind, self.at_ms, self.id) < (other.behind, other.at_ms, other.id)

    def __gt__(self, other: Place) -> bool:
        return self.behind >= other if isinstance(other, int) else other < self


Place = int | Rejoined
"""Sorts the ready jobs that have the same priority. The place of most jobs is their id, and `int(place)` always is."""
