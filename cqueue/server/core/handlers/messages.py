"""Sends messages: finds the job that holds a unique key, and lets each message id count once for that key.

A job recognises the ids of the messages that it has. But the next holder of its key does not, so the idempotency store
also remembers each id for `constants.KEY_MS`. `handlers.steps` stores a message in its job.
"""

from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.handlers import edits
from cqueue.server.core.handlers.idempotency import KEYS_FULL, IdempotencyStore
from cqueue.server.core.handlers.settle import current, settle_one, settled
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import CONCLUDED, FINISHED, Job
from cqueue.server.core.types.operations import AnswerStep, Reach, SendMessage, reaches
from cqueue.server.core.types.results import Done, Outcome, Refusal, Settled

_NOT_UPGRADED: Final = Refusal("not_upgraded", "the cluster is about to change to feature level 14: try again")
_DIGEST_CHARS: Final = 32


def send_by_key(state: State, keys: IdempotencyStore, message: SendMessage) -> Settled | Refusal:
    """Deliver a message to the unfinished holder of its unique key, unless a holder has accepted it before."""
    if not state.rules.jobs_take_messages:
        return _NOT_UPGRADED
    key = _key_of(message.queue, message.unique_key, message.message_id)
    if receiver_id := keys.receiver_of(state, key):
        receiver = state.jobs.get(receiver_id)
        return Settled([Done(receiver.status if receiver else CONCLUDED, repeated=1, receiver_id=receiver_id)])
    if job := _holder_of(state, message):
        current(state, job)  # A lease that has run out may end the job.
    job = _holder_of(state, message)
    if job is None:
        return Refusal("no_receiver", f"no unfinished job of the queue {message.queue} holds this unique key")
    answer = AnswerStep([job.id], message.name, message.value, message_id=message.message_id)
    outcome = Done(job.status) if message.is_dry_run else _deliver(state, keys, key, answer, None)
    return outcome if isinstance(outcome, Refusal) else Settled([replace(outcome, receiver_id=job.id)])


def send_by_ids(state: State, keys: IdempotencyStore, message: AnswerStep, reach: Reach | None) -> Settled | Refusal:
    """Deliver a message to each of its jobs. reach: the queues that the caller may access; None: all."""
    if not state.rules.jobs_take_messages:
        return _NOT_UPGRADED
    return settled(state, message.ids, [_send_to(state, keys, message, job_id, reach) for job_id in message.ids])


def _send_to(state: State, keys: IdempotencyStore, message: AnswerStep, job_id: int, reach: Reach | None) -> Outcome:
    job = state.jobs.get(job_id)
    if job is None or not reaches(reach, job.queue):
        return settle_one(state, message, job_id, reach)
    if job.details is None or job.details.unique is None:
        return settle_one(state, message, job_id, reach)
    key = _key_of(job.queue, job.details.unique.key, message.message_id)
    if keys.receiver_of(state, key):
        return Done(job.status, repeated=1)
    return _deliver(state, keys, key, replace(message, ids=[job_id]), reach)


def _deliver(state: State, keys: IdempotencyStore, key: str, message: AnswerStep, reach: Reach | None) -> Outcome:
    """Store a message in its one job and remember it under `key`, or do neither."""
    if not keys.has_capacity_for_message(state, key):
        return KEYS_FULL
    [job_id] = message.ids
    outcome = settle_one(state, message, job_id, reach)
    if isinstance(outcome, Done):
        keys.remember_message(state, key, job_id)
    return outcome


def _holder_of(state: State, message: SendMessage) -> Job | None:
    """The job that takes the message. A key with a window stays taken after its job has finished or moved away."""
    job = state.jobs.get(edits.receiver_id(state, message.queue, message.unique_key) or 0)
    if job is None or job.status in FINISHED or job.queue != message.queue:
        return None
    return job


def _key_of(queue: str, unique_key: str, message_id: str) -> str:
    """The idempotency key of a message. It is a hash, because an erasure must leave no unique key behind.

    The queue stands in the place of the caller, so a flood of messages cannot take the reserve of the store.
    """
    digest = sha256(f"{unique_key}\n{message_id}".encode()).hexdigest()
    return f"queue {queue}\n{digest[:_DIGEST_CHARS]}"
