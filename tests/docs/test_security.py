"""Compares the pages on authentication, quotas, erasure and guarantees with the code."""

from cqueue.server.core.types import constants
from cqueue.server.web.auth import authenticator, jwt, provider
from cqueue.server.web.auth.api_tokens import TokenBody
from cqueue.server.web.auth.principal import NAME_CHARS_MAX, QUEUES_BYTES_MAX, QUEUES_MAX, ROLES
from cqueue.server.web.routes.route_spec import specs_of
from cqueue.server.web.serving import admission
from tools.generators.openapi import given_app
from tools.pages import DOCS, rows_of, sections_of, unstated

AUTHENTICATION = "production/authentication.md"
SIGN_ON = "production/single-sign-on.md"


def first_column(heading):
    """The names in the table of a section on authentication."""
    sections = sections_of((DOCS / AUTHENTICATION).read_text(encoding="utf-8"))
    return [row[0].strip("`") for row in rows_of(sections[heading])]


def test_every_role_is_documented():
    """In the order of their rights. tests/server/web/auth/test_roles.py has the routes of each."""
    assert first_column("Roles") == ["any", *ROLES]


def test_the_keys_in_the_tokens_file_are_documented():
    """In the order in which the code declares them."""
    assert first_column("The tokens file") == list(TokenBody.__struct_fields__)


def test_the_routes_that_need_no_token_are_documented():
    routes = [route for route, spec in specs_of(given_app()).items() if spec.roles is None]
    assert routes
    assert not unstated((f"{AUTHENTICATION}#details", f"`{route}`") for route in routes)


def test_the_limits_of_authentication_are_documented():
    assert not unstated(
        [
            (f"{AUTHENTICATION}#the-tokens-file", "`queues`", QUEUES_MAX, QUEUES_BYTES_MAX),
            (f"{AUTHENTICATION}#the-tokens-file", "`name`", NAME_CHARS_MAX),
            (f"{AUTHENTICATION}#connect-from-a-browser", authenticator.TICKET_S),
            (f"{AUTHENTICATION}#limit-the-request-rate", admission.CALLERS_MAX, "callers"),
            (f"{AUTHENTICATION}#wrong-tokens", admission.FAILURES_MAX, admission.FORGIVEN_S),
            (f"{AUTHENTICATION}#wrong-tokens", admission.ADDRESSES_MAX, "addresses"),
            (f"{AUTHENTICATION}#wrong-tokens", "`callers_told_to_wait`", admission.LOG_INTERVAL_S),
        ]
    )


def test_the_limits_of_single_sign_on_are_documented():
    keys = f"{SIGN_ON}#if-the-nodes-cannot-reach-the-provider"
    assert not unstated(
        [
            (f"{SIGN_ON}#use-jwts-in-your-applications", "`exp`", jwt.LEEWAY_S),
            (f"{SIGN_ON}#use-jwts-in-your-applications", jwt.CACHE_TOKENS_MAX),
            (f"{SIGN_ON}#remove-a-users-access", "`exp`", jwt.LEEWAY_S),
            (keys, provider.REFRESH_S, provider.PAUSE_S_MIN),
            (keys, provider.DOWNLOAD_S_MAX, provider.DOCUMENT_BYTES_MAX >> 10),
            (keys, f"`{provider.FILE_NAME}`"),
        ]
    )


def test_the_limits_of_quotas_are_documented():
    full = "production/teams.md#when-a-team-reaches-its-quota"
    children = "production/teams.md#child-jobs-at-the-quota"
    assert not unstated(
        [
            (full, constants.RESERVED_HISTORY_BYTES / 1024, constants.RESERVED_STEPS_BYTES / 1024, "KiB"),
            (full, constants.SMALL_RESULT_BYTES_MAX, "bytes"),
            (full, constants.QUOTA_MARGIN_PERCENT, "%"),
            (full, constants.QUOTA_CHANGES_KEPT_MAX, "history"),
            (full, constants.QUOTA_PARENTS_PERCENT, "redrive"),
            (children, constants.FAMILY_STUCK_MS // 60_000, "minutes"),
            (children, constants.OLDER_FAMILIES_MAX, "oldest"),
        ]
    )


def test_the_limits_of_an_erasure_are_documented():
    place = "reference/api/erasure.md#what-an-erasure-costs"
    assert not unstated([(place, constants.ERASED_JOBS_MAX), (place, constants.ERASED_IDS_MAX)])


def test_the_grace_period_of_leases_is_documented():
    place = "help/guarantees.md#leases-after-an-outage"
    rules = "../cqueue/server/raft/DESIGN.md#outages"
    assert not unstated(
        [(place, constants.GRACE_MS_MAX // 1000, "seconds"), (rules, constants.GRACE_USED_MS_MIN // 1000, "second")]
    )
