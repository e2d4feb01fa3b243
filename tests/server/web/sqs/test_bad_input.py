"""Arbitrary requests: the endpoint answers each with a result or a client error."""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import urlencode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.web.sqs.endpoint import ACTIONS
from tests.server.web.sqs.client import SqsClient
from tests.server.web.web import Web

FORM: Final = {"Content-Type": "application/x-www-form-urlencoded"}
NAMES: Final = sorted({name for action in ACTIONS.values() for name in action.parameters.__struct_encode_fields__})
TEXTS: Final = [
    "mail",
    "mail.fifo",
    "1.1",
    "All",
    "arn:aws:sqs:::mail",
    "RedrivePolicy",
    "VisibilityTimeout",
    "String",
    "true",
    "",
]
LEAVES: Final = st.none() | st.booleans() | st.integers(-2, 2**64) | st.floats() | st.sampled_from(TEXTS) | st.text()
VALUES: Final = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from([*NAMES, *TEXTS, "DataType", "StringValue"]), inner, max_size=3)
    ),
    max_leaves=8,
)


@pytest.fixture(scope="module")
def queues(running_web: Web) -> Web:
    """The shared web process, with a queue of each type."""
    sqs = SqsClient(running_web)
    running_web.replica.reset()
    sqs.given_queue()
    sqs.given_queue("mail.fifo", FifoQueue="true")
    return running_web


@given(body=st.binary(max_size=200), action=st.sampled_from(sorted(ACTIONS)))
def test_arbitrary_bytes_cause_no_server_error(running_web: Web, body: bytes, action: str) -> None:
    """In both protocols."""
    target = {"X-Amz-Target": f"AmazonSQS.{action}"}
    assert running_web.request("POST", "/", body, target).status < 500
    assert running_web.request("POST", "/", f"Action={action}&".encode() + body, FORM).status < 500


@given(
    parameters=st.fixed_dictionaries({"QueueUrl": st.sampled_from(TEXTS[:2])})
    | st.dictionaries(st.sampled_from(NAMES), VALUES, max_size=4),
    action=st.sampled_from(sorted(ACTIONS)),
)
def test_arbitrary_parameters_cause_no_server_error(queues: Web, parameters: dict[str, Any], action: str) -> None:
    """Also with valid names."""
    parameters.pop("WaitTimeSeconds", None)
    assert SqsClient(queues).send(action, parameters).status in (200, 400, 404)


@given(
    fields=st.dictionaries(
        st.lists(
            st.sampled_from([*NAMES, "Attribute", "MessageAttribute", "Name", "Value", "1", "2", "0"]),
            min_size=1,
            max_size=4,
        ).map(".".join),
        st.sampled_from(TEXTS) | st.text(st.characters(codec="utf-8")),
        max_size=5,
    ),
    action=st.sampled_from(sorted(ACTIONS)),
)
def test_arbitrary_fields_cause_no_server_error(queues: Web, fields: dict[str, str], action: str) -> None:
    """Of forms."""
    fields.pop("WaitTimeSeconds", None)
    form = urlencode({"Action": action, "QueueUrl": "mail"} | fields)
    assert queues.request("POST", "/", form.encode(), FORM).status in (200, 400, 404)
