"""How much is used of each limit of the cluster at which requests are refused, for metrics and `GET /status`."""

from cqueue.server.core.handlers.idempotency import weight_max
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants


def capacity_of(machine: StateMachine, now_ms: int) -> dict[str, tuple[int, int]]:
    """Return {limit: (used, allowed)}. Finished jobs and expired keys count as free, as they can be evicted."""
    state = machine.state
    return {
        "jobs": (state.live, state.max_jobs),
        "bytes": (max(state.taken_bytes - state.deletable_bytes, 0), state.max_bytes),
        "queues": (len(state.queues), constants.QUEUES_MAX),
        "schedules": (len(state.schedules), constants.SCHEDULES_MAX),
        "shared_limits": (len(state.shared_limits.defined), constants.SHARED_LIMITS_MAX),
        "unique_keys": (len(state.uniques), constants.UNIQUE_KEYS_MAX),
        "idempotency_keys": (machine.keys.weight_at(now_ms), weight_max(state)),
    }
