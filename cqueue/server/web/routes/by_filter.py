"""Applies an action, such as a cancel, to all jobs that match a filter, or finds out what it would do (a dry run)."""

import time
from collections import Counter
from collections.abc import Iterator
from operator import attrgetter
from typing import Final

import msgspec
from msgspec import UNSET, structs

from cqueue.client.models import add_counts
from cqueue.errors import Refused, Unavailable
from cqueue.server.core.types import constants
from cqueue.server.core.types.log_entry import PURGE_JOBS_MAX
from cqueue.server.core.types.operations import AnswerStep, ById, Cancel, Purge
from cqueue.server.core.types.queries import ListJobs, Preview, TraceJobs
from cqueue.server.core.types.results import Done, Outcome, Page, Previewed, Refusal, Traced
from cqueue.server.core.types.tag_hashes import TagHashes
from cqueue.server.node import ipc
from cqueue.server.web.auth.principal import AUDIT_FIELDS, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import KINDS, Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import STALE, ReplicaClient
from cqueue.server.web.schemas import outcomes, parameters
from cqueue.server.web.schemas.filters import Filter, FilteredAnswer
from cqueue.server.web.schemas.parameters import QueryParameters

GONE: Final = frozenset(("gone", "not_found", "not_dead"))
"""Error codes that only mean that a job no longer matches a filter, and so are not reported as refusals.

The job was deleted, moved or redriven meanwhile, or it waits for jobs that are still running.
"""
TIME_S_MAX: Final = 5
"""Time limit of one request with a filter, in seconds; then it answers with `"done": false`."""
SEARCH_S_MAX: Final = 10
"""Time limit of a request with a filter that has changed no job yet, in seconds.

It is longer than `TIME_S_MAX` so that each request makes progress, even if its repetition searches from the start.
"""
SEARCHES_MAX: Final = 5
"""How often a cancel by unique key searches for a job, because a workflow may pass that key to its successor."""
_decode_traced: Final = msgspec.msgpack.Decoder(Traced).decode


def trace(replica: ReplicaClient, ids: list[int], tags: TagHashes = ()) -> Traced:
    """Find these jobs and all that derive from them in this node's state, in short queries. Some may be found twice."""
    total, pending = Traced(), list(ids)
    asked: set[int] = set()
    while pending:
        part = [job_id for job_id in pending[-constants.PAGE_JOBS_MAX :] if job_id not in asked]
        del pending[-constants.PAGE_JOBS_MAX :]
        found = _decode_traced(replica.ask(ipc.PEEK, ipc.encode(TraceJobs(part, tags)))[0])
        asked.update(found.ids)
        pending += found.left
        for values, more in zip(structs.astuple(total), structs.astuple(found), strict=True):
            values.extend(more)
    return total


def _text_of(query: ListJobs) -> str:
    """The conditions of a filter as JSON, for the audit log."""
    defaults = structs.asdict(ListJobs(without_results=query.queue is None))
    given = {name: value for name, value in structs.asdict(query).items() if value != defaults[name]}
    return msgspec.json.encode(given).decode()


def settle_matching(replica: ReplicaClient, environ: Environ, wanted: Filter) -> Answer:
    """Apply an action to all jobs that match a filter, until all are done or the time limit is reached.

    The log only has operations on ids, to bound the time that each entry takes. So matching jobs are looked up page by
    page, and each page's ids become one operation. It stops at the newest job that existed at the start: a queue that
    keeps filling does not keep it running forever.

    Raises:
        Problem, CqueueError: nothing was done at all, or (504) an outcome is unknown.
    """
    audited = environ[AUDIT_FIELDS] = {"filter": _text_of(wanted.jobs), "jobs": 0}
    audited |= {"dry_run": True} if wanted.is_dry_run else {}
    if parameters.KEY in environ:
        raise Refused(
            "the header Idempotency-Key cannot be combined with a filter: omit the header. Such a request is safe to "
            "repeat without a key"
        )
    if replica.router is not None:
        replica.router.check_filter(environ, wanted.jobs.queue or wanted.jobs.dead_letter_source)
    # A queue that the caller may not use is refused even if no job matches.
    principal_of(environ).scope_operation(wanted.operation([]))
    is_purge = isinstance(wanted.operation([]), Purge)
    count = PURGE_JOBS_MAX if is_purge and not wanted.is_dry_run else constants.PAGE_JOBS_MAX
    query = structs.replace(wanted.jobs, count=count, show="ids")
    total = FilteredAnswer(0, done=False, receivers=0 if isinstance(wanted.operation([]), AnswerStep) else UNSET)
    dry_run, index, after = _DryRun(), 0, query.after or None
    purged: list[int] = []
    is_cancel_by_key = bool(query.unique_key) and isinstance(wanted.operation([]), Cancel)
    try:
        until_s = time.monotonic() + TIME_S_MAX
        for page, page_index in _pages(replica, environ, query, SEARCHES_MAX if is_cancel_by_key else 1):
            index = page_index
            if page.ids:
                operation = wanted.operation(page.ids)
                if wanted.is_dry_run:
                    found = dry_run.add(replica, environ, operation)
                else:
                    settled, index = replica.operate(environ, outcomes.decode, operation)
                    found = settled.outcomes
                total = add_counts(total, _counts_of(operation, found))
                audited["jobs"] = total.matched
                if is_purge:
                    purged += [each for each, end in zip(operation.ids, found, strict=True) if type(end) is Done]
            after = page.next
            total.done = after is None
            if total.matched and (total.done or time.monotonic() >= until_s):
                break
        total.left_descendants = len(set(trace(replica, purged).ids).difference(purged))
    except (Problem, Unavailable) as error:
        # The error applies to this page only; earlier pages were changed.
        if not total.matched or (isinstance(error, Problem) and KINDS[error.code].retry_after_s is None):
            raise
    total.after = UNSET if after is None or not wanted.resumes else after
    return Answer(200, msgspec.json.encode(add_counts(total, dry_run.other_jobs())), index)


def _pages(replica: ReplicaClient, environ: Environ, query: ListJobs, searches: int) -> Iterator[tuple[Page, int]]:
    """Yield the pages of up to so many searches. Each further search covers the jobs that were added meanwhile."""
    for _ in range(searches):
        newest_id = 0
        for page, index in replica.pages(environ, query, QueryParameters(), SEARCH_S_MAX):
            newest_id = newest_id or page.newest
            yield page, index
        if page.next is not None or newest_id <= query.after:
            return
        query = structs.replace(query, after=newest_id)


def _counts_of(operation: ById, found: list[Outcome]) -> FilteredAnswer:
    done = [outcome for outcome in found if isinstance(outcome, Done)]
    codes = [each.code for each in found if isinstance(each, Refusal)]
    refused = Counter([code for code in codes if code not in GONE])
    kept_answers = Counter([name for outcome in done for name in outcome.kept_answers])
    receivers = sum([not outcome.is_unread for outcome in done])
    return FilteredAnswer(
        len(done),
        done=False,
        refused=refused,
        cancelled_dependents=sum(map(attrgetter("dependents"), done)),
        skipped_children=sum(map(attrgetter("skipped"), done)),
        repeated_answers=sum(map(attrgetter("repeated"), done)),
        kept_answers=kept_answers,
        receivers=receivers if isinstance(operation, AnswerStep) else UNSET,
    )


class _DryRun:
    """Previews an action page by page. Several pages can affect the same job, so their effects are kept as ids."""

    def __init__(self) -> None:
        self._matched: set[int] = set()
        self._pages: list[Previewed] = []
        self._repeated_steps: Counter[str] = Counter()

    def add(self, replica: ReplicaClient, environ: Environ, operation: ById) -> list[Outcome]:
        """Return the outcomes that the operation on one more page would have."""
        revived = frozenset([job_id for page in self._pages for job_id in page.revived])
        page: Previewed
        page, _ = replica.query(environ, outcomes.decode_previewed, Preview(operation, revived), STALE)
        self._pages.append(structs.replace(page, outcomes=[], repeated_steps={}))
        self._repeated_steps.update([name for names in page.repeated_steps.values() for name in names])
        self._matched.update(
            [each for each, end in zip(operation.ids, page.outcomes, strict=True) if type(end) is Done]
        )
        return page.outcomes

    def other_jobs(self) -> FilteredAnswer:
        """Count the jobs that would be cancelled along with the matched jobs, the clean-ups and the repeats."""
        descendants = {job_id for page in self._pages for job_id in page.descendants} - self._matched
        dependents = {job_id for page in self._pages for job_id in page.dependents} - self._matched - descendants
        return FilteredAnswer(
            0,
            done=False,
            cancelled_dependents=len(dependents),
            cancelled_descendants=len(descendants),
            started_cleanups=len({job_id for page in self._pages for job_id in page.with_cleanups}),
            repeated_steps=self._repeated_steps,
        )
