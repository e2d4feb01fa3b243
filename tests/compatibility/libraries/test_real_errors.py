"""A real error of a library gives on a replay what it gave at first, shows a placeholder, or parks the job."""

import pytest

from tests.compatibility.libraries.real_errors.comparison import LANGUAGES, has_secret, replayed, servers, verdicts_of

pytestmark = [pytest.mark.frameworks, pytest.mark.timeout(300)]

COUNTS = {"python": 46, "node": 41}
BRANCHED_ON = {
    "python": [
        ("requests: status", "error.response.status_code"),
        ("requests: status", "error.response.json()['error']['code']"),
        ("httpx: status", "error.response.json()['error']['decline_code']"),
        ("httpx: status", "error.response.headers['retry-after']"),
        ("boto3: no key", "error.response['Error']['Code']"),
        ("stripe: declined", "error.error.decline_code"),
        ("stripe: declined", "error.error['decline_code']"),
        ("grpc: status", "error.code()"),
        ("grpc: aio", "error.code()"),
        ("psycopg: unique", "error.diag.constraint_name"),
        ("psycopg2: unique", "error.diag.constraint_name"),
        ("pydantic: bound", "error.errors()[0]['msg']"),
        ("django: plural", "error.messages[0]"),
        ("django: fields", "error.message_dict['email'][0]"),
        ("rest_framework: one", "error.get_codes()['password'][0]"),
        ("marshmallow: many", "error.messages[0]['count'][0]"),
    ],
    "node": [
        ("axios: status", '((error)["response"])["status"]'),
        ("ky: status", '((error)["response"])["status"]'),
        ("ai: status", "APICallError.isInstance(error)"),
        ("ai: retried", "APICallError.isInstance(error.lastError)"),
        ("stripe: declined", '(error)["decline_code"]'),
        ("aws: no key", '((error)["$metadata"])["httpStatusCode"]'),
        ("pg: unique", '(error)["constraint"]'),
        ("zod: type", "error instanceof z.ZodError"),
        ("zod: type", '(((error)["issues"])["0"])["message"]'),
        ("jsonwebtoken: expired", '(error)["expiredAt"]'),
        ("node: response", '((error)["cause"])["status"]'),
    ],
}


@pytest.mark.parametrize("language", LANGUAGES)
def test_no_attribute_differs_silently_and_no_secret_is_stored(language):
    with servers() as variables:
        cases = replayed(language, variables)
    verdicts = verdicts_of(cases)
    assert len(cases) == COUNTS[language]
    assert [key for key, verdict in verdicts.items() if verdict == "differs"] == []
    assert [case["name"] for case in cases if has_secret(case) or not case["is_printable"]] == []
    assert [key for key in BRANCHED_ON[language] if verdicts[key] != "kept"] == []
