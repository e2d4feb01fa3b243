"""Follows the messages that jobs have got after the moment of a restore, for the checklist.

A message belongs to a unique key. If a restored job had passed its key on, the restore drops its successors, and the
messages of those successors count for the restored job.
"""

from cqueue.server.core.lifecycle.mailbox import sent_name
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import Job

Place = tuple[int, str]
"""The id of a job, and the name of one of its answers."""


class LaterMessages:
    """The messages after the moment of the restored state `then`.

    _ids: the `message_id` at each place. _receivers: for a message of a dropped successor, the id of that successor.
    _holders: {id of a dropped successor: the id of the restored job that holds its unique key}.
    _known: (job id, `message_id`) of each message that has a place.
    """

    def __init__(self, then: State) -> None:
        self._then = then
        self._ids: dict[Place, str] = {}
        self._receivers: dict[Place, int] = {}
        self._holders: dict[int, int] = {}
        self._known: set[tuple[int, str]] = set()

    def note_dropped(self, job: Job) -> None:
        """Note a job that the restore drops, if it continues a restored job.

        This reads `creator_id`, because logs from before feature level 15 have no `successor_id`.
        """
        details = job.details
        if details is None or details.unique is None:
            return
        first_id = self._holders.get(details.creator_id, details.creator_id)
        if first_id == self._then.uniques.holder(job.queue, details.unique.key, self._then.now_ms):
            self._holders[job.id] = first_id

    def note_ids(self, job: Job) -> None:
        """Remember the ids of the messages that a job has."""
        for name, step in steps_of(job).items():
            if step.message_id:
                self._ids[job.id, name] = step.message_id
                self._known.add((job.id, step.message_id))

    def is_of_holder(self, job: Job, name: str) -> bool:
        """Whether an answer of a dropped job is a message that counts for a restored job."""
        return job.id in self._holders and bool(steps_of(job)[name].message_id)

    def move_to_holder(self, job: Job) -> dict[Place, bytes]:
        """Give the new messages of a dropped successor places in the restored holder. Returns their values."""
        holder = self._then.jobs.get(self._holders.get(job.id, 0))
        if holder is None:
            return {}
        self._known.update([(holder.id, step.message_id) for step in steps_of(holder).values()])
        values = {}
        for name, step in steps_of(job).items():
            if step.message_id and (holder.id, step.message_id) not in self._known:
                place = holder.id, f"{name}# {step.message_id}"
                self._known.add((holder.id, step.message_id))
                self._ids[place] = step.message_id
                self._receivers[place] = job.id
                values[place] = step.value
        return values

    def receiver_of(self, job_id: int, name: str) -> int:
        """The id of the job that had got an answer."""
        return self._receivers.get((job_id, name), job_id)

    def as_sent(self, job_id: int, name: str) -> tuple[str, list[str]]:
        """The name and the options with which `cqueue answer` sends a stored answer or message again."""
        message_id = self._ids.get((job_id, name))
        if message_id is None:
            return name, []
        return sent_name(name), [f"--message-id={message_id}"]
