"""The model's way of a message to its job: by id or by unique key, and once for each id. `settle` stores it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from cqueue.server.core.handlers.idempotency import KEY_BYTES
from cqueue.server.core.types.operations import AnswerStep, Reach, SendMessage
from tools.simulation.model import edits
from tools.simulation.model.jobs import FINISHED, Record, is_within
from tools.simulation.model.own_values import show_now
from tools.simulation.model.settle import done, settle_one
from tools.simulation.model.state import State


@dataclass
class Sender:
    """Sends messages. keys: the model's idempotency keys. has_room: whether a caller's key of some weight fits."""

    state: State
    keys: list[Record]
    has_room: Callable[[int, str], bool]

    def send_by_key(self, message: SendMessage) -> Record:
        """Send a message to the unfinished holder of a unique key. A dry run only finds that job."""
        if receiver_id := self.receiver_of((message.queue, message.unique_key, message.message_id)):
            receiver = self.state.find(receiver_id) or {"status": "CONCLUDED"}
            return {"results": [done(receiver["status"]) | {"repeated": 1, "receiver_id": receiver_id}], "job": None}
        job = self.holder_of(message)
        if job and job["status"] == "IN_PROGRESS" and job["due_ms"] <= self.state.now_ms:
            self.state.run_out(job)
            job = self.holder_of(message)
        if job is None:
            return {"code": "no_receiver"}
        answer = AnswerStep([job["id"]], message.name, message.value, message_id=message.message_id)
        result = done(job["status"]) if message.is_dry_run else self.send_to(job["id"], answer, None)
        return result if "code" in result else {"results": [result | {"receiver_id": job["id"]}], "job": None}

    def send_by_ids(self, message: AnswerStep, reach: Reach | None) -> Record:
        """Send a message to each of its jobs. The response includes the job if there is only one."""
        results = [self.send_to(job_id, message, reach) for job_id in message.ids]
        is_single_success = len(results) == 1 and "code" not in results[0]
        job = self.state.find(message.ids[0]) if is_single_success else None
        return {"results": results, "job": job and show_now(self.state, job)}

    def send_to(self, job_id: int, message: AnswerStep, reach: Reach | None) -> Record:
        """Send a message to one job, and remember its id for the job's unique key."""
        job = self.state.find(job_id)
        if not (job and job["unique"] and is_within(job["queue"], reach)):
            return settle_one(self.state, message, job_id, message, reach)
        key = job["queue"], job["unique"].key, message.message_id
        if self.receiver_of(key):
            return done(job["status"]) | {"repeated": 1}
        caller = f"queue {job['queue']}"
        weight = KEY_BYTES + len(caller) + 33  # a line break and a hash
        if not self.has_room(weight, caller):
            return {"code": "keys_full"}
        result = settle_one(self.state, message, job_id, message, reach)
        if "code" not in result:
            known = {"caller": caller, "key": key, "session": None, "since_ms": self.state.now_ms}
            self.keys.append(known | {"weight": weight, "receiver_id": job_id})
        return result

    def receiver_of(self, key: tuple[str, str, str]) -> int:
        """The job that has accepted the message with this queue, unique key and id, or 0."""
        return next((known["receiver_id"] for known in self.keys if known["key"] == key), 0)

    def holder_of(self, message: SendMessage) -> Record | None:
        """The unfinished job that holds the unique key in the message's queue."""
        job = self.state.find(self.state.key_holder(message.queue, message.unique_key) or 0)
        if not job or job["status"] in FINISHED:
            return None
        return edits.receiver(self.state, job) if job["queue"] == message.queue else None
