"""Routes that read jobs. docs/reference/api/jobs.md is their contract."""

import dataclasses
from typing import Final, Literal, get_args

from msgspec import UNSET, Struct
from msgspec.structs import replace

from cqueue.errors import Refused
from cqueue.server.core.memory.job_memory import carried_by
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.queries import (
    CountLeft,
    Explain,
    GetChildren,
    GetGraph,
    GetHistory,
    GetJob,
    GetParents,
    GetStats,
    JobKey,
    ListJobs,
)
from cqueue.server.core.types.results import Page
from cqueue.server.web.auth.principal import CONSUMERS, EVERYONE, VIEWERS, principal_of
from cqueue.server.web.clusters.forwarder import for_caller
from cqueue.server.web.clusters.links import FORWARDED
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.replica.link import complete
from cqueue.server.web.replica.references import Pins, filled
from cqueue.server.web.routes import route_spec
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, RouteSpec, read_spec, route
from cqueue.server.web.schemas import dequeue, filters, job, minimal, parameters, results
from cqueue.server.web.schemas.parameters import QueryParameters

LIST_TIME_S_MAX: Final = 1
"""How long one request searches for matching jobs, in seconds. Then it returns those found so far and a cursor.

A list of previews takes half of that time, because a person is waiting for its first rows.
"""
GATHERED_BYTES_MAX: Final = 256 * 1024
"""A list that has found so much data searches no further, because it would keep that data in memory meanwhile."""


def _of_job(
    meaning: str, answer: type[Struct], *codes: str, query: type[QueryParameters] = QueryParameters
) -> RouteSpec:
    # Producers wait for results, and consumers check whether a job is cancelled.
    return read_spec(ResponseSpec(meaning, (answer,)), *route_spec.JOB, *codes, query=query, roles=EVERYONE)


GET_JOB: Final = dataclasses.replace(
    _of_job(
        "the job, as of the log index of the response",
        job.JobAnswer,
        "too_many_waiting",
        query=parameters.JobParameters,
    ),
    headers=parameters.JobHeaders,
)
COUNT_LEFT: Final = RouteSpec(
    {200: ResponseSpec("the job counts", (job.LeftAnswer,))},
    (*route_spec.READ, *route_spec.BODY),
    bodies=(dequeue.Body,),
    roles=CONSUMERS,
)
LOOK_UP: Final = RouteSpec(
    {200: ResponseSpec("as many of the jobs as fit into one response", (job.PageAnswer,))},
    (*route_spec.READ, *route_spec.BODY, "not_found"),
    bodies=(filters.LookupBody,),
    roles=VIEWERS,
)
READ_RESULTS: Final = RouteSpec(
    {200: ResponseSpec("as many of the results as fit into one response", (results.ResultPageAnswer,))},
    (*route_spec.READ, *route_spec.BODY),
    bodies=(results.ResultsBody,),
    roles=EVERYONE,
)


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes to `app`."""
    _add_routes_of_many(app, replica)
    _add_routes_of_one(app, replica)


def _add_routes_of_many(app: Application, replica: ReplicaClient) -> None:
    @route(
        app, "GET /jobs", read_spec(ResponseSpec("a page of jobs", (job.PageAnswer,)), query=parameters.JobsParameters)
    )
    def list_jobs(environ: Environ) -> Answer:
        """Lists jobs by age."""
        given = parameters.read(environ, parameters.JobsParameters)
        query = _query_of(given)
        pins: Pins = {}
        page, index = _find(replica, environ, query, given, pins)
        cursor = parameters.cursor_of(page.next)
        body = job.page_json(page.jobs, cursor) if query.show == "all" else job.summaries_json(page, cursor)
        return filled(Answer(200, body, index), pins)

    @route(
        app,
        "GET /jobs/count",
        read_spec(
            ResponseSpec("the number of matching jobs, or a lower bound", (job.CountAnswer,)),
            query=parameters.JobsParameters,
        ),
    )
    def count_jobs(environ: Environ) -> Answer:
        """Counts the jobs that match a filter."""
        given = parameters.read(environ, parameters.JobsParameters)
        query = replace(_query_of(given), show="count", count=constants.PAGE_JOBS_MAX)
        found = list(replica.pages(environ, query, given, LIST_TIME_S_MAX))
        last, index = found[-1]
        matched = sum(page.matched for page, _ in found)
        return Answer(200, job.count_json(matched, parameters.cursor_of(last.next)), index)

    @route(
        app,
        "GET /jobs/stats",
        read_spec(ResponseSpec("the counts", (job.StatsAnswer,)), query=parameters.StatsParameters),
    )
    def get_stats(environ: Environ) -> Answer:
        """Counts jobs by status and queue."""
        given = parameters.read(environ, parameters.StatsParameters)
        counts, index = replica.query(environ, job.decode_stats, GetStats(given.by_queue), given)
        return Answer(200, job.stats_json(counts), index)

    @route(app, "POST /queues/<name>/lookup", LOOK_UP)
    def look_up_jobs(environ: Environ, name: str) -> Answer:
        """Lists the jobs of a queue that hold one of the given unique keys."""
        body = replica.decode_body(environ, filters.LookupBody)
        query = filters.lookup_of(parameters.queue_name(name, "the queue's name in the path"), body)
        if not body.unique_keys:  # a query without keys would match every job
            return Answer(200, job.page_json([], None), complete(replica.link, replica.read_index()))
        pins: Pins = {}
        page, index = _find(replica, environ, query, QueryParameters(), pins)
        return filled(Answer(200, job.page_json(page.jobs, parameters.cursor_of(page.next)), index), pins)

    @route(app, "POST /jobs/results", READ_RESULTS)
    def read_results(environ: Environ) -> Answer:
        """Shows the results of many jobs."""
        query = results.query_of(replica.decode_body(environ, results.ResultsBody))
        pins: Pins = {}
        page, index = replica.query(environ, job.decode_page, query, QueryParameters(), pins=pins)
        return filled(Answer(200, results.page_json(page), index), pins)

    @route(app, "POST /jobs/left", COUNT_LEFT)
    def count_left(environ: Environ) -> Answer:
        """Counts the unfinished jobs in the queues that this dequeue body selects, across all clusters."""
        data = replica.read_body(environ)
        wanted = dequeue.read(environ, data).operation
        left, index = replica.query(environ, job.decode_left, CountLeft(wanted), QueryParameters())
        others: list[Answer] = []
        if replica.router is not None and FORWARDED not in environ:
            others = replica.router.ask_others(for_caller(environ, "POST", "/jobs/left", data), wanted.queues)
        return Answer(200, job.left_json(left, [each.read() for each in others]), index)


def _add_routes_of_one(app: Application, replica: ReplicaClient) -> None:
    @route(app, "GET /jobs/<id:job_id>", GET_JOB)
    def get_job(environ: Environ, job_id: int) -> Answer:
        """Shows a job, or waits for its result."""
        given = parameters.read(environ, parameters.JobParameters)
        query = GetJob(job_id, until_failed=given.until is not UNSET, steps=minimal.wanted_steps(environ))
        pins: Pins = {}
        found, index = replica.query(environ, job.decode_found, query, given, given.wait_ms, pins=pins)
        return filled(Answer(200, job.found_json(found.job), index), pins)

    @route(app, "GET /jobs/<id:job_id>/history", _of_job("what happened", job.JobHistoryAnswer))
    def get_history(environ: Environ, job_id: int) -> Answer:
        """Lists every change of a job, oldest first."""
        found, index = replica.query(environ, job.decode_history, GetHistory(job_id))
        return Answer(200, job.history_json(job_id, found), index)

    @route(app, "GET /jobs/<id:job_id>/log", _of_job("the newest lines", job.LogAnswer))
    def get_log(environ: Environ, job_id: int) -> Answer:
        """Shows what the consumers of a job logged."""
        found, index = replica.query(environ, job.decode_found, GetJob(job_id), pins={})
        return Answer(200, job.log_json(found.job), index)

    @route(app, "GET /jobs/<id:job_id>/explain", _of_job("the reasons", job.ExplanationAnswer))
    def explain_job(environ: Environ, job_id: int) -> Answer:
        """Explains why a job is not running."""
        found, index = replica.query(environ, job.decode_explanation, Explain(job_id))
        return Answer(200, job.explanation_json(job_id, found), index)

    @route(
        app,
        "GET /jobs/<id:job_id>/parents",
        _of_job("as many dependencies as fit into one response", job.PageAnswer, query=parameters.ParentsParameters),
    )
    def get_parents(environ: Environ, job_id: int) -> Answer:
        """Lists the jobs that a job depends on, with their results."""
        given = parameters.read(environ, parameters.ParentsParameters)
        query = GetParents(job_id, parameters.cursor_id(given.cursor))
        pins: Pins = {}
        page, index = replica.query(environ, job.decode_page, query, given, pins=pins)
        return filled(
            Answer(200, job.page_json(page.jobs, parameters.cursor_of(page.next), gone=page.gone), index), pins
        )

    @route(
        app,
        "GET /jobs/<id:job_id>/children",
        _of_job(
            "as many children as fit into one response",
            job.PageAnswer,
            "step_not_found",
            query=parameters.ChildrenParameters,
        ),
    )
    def get_children(environ: Environ, job_id: int) -> Answer:
        """Lists the children of a job, with their results."""
        given = parameters.read(environ, parameters.ChildrenParameters)
        query = GetChildren(job_id, given.name or "", parameters.cursor_id(given.cursor), given.limit)
        pins: Pins = {}
        page, index = replica.query(environ, job.decode_page, query, given, pins=pins)
        # A child in a queue that the caller may not use looks as if it did not exist.
        has_queue = principal_of(environ).has_queue
        shown = [child for child in page.jobs if has_queue(child.queue)]
        gone = sorted([*page.gone, *(child.id for child in page.jobs if not has_queue(child.queue))])
        cursor = parameters.cursor_of(page.next)
        body = job.page_json(shown, cursor, gone=gone, unfinished=page.unfinished, erased=page.erased)
        return filled(Answer(200, body, index), pins)

    @route(app, "GET /jobs/<id:job_id>/graph", _of_job("the jobs", job.GraphAnswer))
    def get_graph(environ: Environ, job_id: int) -> Answer:
        """Shows a job and all jobs connected to it as dependents or children."""
        found, index = replica.query(environ, job.decode_graph, GetGraph(job_id))
        return Answer(200, job.graph_json(job_id, found), index)


def _query_of(given: parameters.JobsParameters) -> ListJobs:
    if given.gather and not given.parent_id:
        raise Refused("the query parameter `gather` requires the query parameter `parent_id`")

    def text_of(name: str) -> str:
        return parameters.plain_text(getattr(given, name), name) or ""

    show: Literal["all", "summary", "preview"] = "preview" if given.preview else "all" if given.payload else "summary"
    keys = {name: key for name in get_args(JobKey) if (key := text_of(name))}
    return replace(
        filters.plain_conditions(given),
        after=parameters.cursor_id(given.cursor),
        count=given.limit,
        queue=parameters.queue(given.queue),
        statuses=parameters.statuses(given.status),
        types=parameters.types(given.type),
        tags=parameters.tags(given.tag),
        created_from_ms=parameters.time_ms(given.created_from, "created_from"),
        created_before_ms=parameters.time_ms(given.created_before, "created_before"),
        changed_from_ms=parameters.time_ms(given.changed_from, "changed_from"),
        changed_before_ms=parameters.time_ms(given.changed_before, "changed_before"),
        newest_first=given.order == "newest",
        consumer=parameters.plain_text(given.consumer, "consumer"),
        tag_value=parameters.plain_text(given.tag_value, "tag_value"),
        show=show,
        dead_letter_source=parameters.queue(given.dead_letter_source, "dead_letter_source"),
        has_died=given.died,
        waiting_for=text_of("waiting_for"),
        unique_key=text_of("unique_key"),
        died_from_ms=None if given.died_from is UNSET else parameters.time_ms(given.died_from, "died_from"),
        gather=text_of("gather"),
        keys=keys,
    )


def _find(
    replica: ReplicaClient, environ: Environ, query: ListJobs, given: QueryParameters, pins: Pins
) -> tuple[Page, int]:
    """Collect one page of jobs from the replica's short searches. Return the page and the log index."""
    jobs: list[Job] = []
    reasons: dict[int, str] = {}
    after, index = None, 0
    time_s_max = LIST_TIME_S_MAX / 2 if query.show == "preview" else LIST_TIME_S_MAX
    for page, index in replica.pages(environ, query, given, time_s_max, pins):
        reasons |= page.reasons
        for found in page.jobs:
            if len(jobs) == query.count:
                return Page(jobs, jobs[-1].id, reasons=reasons), index
            jobs.append(found)
        after = page.next
        if len(jobs) == query.count or pins or carried_by(jobs) >= GATHERED_BYTES_MAX:
            break
    return Page(jobs, after, reasons=reasons), index
