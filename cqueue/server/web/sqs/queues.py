"""SQS actions on queues: create, find, list and delete them, and their attributes and tags."""

import re
import time
from collections.abc import Iterator
from typing import Final

from msgspec import UNSET, UnsetType, field

from cqueue.errors import Refused, Unavailable
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED, STATUSES, Status
from cqueue.server.core.types.operations import DropQueue, Purge
from cqueue.server.core.types.queries import ListJobs
from cqueue.server.core.types.results import Done, QueueState
from cqueue.server.web.auth.principal import AUDIT_FIELDS
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.schemas import job as job_queries
from cqueue.server.web.schemas import outcomes, parameters, queues
from cqueue.server.web.schemas.parameters import QueryParameters
from cqueue.server.web.schemas.queues import SQS_LABEL
from cqueue.server.web.sqs import errors, queue_attributes
from cqueue.server.web.sqs.call import Call, OfQueue, Parameters, Result
from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.queue_attributes import CREATED, FIFO, FIFO_QUEUE, MODIFIED, REDRIVE, AttributeChanges

URLS_MAX: Final = 1_000
"""URLs in one answer."""
TAGS_MAX: Final = 50
TAG_KEY_CHARS_MAX: Final = 128
TAG_CHARS_MAX: Final = 256
PURGE_S_MAX: Final = 45
"""Time limit of one request that deletes messages, in seconds. SDKs wait for a minute, and then send it again."""

_PREFIXED: Final = 20
"""How many queues to read at a time for a name prefix. It is small, as clients use a prefix to find one queue."""
_UNFINISHED: Final[tuple[Status, ...]] = tuple(status for status in STATUSES if status not in FINISHED)
_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo").fullmatch
_BEFORE_ALL: Final = ""
_LAST: Final = "\U0010ffff"
"""The highest Unicode character, which sorts after all others."""


class _CreateQueue(Parameters):
    queue_name: str = ""
    attributes: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict, name="tags")


class _GetQueueUrl(Parameters):
    queue_name: str = ""


class Page(Parameters):
    """Base class of the parameters of lists."""

    max_results: int | None = None
    next_token: str = ""


class _ListQueuesPage(Page):
    queue_name_prefix: str = ""


class _GetQueueAttributes(OfQueue):
    attribute_names: tuple[str, ...] = ()


class _SetQueueAttributes(OfQueue):
    attributes: dict[str, str] = field(default_factory=dict)


class _TagQueue(OfQueue):
    tags: dict[str, str] = field(default_factory=dict)


class _UntagQueue(OfQueue):
    tag_keys: tuple[str, ...] = ()


class _QueueUrl(Result):
    queue_url: str


class QueueUrlsPage(Result):
    """One page of queue URLs. `next_token` requests the next page."""

    queue_urls: list[str] | UnsetType = UNSET
    next_token: str | UnsetType = UNSET


class Attributes(Result):
    """Attributes of a queue."""

    attributes: dict[str, str] = field(default_factory=dict)


class _Tags(Result):
    tags: dict[str, str] = field(default_factory=dict)


def create_queue(call: Call, given: _CreateQueue) -> _QueueUrl:
    """Create a queue, unless there is one with the same attributes."""
    name = _named(call, given.queue_name)
    is_fifo = queue_attributes.word(given.attributes.get(FIFO_QUEUE, "")) == "true"
    if not _NAME(name) or name.endswith(FIFO) != is_fifo:
        what = (
            "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length. The name must "
            f"end with {FIFO} if the attribute {FIFO_QUEUE} is true, and must not otherwise."
        )
        raise errors.invalid("QueueName", name, what)
    changes = queue_attributes.changes_of(name, given.attributes)
    state = _find(call, name)
    if state is not None and state.settings.is_explicit:
        _check_same(call, state, changes)
    else:
        _check_dead_letter_queue(call, changes)
        _check_tags(given.tags)
        now = str(int(time.time()))
        labels = given.tags | {SQS_LABEL + CREATED: now, SQS_LABEL + MODIFIED: now} | changes.labels
        call.change_queue(name, must_exist=False, **queue_attributes.new_queue(name) | changes.settings, labels=labels)
    return _QueueUrl(call.service.urls.of(call.environ, name))


def _named(call: Call, name: str) -> str:
    if not name:
        raise errors.missing("QueueName")
    if "/" in name:  # it would be taken for a URL
        raise errors.invalid("QueueName", name, "Can only include alphanumeric characters, hyphens, or underscores.")
    return call.name(name)


def _find(call: Call, name: str) -> QueueState | None:
    try:
        return call.state(name)
    except Problem as error:
        if error.code != "queue_not_found":
            raise
        return None


def _check_same(call: Call, state: QueueState, changes: AttributeChanges) -> None:
    """Refuse attributes that would change an existing queue."""
    before, after = (
        queue_attributes.settable(call.environ, state.queue, settings)
        for settings in (state.settings, changes.applied_to(state.settings))
    )
    for name in sorted({*before, *after}):
        if before.get(name) != after.get(name):
            what = f"A queue already exists with the same name and a different value for attribute {name}"
            raise SqsError("QueueNameExists", what)


def get_queue_url(call: Call, given: _GetQueueUrl) -> _QueueUrl:
    """Find a queue by its name."""
    queue = call.service.queues.find(_named(call, given.queue_name))
    return _QueueUrl(call.service.urls.of(call.environ, queue.name))


def list_queues(call: Call, given: _ListQueuesPage) -> QueueUrlsPage:
    """List the caller's queues by name."""
    prefix = given.queue_name_prefix
    names, token = page_of(given, (state.queue for state in every_queue(call, start_of(given, prefix), prefix)))
    return QueueUrlsPage([call.service.urls.of(call.environ, name) for name in names] or UNSET, token)


def start_of(given: Page, prefix: str = "") -> str:
    """Return the queue name after which a page starts: that in `NextToken`, or else one just before `prefix`."""
    errors.check_range("MaxResults", given.max_results, 1, URLS_MAX)
    if given.next_token:
        try:
            return parameters.cursor(given.next_token) or _BEFORE_ALL
        except Refused:
            raise errors.invalid("NextToken", given.next_token, "Must be the NextToken of the previous page.") from None
    # Start just before the prefix. Use the character before its last one only if alphanumeric, so valid in a name.
    before = chr(max(ord(prefix[-1]) - 1, 0)) if prefix else ""
    return prefix[:-1] + (before + _LAST if before.isalnum() else "")


def every_queue(call: Call, after: str, prefix: str = "") -> Iterator[QueueState]:
    """Yield the caller's queues whose names begin with `prefix` and sort after `after`, in the order of the names."""
    count = _PREFIXED if prefix else constants.PAGE_JOBS_MAX
    for page, _ in call.service.replica.queue_pages(call.environ, QueryParameters(), after, count):
        for state in page:
            if state.queue.startswith(prefix):
                yield state
            elif state.queue > prefix:
                return


def page_of(given: Page, names: Iterator[str]) -> tuple[list[str], str | UnsetType]:
    """Return one page of `names`, and the next page's token if there is more and the client has sent `MaxResults`."""
    count = given.max_results or URLS_MAX
    page = [name for _, name in zip(range(count), names, strict=False)]
    has_more = given.max_results is not None and next(names, None) is not None
    return page, (parameters.cursor_of(page[-1]) or UNSET) if has_more else UNSET


def purge_queue(call: Call, given: OfQueue) -> None:
    """Delete all messages, also those that consumers hold."""
    _purge(call, call.queue(given.queue_url).name, _UNFINISHED, time.monotonic() + PURGE_S_MAX)


def delete_queue(call: Call, given: OfQueue) -> None:
    """Delete a queue, whatever is in it."""
    name = call.queue(given.queue_url).name
    until_s = time.monotonic() + PURGE_S_MAX
    _purge(call, name, _UNFINISHED, until_s)
    while not _is_dropped(call, name):
        # Messages have arrived meanwhile, or it keeps too many finished jobs.
        _purge(call, name, STATUSES, until_s)
    call.service.queues.forget(name)


def _is_dropped(call: Call, name: str) -> bool:
    """Try to delete a queue. Return False if it still has jobs, and True if it is gone."""
    try:
        call.operate(queues.decode_dropped, DropQueue(name))
    except Problem as error:
        if error.code == "queue_not_empty":
            return False
        if error.code != "queue_not_found":  # one without settings has ended with its last job
            raise
    return True


def _purge(call: Call, name: str, statuses: tuple[Status, ...], until_s: float) -> None:
    """Delete the jobs of a queue that existed at the start. until_s: when to give up, on the monotonic clock."""
    after: int | None = 0
    newest = 0
    audited = call.environ.setdefault(AUDIT_FIELDS, {"jobs": 0})
    while after is not None:
        if time.monotonic() >= until_s:
            raise Unavailable("the queue has more messages than can be deleted in one request: repeat the request")
        query = ListJobs(after, newest, constants.PAGE_JOBS_MAX, name, statuses)
        page = call.query(job_queries.decode_page, query)
        if page.jobs:
            settled = call.operate(outcomes.decode, Purge([job.id for job in page.jobs], force=True))
            audited["jobs"] += sum([isinstance(outcome, Done) for outcome in settled.outcomes])
        after, newest = page.next, newest or page.newest


def get_queue_attributes(call: Call, given: _GetQueueAttributes) -> Attributes:
    """Show attributes of a queue."""
    for name in given.attribute_names:
        if name not in queue_attributes.NAMES and name != "All":
            raise queue_attributes.unknown(name)
    attributes = queue_attributes.shown(call.environ, call.state(call.name(given.queue_url)))
    if "All" in given.attribute_names:
        return Attributes(attributes)
    return Attributes({name: attributes[name] for name in given.attribute_names if name in attributes})


def set_queue_attributes(call: Call, given: _SetQueueAttributes) -> None:
    """Change attributes of a queue."""
    name = call.queue(given.queue_url).name
    if not given.attributes:
        raise errors.missing("Attributes")
    changes = queue_attributes.changes_of(name, given.attributes)
    _check_dead_letter_queue(call, changes)
    labels = changes.labels | {SQS_LABEL + MODIFIED: str(int(time.time()))}
    call.change_queue(name, **changes.settings, labels=labels)


def tag_queue(call: Call, given: _TagQueue) -> None:
    """Add tags to a queue, or replace them."""
    name = call.queue(given.queue_url).name
    if not given.tags:
        raise errors.missing("Tags")
    _check_tags(_tags_of(call.state(call.name(given.queue_url))) | given.tags)
    call.change_queue(name, labels=given.tags)


def untag_queue(call: Call, given: _UntagQueue) -> None:
    """Remove tags of a queue."""
    name = call.queue(given.queue_url).name
    if not given.tag_keys:
        raise errors.missing("TagKeys")
    call.change_queue(name, labels={key: None for key in given.tag_keys if not key.startswith(SQS_LABEL)})


def list_queue_tags(call: Call, given: OfQueue) -> _Tags:
    """Show the tags of a queue."""
    return _Tags(_tags_of(call.state(call.name(given.queue_url))))


def _tags_of(state: QueueState) -> dict[str, str]:
    return {key: text for key, text in state.settings.labels.items() if not key.startswith(SQS_LABEL)}


def _check_tags(tags: dict[str, str]) -> None:
    if len(tags) > TAGS_MAX:
        raise errors.invalid("Tags", len(tags), f"A queue can have at most {TAGS_MAX} tags.")
    for key, text in tags.items():
        if not 1 <= len(key) <= TAG_KEY_CHARS_MAX or len(text) > TAG_CHARS_MAX or key.startswith(SQS_LABEL):
            what = f"A tag key must have 1 to {TAG_KEY_CHARS_MAX} characters, and must not start with '{SQS_LABEL}'. "
            raise errors.invalid("Tags", key, f"{what}A tag value can have at most {TAG_CHARS_MAX} characters.")


def _check_dead_letter_queue(call: Call, changes: AttributeChanges) -> None:
    """Refuse a dead-letter queue that does not exist."""
    target = changes.settings.get("dead_letter_queue")
    if target and _find(call, target) is None:
        raise errors.invalid(REDRIVE, target, "Dead letter target does not exist.")
