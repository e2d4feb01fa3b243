"""What the state remembers so that an erasure harms no job that stays. `handlers.erasure` has the rules."""

from msgspec import Struct


class ErasureNotes(Struct, array_like=True):
    """Notes by the id of a job. They are deleted with their job, and do not count as its memory.

    erased_children: the children that an erasure has taken from a parent, which may still ask for their outcomes.
    shared_tags: the names of the job's tags for which a duplicate of its unique key had another value.
    """

    erased_children: dict[int, list[int]] = {}
    shared_tags: dict[int, tuple[str, ...]] = {}

    def forget(self, job_id: int) -> None:
        """Delete the notes of a job."""
        self.erased_children.pop(job_id, None)
        self.shared_tags.pop(job_id, None)
