"""The model of what consumers report about their code: that it cannot continue a job, and which options it declares."""

from __future__ import annotations

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_9
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, Backoff, Cleanup, Options, Parking, delay_ms
from cqueue.server.core.types.operations import Held
from tools.simulation.model import jobs, room
from tools.simulation.model.jobs import Record
from tools.simulation.model.state import State


def park(state: State, job: Record, item: Held) -> None:
    """Let a job wait for half of the time that it has been parked, or longer if its queue has many parked jobs."""
    before = job["parking"] or Parking("", state.now_ms)
    others = [each for each in state.jobs_of(job["queue"], "SCHEDULED", "QUEUED") if jobs.is_parked(each)]
    wait_ms = max(
        constants.PARKED_MS_MIN, (state.now_ms - before.since_ms) // 2, len(others) * constants.PARKED_MS_PER_JOB
    )
    backoff = Backoff("fixed", wait_ms, item.delay_ms or constants.PARKED_MS_MAX, 50)
    wait_ms = min(delay_ms(backoff, job["id"], job["lease_token"]), constants.PARKED_MS_MAX)
    for wait in job["waits"]:
        wait_ms = min(wait_ms, wait.ends_ms - state.now_ms)
    parking = Parking(item.parked, before.since_ms, item.has_unfit_payload)
    why = None if before.reason == item.parked else f"parked: {item.parked}"
    state.wait_again(job, "release_later", "SCHEDULED", why, wait_ms=max(wait_ms, 1))
    job["parking"] = parking if job["status"] == "SCHEDULED" else None


def take_defaults(state: State, job: Record, defaults: Options) -> None:
    """Give a job the options that neither it nor its queue has, unless it was leased before feature level 9."""
    leases = [change["index"] for change in job["history"] if change["event"] == "hand_out"]
    first_index = job["created_index"] if job["forgotten"] else leases[0]
    if state.rules < V0_9 or job["dead_letter_source"] or first_index <= state.last_index_before_9:
        return
    settings = state.settings(job["queue"])
    if defaults.max_attempts and not job["max_attempts"] and is_unset(settings, "max_attempts"):
        job["max_attempts"] = max(defaults.max_attempts, jobs.counted_attempts(job))
    if job["backoff"] is None and is_unset(settings, "backoff"):
        job["backoff"] = defaults.backoff
    if defaults.on_failure and job["cleanup"] is None:
        attempts, backoff = defaults.cleanup_max_attempts, defaults.cleanup_backoff
        job["cleanup"] = Cleanup(defaults.on_failure, max_attempts=attempts, backoff=backoff)
        room.make_room(state, 0)


def is_unset(settings: Record, name: str) -> bool:
    """Whether a queue has the default value of a retry setting, without having chosen it."""
    default = BACKOFF_DEFAULT if name == "backoff" else constants.ATTEMPTS_MAX_DEFAULT
    return settings[name] == default and name not in settings["set_to_default"]
