"""`POST /jobs/erase`: deletes jobs with all that derives from them, and waits until no member has their bytes.

The filter is resolved by reads, so the log has only ids, and hashes of tags. The route's contract is in
docs/reference/api/erasure.md.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from math import inf
from typing import Annotated, Final

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType, structs

from cqueue import step_parts
from cqueue.client.requests.erasure import Erased, ParkedParent, combined
from cqueue.errors import OutcomeUnknown, Refused, Unavailable
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import QUEUED, SCHEDULED
from cqueue.server.core.types.operations import Changes, Erase, Purge, Update
from cqueue.server.core.types.queries import ListJobs
from cqueue.server.core.types.results import Accepted, Refusal, Settled
from cqueue.server.core.types.tag_hashes import hashes_of
from cqueue.server.node import ipc
from cqueue.server.web.auth.principal import AUDIT_FIELDS, principal_of
from cqueue.server.web.clusters.forwarder import how_failed
from cqueue.server.web.clusters.links import FORWARDED
from cqueue.server.web.clusters.router import ForwardRequest, Router
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import STALE, ReplicaClient, result_of
from cqueue.server.web.routes.by_filter import TIME_S_MAX, trace
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, change_spec, route
from cqueue.server.web.schemas import fields, filters
from cqueue.server.web.schemas.parameters import QueryParameters

CONFIRM_MS: Final = 5_000
"""How long one request waits for the members to rewrite their files."""
_decode_result: Final = msgspec.msgpack.Decoder(Refusal | Accepted | Settled).decode


class EraseBody(Struct, forbid_unknown_fields=True):
    """The jobs to erase, by `ids` or by `filter`. With `after`, the filter matches only higher ids.

    check: erase nothing, and respond with whether all members have completed the earlier erasures.
    """

    ids: Annotated[list[fields.Id], Meta(min_length=1, max_length=constants.SETTLE_JOBS_MAX)] | UnsetType = UNSET
    filter: filters.SomeFilter | UnsetType = UNSET
    after: fields.Id | UnsetType = UNSET
    dry_run: fields.Flag = False
    check: fields.Flag = False


ERASE: Final = change_spec(
    ResponseSpec("what was erased, and whether all members have confirmed it", (Erased,)),
    bodies=(Annotated[EraseBody, Meta(examples=[{"filter": {"tags": {"customer": "4711"}}}])],),
    body_required=True,
    headers=None,
    name="erase_jobs",
    summary="Deletes jobs with all that derives from them, also from the files of all members.",
)


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the route to `app`."""
    route(app, "POST /jobs/erase", ERASE)(partial(_erase, replica))


def _erase(replica: ReplicaClient, environ: Environ) -> Answer:
    if principal_of(environ).queues is not None:
        why = "your token allows only some queues, but an erasure requires a token with access to all queues"
        raise Refused(why, code="insufficient_scope")
    body = replica.decode_body(environ, EraseBody)
    if (body.ids is not UNSET) + (body.filter is not UNSET) + body.check != 1:
        raise request_body.invalid_field("", "exactly one of the fields `ids`, `filter` and `check` is required")
    if body.after is not UNSET and body.filter is UNSET:
        raise request_body.invalid_field("/after", "this field requires `filter`")
    query = None
    if body.filter is not UNSET:
        query = filters.jobs_of(Purge, body.filter, "/filter", body.after or 0, force=True)
        query = structs.replace(query, without_results=False)  # they may have the searched text, too
    # The values of a filter are the very data to erase, so the audit log gets only the names of the conditions.
    named = msgspec.to_builtins(body.filter or filters.FilterBody())
    audited = {"filter": " ".join(name for name, value in named.items() if not isinstance(value, bool))}
    environ[AUDIT_FIELDS] = audited | {name: True for name in ("dry_run", "check") if getattr(body, name)}
    if replica.router is not None and FORWARDED not in environ:
        raise ForwardRequest(partial(_in_all_clusters, replica.router, body))
    # A linearizable read comes first, so that this node knows all earlier jobs and erasures.
    _, index = next(replica.pages(environ, ListJobs(show="count"), QueryParameters(), 0))
    erased = Erased() if body.check else _erase_jobs(replica, environ, body, query)
    environ[AUDIT_FIELDS]["jobs"] = erased.jobs
    if erased.done and not body.dry_run:
        data, index = replica.ask(ipc.ERASED, b"", CONFIRM_MS)
        left = msgspec.msgpack.decode(data, type=ipc.Unconfirmed)
        erased = structs.replace(erased, complete=not (left.pending or left.unreachable), **structs.asdict(left))
    return Answer(200, msgspec.json.encode(erased), index)


def _erase_jobs(replica: ReplicaClient, environ: Environ, body: EraseBody, query: ListJobs | None) -> Erased:
    """Find the first matching jobs and what derives from them, and erase all of that unless this is a dry run."""
    ids, after = (sorted(set(body.ids or ())), None) if query is None else _search(replica, environ, query, TIME_S_MAX)
    tags = hashes_of(query.tags or {}) if query is not None else ()
    found = trace(replica, ids, tags)
    results: list[int] = []
    # The result of a task of Celery outlives the task's job, so the tag in the filter counts, too.
    if task_ids := frozenset([*found.task_ids, *_named_tasks(query)]):
        results, _ = _search(replica, environ, ListJobs(results_of=task_ids), inf)
    doomed = {*found.ids, *results}
    chords = {job_id: name for job_id, name in _chords(replica, environ, found.chords) if job_id not in doomed}
    gathers = sorted({(job_id, step) for job_id, step in found.gathers if job_id not in doomed})
    if not body.dry_run:
        # Chords and results go first: if the request fails in between, its repetition still finds their tasks.
        operations: list[Erase | Update] = [Update(part, Changes(delay_ms=0)) for part in _parts([*chords])]
        operations += [Erase(part, tags) for part in _parts([*results, *ids]) or [[]]]
        for number, operation in enumerate(operations):
            _log(replica, operation, is_first=not number)
    return Erased(
        matched=len(doomed.intersection(ids)),
        jobs=len(doomed),
        interrupted=len(set(found.running)),
        parents=len(set(found.parents) - doomed),
        cancelled_dependents=len(set(found.dependents) - doomed),
        done=after is None,
        after=after,
        spared=sorted(set(found.spared)),
        parked=[
            ParkedParent(job_id, (step + step_parts.ERASED)[-constants.STEP_CHARS_MAX :]) for job_id, step in gathers
        ],
        chords=sorted(chords.values()),
    )


def _parts(ids: list[int]) -> list[list[int]]:
    return [ids[start : start + constants.SETTLE_JOBS_MAX] for start in range(0, len(ids), constants.SETTLE_JOBS_MAX)]


def _chords(replica: ReplicaClient, environ: Environ, group_ids: list[str]) -> Iterator[tuple[int, str]]:
    """Yield the id of the record of each unfinished chord, and its group id. See `cqueue.celery.erased_chords`."""
    if not group_ids:
        return
    keys = frozenset([f"{group_id}.chord" for group_id in group_ids])
    query = ListJobs(results_of=keys, statuses=(SCHEDULED, QUEUED), count=constants.PAGE_JOBS_MAX)
    for page, _ in replica.pages(environ, query, STALE, inf):
        for job in page.jobs:
            if unique := job.with_details().unique:
                yield job.id, unique.key.partition("celery-task-meta-")[2].removesuffix(".chord")


def _log(replica: ReplicaClient, operation: Erase | Update, *, is_first: bool) -> None:
    try:
        result_of(_decode_result, replica.link.ask(ipc.OPERATE, ipc.encode(operation)))
    except (Problem, Unavailable) as error:
        if is_first:
            raise
        raise OutcomeUnknown(f"only some of the jobs were erased, so repeat the request: {error.detail}") from error


def _named_tasks(query: ListJobs | None) -> Iterable[str]:
    if query is None or not query.tags:
        return []
    return [query.tags["task_id"]] if "task_id" in query.tags else []


def _search(replica: ReplicaClient, environ: Environ, query: ListJobs, time_s: float) -> tuple[list[int], int | None]:
    """The ids of matching jobs, and where the search continues. With a time limit, the ids fit into one operation."""
    ids: list[int] = []
    query, after = structs.replace(query, count=constants.PAGE_JOBS_MAX, show="ids"), None
    for page, _ in replica.pages(environ, query, STALE, time_s):
        ids += page.ids
        after = page.next
        if time_s < inf and len(ids) > constants.SETTLE_JOBS_MAX:
            return ids[: constants.SETTLE_JOBS_MAX], ids[constants.SETTLE_JOBS_MAX - 1]
    return ids, after


def _in_all_clusters(router: Router, body: EraseBody, environ: Environ) -> Answer:
    """Ask the clusters in the order of their job ids, until one has more jobs to search."""
    by_name, total = router.clusters.by_name, Erased(complete=True)
    first = by_name[router.clusters.of_job(body.after)].number if body.after else 0
    ids = body.ids or ()
    for position, name in enumerate(sorted(by_name, key=lambda name: by_name[name].number)):
        own_ids = [job_id for job_id in ids if router.clusters.of_job(job_id) == name]
        is_searched = by_name[name].number < first or (body.ids is not UNSET and not own_ids)
        part = EraseBody(check=True) if is_searched else structs.replace(body, ids=own_ids or UNSET)
        answer = None
        try:
            answer = router.ask(name, environ, structs.replace(part, dry_run=body.dry_run))
        except Unavailable:
            if not position or body.dry_run:
                raise
        if answer is None or not answer.status.startswith("200"):
            if answer is not None and (not position or body.dry_run):
                return answer
            raise OutcomeUnknown(f"the erasure is incomplete, so repeat it: the cluster {name} {how_failed(answer)}")
        more = msgspec.json.decode(answer.read(), type=Erased)
        members = {"pending": total.pending + more.pending, "unreachable": total.unreachable + more.unreachable}
        total = structs.replace(combined(total, more), complete=total.complete and more.complete, **members)
        environ[AUDIT_FIELDS]["jobs"] = total.jobs
        if not total.done:
            break
    return Answer(200, msgspec.json.encode(total))
