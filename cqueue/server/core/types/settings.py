"""The settings of queues and of shared limits, with their defaults, and the state of a push target."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, field
from msgspec.structs import fields

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, Amount, Backoff, Cost

COUNT_MAX: Final = 1_000_000_000
"""The highest number of jobs in a setting: more than any cluster holds."""
RATE_MAX: Final = 1_000_000
Burst = Annotated[int, Meta(ge=0, le=2**32)]
"""The size of a token bucket. The bound keeps its content, in fractions of a job, within a snapshot's 64 bits."""
CostRate = Annotated[int, Meta(ge=0, le=constants.COST_MAX * 1_000)]
"""A cost in 1,000 s. The bound keeps a debt, in fractions of a unit, within a snapshot's 64 bits."""
Weight = Annotated[int, Meta(ge=1, le=constants.WEIGHT_MAX)]
FairnessBy = Literal["jobs", "time"]
RetrySetting = Literal["max_attempts", "backoff"]
RETRY_DEFAULTS: Final[dict[RetrySetting, object]] = {
    "max_attempts": constants.ATTEMPTS_MAX_DEFAULT,
    "backoff": BACKOFF_DEFAULT,
}
"""The settings that a queue leaves to its consumers unless a client sets them, with the values that hold otherwise."""
PushState = Literal["taking", "failing", "backing_off", "refused"]
"""State of a push target: it accepted the last job, failed, asked for a pause, or the node may not call its address."""


def about(text: str, high: float = COUNT_MAX, *, low: int = 0) -> Meta:
    """Annotate a setting with its description, and with the range that clients may set, in the unit of the HTTP API.

    Stored values are not checked against the range.
    """
    return Meta(description=text, extra={"low": low, "high": high})


class KeyLimits(Struct, array_like=True, frozen=True):
    """The limits of one limit key. None: the queue's setting applies; 0: no limit. The burst is one second's worth."""

    max_in_progress: Amount | None = None
    rate_milli: Amount | None = None


class KeyOverride(Struct, array_like=True, frozen=True):
    """What an operator has set for one limit key."""

    paused: bool = False
    limits: KeyLimits = KeyLimits()


NO_OVERRIDE: Final = KeyOverride()


class QueueSettings(Struct, array_like=True, frozen=True):
    """The settings of a queue, with their defaults and descriptions.

    A new setting is a line at the end of this table. The operation that sets it, the HTTP API, the client and the page
    follow from it; `core.types.feature_level` names the level that it needs. Over HTTP, `_ms` is in seconds, and
    `_milli` is per second instead of per 1,000 seconds.
    """

    paused: Annotated[bool, about("Whether delivery of jobs is paused.")] = False
    require_lease_token: Annotated[bool, about("Whether reports on a job need its `lease_token`.")] = False
    lease_ms: Annotated[
        Amount,
        about(
            "The length of a lease, for jobs without their own `lease_seconds`.", constants.LEASE_MS_MAX // 1000, low=1
        ),
    ] = constants.LEASE_MS_DEFAULT
    max_attempts: Annotated[
        Amount,
        about("The number of attempts, for jobs without their own `max_attempts`.", constants.ATTEMPTS_MAX_MAX, low=1),
    ] = constants.ATTEMPTS_MAX_DEFAULT
    backoff: Annotated[Backoff, about("The backoff after a failed attempt, for jobs without their own `backoff`.")] = (
        BACKOFF_DEFAULT
    )
    priorities: Annotated[
        dict[str, Amount], about("Priorities by job type, for jobs without their own `priority`.")
    ] = field(default_factory=constants.PRIORITY_BY_TYPE.copy)
    max_depth: Annotated[
        Amount, about("The maximum number of waiting jobs; further enqueues are refused. 0: no limit.")
    ] = 0
    retention_jobs: Annotated[Amount, about("How many finished jobs stay readable.", low=1)] = (
        constants.RETENTION_JOBS_DEFAULT
    )
    retention_ms: Annotated[
        Amount, about("How long finished jobs stay readable.", constants.RETENTION_MS_MAX // 1000)
    ] = constants.RETENTION_MS_DEFAULT
    max_in_progress: Annotated[Amount, about("How many jobs may be in progress at a time. 0: no limit.")] = 0
    rate_milli: Annotated[Amount, about("How many jobs are delivered per second. 0: no limit.", RATE_MAX)] = 0
    rate_burst: Annotated[
        Burst, about("How many jobs may be delivered in a burst after an idle period. 0: one second's worth.", RATE_MAX)
    ] = 0
    key_max_in_progress: Annotated[Amount, about("`max_in_progress` for each `limit_key`.")] = 0
    key_rate_milli: Annotated[Amount, about("`rate_per_second` for each `limit_key`.", RATE_MAX)] = 0
    key_rate_burst: Annotated[Burst, about("`rate_burst` for each `limit_key`.", RATE_MAX)] = 0
    fairness_weights: Annotated[
        dict[str, Weight],
        about("The weight of each `fairness_key`, which sets its share of deliveries. Unlisted keys have weight 1."),
    ] = {}
    ageing_ms: Annotated[
        Amount, about("The waiting time, in seconds, after which a job's priority improves by one. 0: never.", 86_400)
    ] = 0
    push_url: Annotated[str, about("The URL that jobs are pushed to. If it is empty, consumers dequeue the jobs.")] = ""
    push_secret: Annotated[
        str, about("The secret that signs pushed jobs: `whsec_` followed by 24 to 64 bytes in Base64.")
    ] = ""
    push_timeout_ms: Annotated[Amount, about("How long the push target may take for a job.", 3_600, low=1)] = (
        constants.PUSH_TIMEOUT_MS_DEFAULT
    )
    push_concurrency: Annotated[Amount, about("How many jobs are pushed at a time.", 1_000, low=1)] = (
        constants.PUSH_CONCURRENCY_DEFAULT
    )
    delay_ms: Annotated[Amount, about("The default delay of new jobs.", constants.DELAY_MS_MAX // 1000)] = 0
    expires_in_ms: Annotated[
        Amount,
        about(
            "How long jobs without their own `expires_in_seconds` may wait for their first consumer. 0: no limit.",
            constants.DELAY_MS_MAX // 1000,
        ),
    ] = 0
    wait_ms: Annotated[
        Amount, about("How long a dequeue without a `wait` waits for a job. The clients always send `wait`.", 60)
    ] = 0
    accept_late_conclude: Annotated[
        bool, about("Whether a job can be concluded after its lease has expired, until it is delivered again.")
    ] = False
    is_explicit: bool = False
    """Whether a client created the queue or changed its settings, so that it stays when empty. No client sets this."""
    dead_letter_queue: Annotated[str, about("The queue to which jobs move instead of becoming DEAD; empty: none.")] = ""
    labels: Annotated[dict[str, str], about("Free-form metadata about the queue, as names and values.")] = {}
    cost_milli: Annotated[
        CostRate, about("The maximum total `cost` of jobs per second. 0: no limit.", constants.COST_MAX)
    ] = 0
    cost_burst: Annotated[
        Cost, about("How much unused `cost` can accumulate for a burst. 0: one second's worth.", constants.COST_MAX)
    ] = 0
    key_cost_milli: Annotated[CostRate, about("`cost_per_second` for each `limit_key`.", constants.COST_MAX)] = 0
    key_cost_burst: Annotated[Cost, about("`cost_burst` for each `limit_key`.", constants.COST_MAX)] = 0
    output_retention_ms: Annotated[
        Amount,
        about("How long a job's output is kept after the job has ended.", constants.RETENTION_MS_MAX // 1000, low=1),
    ] = constants.OUTPUT_RETENTION_MS_DEFAULT
    max_steps_bytes: Annotated[
        Amount, about("How many bytes all steps of one job may store.", constants.STEPS_BYTES_HIGHEST, low=1)
    ] = constants.STEPS_BYTES_DEFAULT
    fairness_by: Annotated[
        FairnessBy, about("What fairness keys share: the number of delivered `jobs`, or the workers' `time`.")
    ] = "jobs"
    key_overrides: dict[str, KeyOverride] = {}
    """By limit key, without `NO_OVERRIDE`. `SetQueue.key_change` changes one key, and replaces the dictionary."""
    set_to_default: tuple[RetrySetting, ...] = ()
    """The retry settings that a client has set to their default values. Any other value is always a choice."""

    def is_set(self, name: RetrySetting) -> bool:
        """Whether the queue has chosen a retry setting, so that the defaults of a consumer do not replace it."""
        return getattr(self, name) != RETRY_DEFAULTS[name] or name in self.set_to_default


_NOT_SETTABLE: Final = ("is_explicit", "key_overrides", "set_to_default")
SETTABLE: Final = [each for each in fields(QueueSettings) if each.name not in _NOT_SETTABLE]
"""The fields that clients set and read as settings."""
KEY_LIMITS: Final = ("key_max_in_progress", "key_rate_milli", "key_rate_burst", "key_cost_milli", "key_cost_burst")
"""The settings of a queue that apply to each of its limit keys."""


def key_limits_of(settings: QueueSettings) -> tuple[int, ...]:
    """The values of `KEY_LIMITS`."""
    return tuple([getattr(settings, name) for name in KEY_LIMITS])


class LimitSettings(Struct, array_like=True, frozen=True):
    """The settings of a limit that jobs of several queues share. A rate or maximum of 0 sets no limit.

    The fields are as in `QueueSettings`, but `max_in_progress` and the rate count units: each job uses as many units as
    its weight. consumers_adjust: whether reports on jobs may pause the limit and correct its balance of cost.
    """

    max_in_progress: Amount = 0
    rate_milli: Amount = 0
    rate_burst: Burst = 0
    cost_milli: CostRate = 0
    cost_burst: Cost = 0
    consumers_adjust: bool = False


class PushNote(Struct, array_like=True, frozen=True):
    """The last reported state of the URL to which a queue pushes its jobs.

    until_ms: when pushing continues, in ms since the Unix epoch; 0 if it continues now.
    error, error_ms: the last error and its time; `error` is None if there was none.
    """

    state: PushState
    until_ms: Amount = 0
    error: str | None = None
    error_ms: Amount = 0
