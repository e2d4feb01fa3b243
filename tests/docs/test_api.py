"""Compares the reference of the HTTP API with the code: routes, fields, ranges, errors, statuses and limits.

The reference is docs/protocol.md with the general rules, a page for each noun in docs/api/, and docs/errors.md.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec
import pytest

from cqueue.core import limits, settings
from cqueue.core.jobs import BACKOFF_DEFAULT, FINISHED, STATUSES, TRANSITIONS, WAITING
from cqueue.web.auth import authenticator
from cqueue.web.http import connection, request_body
from cqueue.web.http.problems import KINDS
from cqueue.web.routes import cluster as backup
from cqueue.web.routes import jobs, route_spec
from cqueue.web.routes.job_queries import LIST_TIME_S_MAX
from cqueue.web.schemas import (
    dequeue,
    enqueue,
    fields,
    filters,
    parameters,
    queues,
    schedules,
    settle,
    stream,
)
from cqueue.web.schemas import fields as attributes
from cqueue.web.schemas import queues as queue_settings
from cqueue.web.schemas.queues import LimitBody
from cqueue.web.server import admission, gunicorn, request_reader
from cqueue.web.stream import session, subscription, websocket
from tests.docs.reference import ERROR
from tests.docs.test_docs import ROOT, SPECS, prose_of, rows_of, section_at, sections_of

DOCS: Final = ROOT / "docs"
NOUNS: Final = sorted(f"api/{path.name}" for path in (DOCS / "api").glob("*.md"))
PAGES: Final = {page: (DOCS / page).read_text(encoding="utf-8") for page in ("protocol.md", "errors.md", *NOUNS)}
ROUTE: Final = re.compile(r"`((?:GET|PUT|POST|DELETE|PATCH) /\S*)`")

# -- routes and their errors ---------------------------------------------------------------------------


def routes_of(page: str) -> Iterator[tuple[str, str]]:
    """(route, anchor of its section) for each route in the table at the top of a page; "": it has no section."""
    for row in rows_of(PAGES[page].split("\n## ")[0]):
        linked = dict(re.findall(r"\[`([^`]+)`\]\(#([\w-]+)\)", row[0]))
        for route in ROUTE.findall(" ".join(row)):
            yield route, linked.get(route, next(iter(linked.values()), ""))


PLACES: Final = [(route, page, anchor) for page in NOUNS for route, anchor in routes_of(page)]


def test_every_route_is_in_the_table_of_one_page() -> None:
    """And the tables have no other routes."""
    assert sorted(route for route, _, _ in PLACES) == sorted(SPECS)


def test_the_first_page_links_to_all_others() -> None:
    """In its table."""
    assert {page for page in NOUNS if f"]({page})" not in PAGES["protocol.md"].split("\n## ")[0]} == set()


COMMON: Final = {
    *route_spec.EVERY,
    *route_spec.AUTH,
    *route_spec.CHANGE,
    *route_spec.READ,
    *route_spec.KEY,
    *route_spec.JOB,
}
"""Errors of many routes, which only docs/errors.md describes."""


@pytest.mark.parametrize(("route", "page", "anchor"), PLACES, ids=[route for route, _, _ in PLACES])
def test_every_special_error_of_a_route_is_in_its_section(route: str, page: str, anchor: str) -> None:
    """Or above all sections, if it applies to the whole page."""
    text = PAGES[page].split("\n## ")[0] + (section_at(PAGES[page], anchor) if anchor else "")
    assert {code for code in set(SPECS[route].codes) - COMMON if f"errors.md#{code})" not in text} == set()


def test_every_error_code_has_a_description() -> None:
    """`make manual` generates an item for each code; the description is written by hand."""
    described = {item["code"]: item["by_hand"] for item in ERROR.finditer(PAGES["errors.md"])}
    assert list(described) == list(KINDS)
    assert all(described.values())


# -- statuses ------------------------------------------------------------------------------------------


def test_the_table_of_transitions_matches_the_code() -> None:
    """Each row is one event, which several statuses may allow."""
    rows = {
        (start, event.strip("`"), to.strip("`"))
        for starts, event, to, _ in rows_of(sections_of(PAGES["api/jobs.md"])["Statuses"])
        for start in re.findall(r"\w+", starts)
    }
    assert rows == {(start, event, to) for (start, event), to in TRANSITIONS.items()}


def test_the_diagram_shows_every_transition_and_no_other() -> None:
    """Arrows for enqueued jobs lead into it, and arrows from finished statuses lead out of it."""
    arrows = set(re.findall(r"^ +(\w+|\[\*\]) --> (\w+|\[\*\])(?:: (\w+))?$", PAGES["api/jobs.md"], re.MULTILINE))
    expected: set[tuple[str, str, str]] = {(start, to, event) for (start, event), to in TRANSITIONS.items()}
    expected |= {("[*]", status, "enqueue") for status in WAITING} | {(status, "[*]", "") for status in FINISHED}
    assert arrows == expected


# -- fields --------------------------------------------------------------------------------------------

SHAPES: Final[dict[tuple[str, str, str], Any]] = {
    ("protocol.md", "consistency", "parameter"): parameters.QueryParameters,
    ("protocol.md", "filters", "field"): filters.FilterBody,
    ("api/jobs.md", "put-jobsenqueue", "field"): enqueue.EnqueueBody,
    ("api/jobs.md", "post-jobsdequeue", "field"): dequeue.DequeueBody,
    ("api/jobs.md", "backoff", "field"): fields.BackoffBody,
    ("api/jobs.md", "cancel-redrive-purge", "field of `purge`"): settle.PurgeBody,
    ("api/jobs.md", "attributes", "field of an attribute"): attributes.Attribute,
    ("api/jobs.md", "many-jobs", "field"): settle.ManyOrFilterBody,
    ("api/jobs.md", "change-a-waiting-job", "field"): filters.ChangesBody,
    ("api/jobs.md", "change-a-waiting-job", "field for many jobs"): filters.UpdateManyBody,
    ("api/queues.md", "settings", "setting"): queue_settings.QueueBody,
    ("api/queues.md", "delete-pause-purge", "field of `purge`"): filters.PurgeQueueBody,
    ("api/limits.md", "put-limitsname", "field"): LimitBody,
    ("api/schedules.md", "put-schedulesname", "field"): schedules.ScheduleBody,
    ("api/events.md", "get-events", "parameter"): parameters.EventsParameters,
    ("api/events.md", "get-stream", "field of a message"): stream.Message,
    ("api/events.md", "get-stream", "field of `subscribe`"): stream.SubscribeBody,
}
"""What each table of fields is about, by its page, the anchor of its section, and the header of its first column.

The fields of other answers are in docs/openapi.json; the pages explain those that need it, in sentences.
"""

SHAPES_BY_CALL: Final[dict[tuple[str, str], dict[str, Any]]] = {
    ("api/jobs.md", "report-on-a-job"): {
        verb: action.body_of_one for verb, action in settle.VERBS.items() if isinstance(action, settle.ConsumerVerb)
    },
}
"""Tables with the fields of several calls, which their first column names."""

Rows = dict[str, list[dict[str, str]]]


def table_of(page: str, anchor: str, header: str) -> list[dict[str, str]]:
    """The rows of the table in a section whose first column has this header, by the names of the columns."""
    section = section_at(PAGES[page], anchor)
    table = re.search(rf"^\| ({re.escape(header)} \|.*) \|\n\|[-| ]+\|\n((?:\|.*\n)+)", section, re.MULTILINE)
    assert table is not None, f"{page}#{anchor} has no table of {header!r}"
    columns = table[1].split(" | ")
    return [dict(zip(columns, row, strict=True)) for row in rows_of(table[2])]


def by_field(rows: list[dict[str, str]], column: str) -> Rows:
    """{field: its rows}; a row may be about several fields, and a field may have several rows."""
    found: Rows = {}
    for row in rows:
        for name in re.findall(r"`(\w+)`", row[column]):
            found.setdefault(name, []).append(row)
    return found


def figures_of(schema: dict[str, Any]) -> Iterator[Any]:
    """The bounds and the enumerated values of a field, at any depth of its schema."""
    items = schema.get("items", {})
    for name in ("minimum", "maximum", "maxLength", "maxProperties", *(() if "enum" in items else ("maxItems",))):
        if schema.get(name):
            yield schema[name]
    yield from schema.get("enum", ())
    for part in (items, schema.get("additionalProperties"), *schema.get("anyOf", ())):
        if isinstance(part, dict) and part:
            yield from figures_of(part)


MEANT: Final = {
    "name": {f"{limits.TYPE_CHARS_MAX}"},
    "names": {f"{limits.TYPE_CHARS_MAX}"},
    "queue": {f"{limits.QUEUE_CHARS_MAX}"},
    "queues": {f"{limits.QUEUE_CHARS_MAX}"},
    "id": {f"{fields.ID_MAX:,}"},
    "ids": {f"{fields.ID_MAX:,}"},
    "status": set(STATUSES),
}
"""What words in the column "value" stand for; docs/protocol.md defines them."""
UNSTATED: Final = {"cron", "time_zone", "ticket"}
"""Fields with bounds that no valid value reaches."""


def check_values(found: Rows, shape: Any) -> None:
    """Check that the row of each field of `shape` has its bounds, its enumerated values and its default.

    A value that is empty or begins with "as" is described elsewhere.
    """
    schemas = msgspec.json.schema_components([shape])[1][shape.__name__]["properties"]
    for name, schema in schemas.items():
        values = " ".join(row["value"] for row in found[name])
        if name in UNSTATED or not values or values.startswith("as "):
            continue
        words = set(re.findall(r"\d[\d,.]*\d|[\w-]+", values))
        words = words.union(*(MEANT[word] for word in words & set(MEANT)))
        stated = {f"{figure:,}" if isinstance(figure, int | float) else figure for figure in figures_of(schema)}
        assert stated - words - {"1"} == set(), f"{name}: {values}"
        if schema.get("default") not in (None, []):
            default = json.dumps(schema["default"]).strip('"').removesuffix(".0")
            said = " ".join(row.get("default", row["value"]) for row in found[name])
            assert default in re.findall(r"[\w.]+", said.replace(",", "")), f"{name}: {said}"


@pytest.mark.parametrize(("page", "anchor", "header"), SHAPES)
def test_the_fields_in_each_table_match_the_schema(page: str, anchor: str, header: str) -> None:
    """With their bounds and defaults."""
    rows, shape = table_of(page, anchor, header), SHAPES[page, anchor, header]
    found = by_field(rows, header)
    assert set(found) == set(shape.__struct_encode_fields__)
    if "value" in rows[0]:
        check_values(found, shape)


@pytest.mark.parametrize(("page", "anchor"), SHAPES_BY_CALL)
def test_the_fields_of_each_call_match_its_schema(page: str, anchor: str) -> None:
    """In tables that describe several calls."""
    rows = table_of(page, anchor, "call")
    for call, shape in SHAPES_BY_CALL[page, anchor].items():
        found = by_field([row for row in rows if {call, "all"} & set(re.findall(r"[\w-]+", row["call"]))], "field")
        assert set(found) == set(shape.__struct_encode_fields__)
        check_values(found, shape)


def test_every_counter_of_a_queue_is_documented() -> None:
    """The members of `totals` and `rates`."""
    section = sections_of(PAGES["api/queues.md"])["GET /queues/{name}"]
    assert {name for name in queues.EVENTS if f"`{name}`" not in section} == set()


# -- limits --------------------------------------------------------------------------------------------


def seconds(ms: int) -> str:
    """A limit in milliseconds as the reference writes it, in seconds."""
    return f"{ms // 1000:,}"


CHARS: Final = "string of 1 to {:,} printable characters"
PRIORITIES: Final = ", ".join(f'"{name}": {priority}' for name, priority in limits.PRIORITY_BY_TYPE.items())
LIMITS: Final = {
    "TYPE_CHARS_MAX": CHARS.format(limits.TYPE_CHARS_MAX),
    "QUEUE_CHARS_MAX": CHARS.format(limits.QUEUE_CHARS_MAX),
    "CONSUMER_CHARS_MAX": CHARS.format(limits.CONSUMER_CHARS_MAX),
    "FAIRNESS_KEY_CHARS_MAX": CHARS.format(limits.FAIRNESS_KEY_CHARS_MAX),
    "LIMIT_KEY_CHARS_MAX": CHARS.format(limits.LIMIT_KEY_CHARS_MAX),
    "ORDER_KEY_CHARS_MAX": CHARS.format(limits.ORDER_KEY_CHARS_MAX),
    "UNIQUE_KEY_CHARS_MAX": f"| `unique_key` | 1 to {limits.UNIQUE_KEY_CHARS_MAX} printable characters |",
    "ERROR_CHARS_MAX": f"The last {limits.ERROR_CHARS_MAX:,} characters are kept",
    "OLD_ERROR_CHARS_MAX": f"and {limits.OLD_ERROR_CHARS_MAX:,} once another attempt has failed",
    "SHORT_ERROR_CHARS_MAX": f"only the last {limits.SHORT_ERROR_CHARS_MAX} characters of a new error",
    "NOTE_CHARS_MAX": f"| `note` | up to {limits.NOTE_CHARS_MAX:,} characters |",
    "LOG_REPORT_LINES_MAX": f"| `log` | array of up to {limits.LOG_REPORT_LINES_MAX} strings |",
    "LOG_LINE_CHARS_MAX": f"the first {limits.LOG_LINE_CHARS_MAX:,} characters",
    "LOG_LINES_MAX": f"The newest {limits.LOG_LINES_MAX} lines",
    "SPAWN_JOBS_MAX": f"| `enqueue` | array of 1 to {limits.SPAWN_JOBS_MAX:,} jobs |",
    "CHILDREN_MAX": f"up to {limits.CHILDREN_MAX:,} under one step",
    "FAILED_CHILDREN_SHOWN": f"the first {limits.FAILED_CHILDREN_SHOWN} ids in `first_failed`",
    "STEPS_MAX": f"| `steps` | array of 1 to {limits.STEPS_MAX:,} objects |",
    "STEP_CHARS_MAX": CHARS.format(limits.STEP_CHARS_MAX),
    "STEPS_BYTES_MAX": f"with {limits.STEPS_BYTES_MAX:,} bytes of values in all",
    "TAGS_MAX": f"| `tags` | object, up to {limits.TAGS_MAX} |",
    "TAG_CHARS_MAX": f"Names have 1 to {limits.TAG_CHARS_MAX} printable characters without `:`, values up to"
    f" {limits.TAG_CHARS_MAX}",
    "ATTRIBUTES_MAX": f"| `attributes` | object, up to {limits.ATTRIBUTES_MAX} |",
    "ENQUEUE_JOBS_MAX": f"send an array of 1 to {limits.ENQUEUE_JOBS_MAX:,} objects",
    "DEQUEUE_JOBS_MAX": f"| `count` | 0 to {limits.DEQUEUE_JOBS_MAX:,} |",
    "DEQUEUE_NAMES_MAX": f"| `queues` | array of 1 to {limits.DEQUEUE_NAMES_MAX} queues |",
    "SETTLE_JOBS_MAX": f"| `ids` | array of 1 to {limits.SETTLE_JOBS_MAX:,} ids |",
    "DEQUEUE_PAYLOAD_BYTES_MAX": f"up to {limits.DEQUEUE_PAYLOAD_BYTES_MAX >> 20} MiB of payloads",
    "SEARCHES_MAX": f"the last {limits.SEARCHES_MAX} kinds of dequeue",
    "PAUSES_MAX": f"after more than {limits.PAUSES_MAX} pauses",
    "PAGE_JOBS_MAX": f"| `limit` | 1 to {limits.PAGE_JOBS_MAX:,} | {parameters.LIMIT_DEFAULT} |",
    "INDEX_JOBS_MAX": f"{limits.INDEX_JOBS_MAX:,} jobs with keys or tags of their own",
    "SEARCH_CHARS_MAX": f"| `text`, 1 to {limits.SEARCH_CHARS_MAX} characters |",
    "SEARCH_JOB_BYTES_MAX": f"up to {limits.SEARCH_JOB_BYTES_MAX >> 20} MiB of it",
    "WEIGHT_MAX": f"queues, each 1 to {limits.WEIGHT_MAX:,} |",
    "FAIRNESS_WEIGHTS_MAX": f"object, up to {limits.FAIRNESS_WEIGHTS_MAX:,} keys, each 1 to {limits.WEIGHT_MAX:,} |",
    "PARENTS_MAX": f"| `depends_on` | array of up to {limits.PARENTS_MAX:,} ids |",
    "ENQUEUE_PARENTS_MAX": f"{limits.ENQUEUE_PARENTS_MAX:,} dependencies in one enqueue",
    "GRAPH_IDS_MAX": f"up to {limits.GRAPH_IDS_MAX:,} ids",
    "SHARE": f"have at most 1 in {limits.SHARE}",
    "RESERVE": "the last tenth of them",
    "QUEUES_MAX": f"{limits.QUEUES_MAX:,} queues",
    "QUEUE_PRIORITIES_MAX": f"object, up to {limits.QUEUE_PRIORITIES_MAX} types, each 0 to {limits.PRIORITY_MAX:,} |",
    "LABELS_MAX": f"| `labels` | object, up to {limits.LABELS_MAX}, each up to",
    "LABEL_NAME_CHARS_MAX": f"Names have 1 to {limits.LABEL_NAME_CHARS_MAX} printable characters; with them",
    "LABEL_CHARS_MAX": f"each up to {limits.LABEL_CHARS_MAX:,} characters | `{{}}` |",
    "LABELS_CHARS_MAX": f"all have up to {limits.LABELS_CHARS_MAX:,}",
    "LEASE_MS_MIN": f"| `lease_seconds` | {seconds(limits.LEASE_MS_MIN)} to",
    "LEASE_MS_MAX": f"to {seconds(limits.LEASE_MS_MAX)} |",
    "LEASE_MS_DEFAULT": f"{seconds(limits.LEASE_MS_MAX)} | {seconds(limits.LEASE_MS_DEFAULT)} |",
    "PUSH_TIMEOUT_MS_DEFAULT": f"| `push_timeout_seconds` | 1 to 3,600 | {seconds(limits.PUSH_TIMEOUT_MS_DEFAULT)} |",
    "PUSH_CONCURRENCY_DEFAULT": f"| `push_concurrency` | 1 to 1,000 | {limits.PUSH_CONCURRENCY_DEFAULT} |",
    "ATTEMPTS_MAX_DEFAULT": f"{limits.ATTEMPTS_MAX_MAX:,} | {limits.ATTEMPTS_MAX_DEFAULT} |",
    "ATTEMPTS_MAX_MAX": f"| `max_attempts` | 1 to {limits.ATTEMPTS_MAX_MAX:,} |",
    "CHANGES_KEPT_MAX": f"and up to {limits.CHANGES_KEPT_MAX} changes, oldest first",
    "DELAY_MS_MAX": f"| `delay_seconds` | number, 0 to {seconds(limits.DELAY_MS_MAX)} |",
    "PRIORITY_DEFAULT": f"{limits.PRIORITY_DEFAULT} for other types",
    "PRIORITY_MAX": f"| `priority` | 0 to {limits.PRIORITY_MAX:,} |",
    "PRIORITY_BY_TYPE": f"| `{{{PRIORITIES}}}` |",
    "RETENTION_JOBS_DEFAULT": f"| {limits.RETENTION_JOBS_DEFAULT:,} | finished jobs that stay readable",
    "RETENTION_MS_DEFAULT": f"| {seconds(limits.RETENTION_MS_DEFAULT)} | how long finished jobs stay readable",
    "RETENTION_MS_MAX": f"number, 0 to {seconds(limits.RETENTION_MS_MAX)} |",
    "JOBS_MAX_DEFAULT": f"{limits.JOBS_MAX_DEFAULT:,} unfinished jobs (`--max-jobs`)",
    "BYTES_MAX_DEFAULT": f"{limits.BYTES_MAX_DEFAULT:,} bytes",
    "JOB_BYTES": f"as {limits.JOB_BYTES} bytes each",
    "PARENT_BYTES": f"{limits.PARENT_BYTES} for each dependency",
    "ROOM_JOBS_MAX": f"up to {limits.ROOM_JOBS_MAX:,} by one enqueue",
    "UNIQUE_KEYS_MAX": f"{limits.UNIQUE_KEYS_MAX:,} unique keys",
    "KEY_CHARS_MAX": f"1 to {limits.KEY_CHARS_MAX} printable ASCII characters",
    "KEY_MS": f"remembered for {limits.KEY_MS // 60_000} minutes",
    "KEYS_BYTES_MIN": f"at least {limits.KEYS_BYTES_MIN:,} and",
    "KEYS_BYTES_MAX": f"at most {limits.KEYS_BYTES_MAX:,} bytes",
    "KEYS_MEMORY_SHARE": f"no more than 1/{limits.KEYS_MEMORY_SHARE} of the smallest member's memory",
    "KEYS_WEIGHT_MAX": f"no longer {limits.KEYS_WEIGHT_MAX:,} of them",
    "SESSION_KEYS_MAX": f"{limits.SESSION_KEYS_MAX:,} keys of one session",
    "UNSEEN_ANSWERS_MAX": f"last {limits.UNSEEN_ANSWERS_MAX} answers",
    "DELIVERED_JOBS_MAX": f"until {limits.DELIVERED_JOBS_MAX:,} jobs",
    "SHARED_LIMITS_MAX": f"{limits.SHARED_LIMITS_MAX:,} shared limits",
    "SCHEDULES_MAX": f"{limits.SCHEDULES_MAX:,} schedules",
    "SCHEDULE_PAYLOAD_BYTES_MAX": f"payload up to {limits.SCHEDULE_PAYLOAD_BYTES_MAX:,} bytes",
    "EVERY_MS_MIN": f"| `every_seconds` | number, {seconds(limits.EVERY_MS_MIN)} to",
    "MISSED_SLOTS_MAX": f"| `missed_max` | 1 to {limits.MISSED_SLOTS_MAX:,} |",
    "SLOT_LATE_MS": f"more than {seconds(limits.SLOT_LATE_MS)} seconds late",
    "SLOT_AGAIN_MS": f"every {seconds(limits.SLOT_AGAIN_MS)} seconds",
    "SLOTS_PLANNED_MIN": f"fewer than {limits.SLOTS_PLANNED_MIN} are left",
    "SLOTS_PLANNED_MAX": f"up to {limits.SLOTS_PLANNED_MAX} at a time",
    "HISTORY_SERIES_MAX": f"The {limits.HISTORY_SERIES_MAX:,} most used pairs of queue and type",
    "HISTORY_SERIES_NEW_MAX": f"within a minute up to {limits.HISTORY_SERIES_NEW_MAX} new ones",
    "FAILURES_MAX": f"The {limits.FAILURES_MAX:,} most recent groups are kept",
    "CONSUMERS_MAX": f"one of {limits.CONSUMERS_MAX:,} places",
    "CONSUMERS_NEW_MAX": f"of {limits.CONSUMERS_NEW_MAX} for new ones",
}
"""How the reference says each limit of `cqueue.core.limits` that clients can reach."""
STEPS: Final = {
    "LOOK_JOBS_MAX",
    "SEARCH_BYTES_MAX",
    "FEED_CHANGES_MAX",
    "SWEEP_JOBS_MAX",
    "DUE_JOBS_MAX",
    "KEYS_FORGOTTEN_MAX",
    "SWEEP_SLOTS_MAX",
    "SESSIONS_MAX",
}
"""Sizes of the steps in which nodes do long work."""

LIMITS_OF_HTTP: Final = (
    f"| `{BACKOFF_DEFAULT.kind}` | the wait",
    f"| id | integer from 1 to {fields.ID_MAX:,};",
    f"before the year {fields.RUN_AT_MAX.year}",
    f"with up to {request_body.NESTING_LEVELS_MAX} levels of nesting",
    f"(0 to {fields.WAIT_S_MAX})",
    f"| `max_depth` | 0 to {settings.COUNT_MAX:,} |",
    f"| `rate_per_second` | number, 0 or 0.001 to {settings.RATE_MAX:,} |",
    f"| `rate_burst` | 0 to {settings.RATE_MAX:,} |",
    f"Names have 1 to {attributes.CHARS_MAX} printable characters.",
    "| `ageing_seconds` | number, 0 or 0.001 to 86,400 |",
    f"stopped after {jobs.TIME_S_MAX} seconds",
    f"about {'a' if LIST_TIME_S_MAX == 1 else LIST_TIME_S_MAX} second",
    f"takes up to {backup.BACKUP_S_MAX} seconds to create",
    f"reads nothing for {backup.STALLED_S_MAX} seconds",
    f"(0 to {backup.VERIFY_S_MAX}, default {backup.VERIFY_S_DEFAULT})",
    f"may cache for {admission.PREFLIGHT_S:,} seconds",
    f"authenticates its caller for {authenticator.TICKET_S} seconds",
    f"up to {admission.CALLERS_MAX:,} callers",
    f"{connection.HANDSHAKE_S_MAX:.0f} seconds in a TLS handshake",
    f"a second for each {request_reader.BODY_BYTES_PER_S_MIN:,} bytes",
    f"{gunicorn.STALLED_S_MAX} seconds without reading an answer",
    f"0 to {stream.CREDIT_MAX:,}",
    f"1 to 86,400 | {stream.GRACE_S_DEFAULT} |",
    f"string of up to {stream.MESSAGE_ID_CHARS_MAX} characters",
    f"while {session.OPEN_MESSAGES_MAX:,} messages are unanswered",
    f"leaves {subscription.UNSENT_BYTES_MAX // (1024 * 1024)} MiB of answers",
    f"cut to {websocket.REASON_BYTES_MAX} bytes",
    f"| {websocket.STALLED} |",
)
"""How the reference says the limits that are no part of the log's format."""

VERSIONS: Final = (DOCS / "versions.md").read_text(encoding="utf-8")
TEXT: Final = " ".join(" ".join(map(prose_of, (*PAGES.values(), VERSIONS))).split())


def test_every_limit_of_the_core_is_documented() -> None:
    """With its value. These are the constants in `cqueue.core.limits`."""
    assert set(LIMITS) | STEPS == {name for name in vars(limits) if name.isupper()}
    assert {name: words for name, words in LIMITS.items() if words not in TEXT} == {}


def test_every_limit_of_the_http_api_is_documented() -> None:
    """With its value, in a sentence or a table."""
    assert [words for words in LIMITS_OF_HTTP if words not in TEXT] == []


def test_every_header_that_cors_allows_is_documented() -> None:
    """Those of requests, and those of answers."""
    section = sections_of(PAGES["protocol.md"])["From a browser"]
    assert {
        name for name in (*admission.REQUEST_HEADERS, *admission.ANSWER_HEADERS) if f"`{name}`" not in section
    } == set()
