"""URLs, ARNs and attributes of SQS queues, as settings and labels of queues of cqueue.

Attributes without such a setting are labels named `aws:<attribute>`. Many of them are only kept and shown, because
tools that manage queues read back what they have set.
"""

import re
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

import msgspec
from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Status
from cqueue.server.core.types.results import QueueState
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.web.auth.authenticator import region_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import PEER, forwarded_origin, is_in_networks, parse_address
from cqueue.server.web.schemas.queues import SQS_LABEL
from cqueue.server.web.sqs.errors import SqsError, invalid

ACCOUNT: Final = "0" * 12
FIFO: Final = ".fifo"
"""The suffix of the names of FIFO queues."""

_HOST: Final = re.compile(r"[0-9A-Za-z._~:\[\]-]{1,255}").fullmatch
_ARN: Final = re.compile(r"arn:[a-z-]+:sqs:[a-z0-9-]*:[0-9]*:([^:/]+)").fullmatch


class QueueUrls:
    """Makes queue URLs. proxies: addresses and networks of trusted proxies, whose headers name the host.

    URLs have the host by which the client reached this node, because some clients send the next request there. Any
    host, account and region are accepted: a queue is identified by its name alone.
    """

    def __init__(self, proxies: tuple[str, ...]) -> None:
        self._networks = [ip_network(proxy) for proxy in proxies]

    def of(self, environ: Environ, name: str) -> str:
        """The URL of a queue, for the client that sent this request."""
        return f"{self._origin(environ)}/{ACCOUNT}/{quote(name)}"

    def _origin(self, environ: Environ) -> str:
        scheme = environ["wsgi.url_scheme"]
        host = environ.get("HTTP_HOST") or f"{environ['SERVER_NAME']}:{environ['SERVER_PORT']}"
        peer = parse_address(environ.get(PEER, ""))
        if peer is not None and is_in_networks(peer, self._networks):
            told_scheme, told_host = forwarded_origin(environ)
            scheme = told_scheme if told_scheme in {"http", "https"} else scheme
            host = told_host if _HOST(told_host) else host
        return f"{scheme}://{host}"


def name_in_url(url: str) -> str:
    """The name of a queue in its URL, which may also be just the name."""
    name = url[url.rfind("/") + 1 :]
    return unquote(name) if "%" in name else name


def arn_of(environ: Environ, name: str) -> str:
    """The ARN of a queue."""
    return f"arn:aws:sqs:{region_of(environ)}:{ACCOUNT}:{name}"


def name_in_arn(arn: object) -> str | None:
    """The name of a queue in its ARN; None: it is no ARN of a queue."""
    match = _ARN(arn) if isinstance(arn, str) else None
    return match and match[1]


# -- attributes ----------------------------------------------------------------------------------------

CREATED: Final = "CreatedTimestamp"
MODIFIED: Final = "LastModifiedTimestamp"
REDRIVE: Final = "RedrivePolicy"
FIFO_QUEUE: Final = "FifoQueue"
MESSAGE_BYTES_MAX: Final = 1024 * 1024


class _Duration(NamedTuple):
    setting: str
    seconds_min: int
    seconds_max: int


_DURATIONS: Final = {
    # SQS allows 12 hours. Celery uses more for tasks with a long countdown.
    "VisibilityTimeout": _Duration("lease_ms", 0, constants.LEASE_MS_MAX // 1000),
    "DelaySeconds": _Duration("delay_ms", 0, 900),
    "ReceiveMessageWaitTimeSeconds": _Duration("wait_ms", 0, 20),
    "MessageRetentionPeriod": _Duration("expires_in_ms", 60, 1_209_600),
}
_NUMBERS: Final = {"MaximumMessageSize": (1_024, MESSAGE_BYTES_MAX), "KmsDataKeyReusePeriodSeconds": (60, 86_400)}
_WORDS: Final = {
    "SqsManagedSseEnabled": ("false", "true"),
    "ContentBasedDeduplication": ("false", "true"),
    "DeduplicationScope": ("queue", "messageGroup"),
    "FifoThroughputLimit": ("perQueue", "perMessageGroupId"),
}
"""The allowed values of the attributes that are a choice of words, the default first."""
_KEPT: Final = (*_NUMBERS, *_WORDS, "KmsMasterKeyId", "Policy", "RedriveAllowPolicy")
"""The SQS attributes that match no queue setting, and so are stored as labels of the queue."""
_OF_FIFO: Final = frozenset(("ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit"))
_DEFAULTS: Final = {"MaximumMessageSize": str(MESSAGE_BYTES_MAX)} | {name: words[0] for name, words in _WORDS.items()}
"""The default values of attributes that are stored as labels, for queues without the label."""
_COUNTS: Final[dict[str, tuple[Status, ...]]] = {
    "ApproximateNumberOfMessages": ("QUEUED",),
    "ApproximateNumberOfMessagesNotVisible": ("IN_PROGRESS",),
    "ApproximateNumberOfMessagesDelayed": ("SCHEDULED", "BLOCKED"),
}
_COUNTS_OF_FIFO: Final[dict[str, tuple[Status, ...]]] = _COUNTS | {
    # Those behind another message of their group are BLOCKED.
    "ApproximateNumberOfMessages": ("QUEUED", "BLOCKED"),
    "ApproximateNumberOfMessagesDelayed": ("SCHEDULED",),
}
NAMES: Final = frozenset((*_DURATIONS, *_KEPT, *_COUNTS, REDRIVE, CREATED, MODIFIED, FIFO_QUEUE, "QueueArn"))
"""All attributes that a queue can have."""

_DIGITS: Final = re.compile(r"[0-9]{1,9}").fullmatch


class _RedrivePolicy(msgspec.Struct, rename="camel"):
    dead_letter_target_arn: str
    max_receive_count: int


class AttributeChanges(NamedTuple):
    """Changes to a queue. `settings` uses the names in `QueueSettings`. In `labels`, None removes a label."""

    settings: dict[str, Any]
    labels: dict[str, str | None]

    def applied_to(self, settings: QueueSettings) -> QueueSettings:
        """The settings after these changes."""
        labels = settings.labels | self.labels
        kept = {name: text for name, text in labels.items() if text is not None}
        return replace(settings, **self.settings, labels=kept)


def new_queue(name: str) -> dict[str, Any]:
    """Return the default settings of a queue created through SQS. Attributes in the request override them."""
    return {
        "lease_ms": 30_000,
        "expires_in_ms": 345_600_000,
        "max_attempts": constants.ATTEMPTS_MAX_MAX,
        # A message of a FIFO queue cannot be deleted once its visibility timeout is over.
        "accept_late_conclude": not name.endswith(FIFO),
    }


def changes_of(queue: str, attributes: Mapping[str, str]) -> AttributeChanges:
    """Convert the SQS attributes that a client sets to changes of the queue's settings and labels."""
    changes = AttributeChanges({}, {})
    for name, given in attributes.items():
        text = word(given)
        if name in _DURATIONS:
            setting, seconds_min, seconds_max = _DURATIONS[name]
            seconds = _number(name, text, seconds_min, seconds_max)
            # The shortest lease is a millisecond.
            changes.settings[setting] = max(seconds * 1000, int(setting == "lease_ms"))
        elif name in _KEPT and (name not in _OF_FIFO or queue.endswith(FIFO)):
            changes.labels[SQS_LABEL + name] = _label(name, text)
        elif name == FIFO_QUEUE and queue.endswith(FIFO):
            if text != "true":
                raise _invalid(name)
        elif name == REDRIVE:
            settings, own = _redrive(queue, text)
            changes.settings.update(settings)
            changes.labels[SQS_LABEL + REDRIVE] = own
        else:
            raise unknown(name)
    return changes


def word(text: str) -> str:
    """Lower the case of "True" and "False", which AWS also accepts as attribute values. Other text is unchanged."""
    return text.lower() if text in {"True", "False"} else text


def _label(name: str, text: str) -> str | None:
    """Check the value of an attribute that is stored as a label. Return the label's text, or None to remove it."""
    if name in _NUMBERS:
        return str(_number(name, text, *_NUMBERS[name]))
    if (name in _WORDS and text not in _WORDS[name]) or len(text) > constants.LABEL_CHARS_MAX:
        raise _invalid(name)
    return text or None


def _number(name: str, text: str, least: int, most: int) -> int:
    if not _DIGITS(text) or not least <= int(text) <= most:
        raise _invalid(name)
    return int(text)


def _redrive(queue: str, text: str) -> tuple[dict[str, Any], str | None]:
    """Convert a `RedrivePolicy` to queue settings and the text of a label. An empty policy removes the current one.

    If a queue is its own dead-letter queue, its messages are redelivered as without a policy. Only then is there a
    label, which stores `maxReceiveCount`.
    """
    without: dict[str, Any] = {"dead_letter_queue": "", "max_attempts": constants.ATTEMPTS_MAX_MAX}
    if not text:
        return without, None
    try:
        policy = msgspec.json.decode(text, type=_RedrivePolicy, strict=False)
    except msgspec.MsgspecError:
        raise invalid(REDRIVE, text, "Must be a JSON object with deadLetterTargetArn and maxReceiveCount.") from None
    target = name_in_arn(policy.dead_letter_target_arn)
    if target is None:
        raise invalid(REDRIVE, text, "Invalid value for deadLetterTargetArn.")
    if target.endswith(FIFO) != queue.endswith(FIFO):
        raise invalid(REDRIVE, text, "Dead-letter queue must be same type of queue as the source.")
    if not 1 <= policy.max_receive_count <= constants.ATTEMPTS_MAX_MAX:
        raise invalid(REDRIVE, text, f"maxReceiveCount must be between 1 and {constants.ATTEMPTS_MAX_MAX}.")
    if target == queue:
        return without, str(policy.max_receive_count)
    return {"dead_letter_queue": target, "max_attempts": policy.max_receive_count}, None


def redrive_of(queue: str, settings: QueueSettings) -> tuple[str, int]:
    """Return a queue's dead-letter queue ("" if it has none), and after how many receives a message moves there."""
    own = settings.labels.get(SQS_LABEL + REDRIVE)
    if settings.dead_letter_queue or own is None:
        return settings.dead_letter_queue, settings.max_attempts
    return queue, int(own)


def unknown(name: str) -> SqsError:
    """The refusal of an attribute that does not exist, or that clients cannot set."""
    return SqsError("InvalidAttributeName", f"Unknown Attribute {name[:100]}.")


def _invalid(name: str) -> SqsError:
    return SqsError("InvalidAttributeValue", f"Invalid value for the parameter {name}.")


def label_of(settings: QueueSettings, name: str) -> str:
    """The value of an attribute that is a label, or its default."""
    return settings.labels.get(SQS_LABEL + name) or _DEFAULTS[name]


def shown(environ: Environ, state: QueueState) -> dict[str, str]:
    """All attributes of a queue."""
    arn = arn_of(environ, state.queue)
    attributes = {"QueueArn": arn} | settable(environ, state.queue, state.settings)
    for name, statuses in (_COUNTS_OF_FIFO if state.queue.endswith(FIFO) else _COUNTS).items():
        attributes[name] = str(sum(state.counts.get(status, 0) for status in statuses))
    for name in (CREATED, MODIFIED):
        if SQS_LABEL + name in state.settings.labels:
            attributes[name] = state.settings.labels[SQS_LABEL + name]
    if state.queue.endswith(FIFO):
        attributes[FIFO_QUEUE] = "true"
    return attributes


def settable(environ: Environ, queue: str, settings: QueueSettings) -> dict[str, str]:
    """The attributes that clients can set."""
    attributes = {name: str(getattr(settings, each.setting) // 1000) for name, each in _DURATIONS.items()}
    for name in _KEPT:
        value = settings.labels.get(SQS_LABEL + name) or _DEFAULTS.get(name)
        if value is not None and (name not in _OF_FIFO or queue.endswith(FIFO)):
            attributes[name] = value
    target, count = redrive_of(queue, settings)
    if target:
        policy = {"deadLetterTargetArn": arn_of(environ, target), "maxReceiveCount": count}
        attributes[REDRIVE] = msgspec.json.encode(policy).decode()
    return attributes
