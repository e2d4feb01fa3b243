"""Fixtures: a client of the SQS endpoint of the shared web process."""

from __future__ import annotations

import pytest

from tests.server.web.sqs.client import SqsClient
from tests.server.web.web import Web


@pytest.fixture
def sqs(web: Web) -> SqsClient:
    """The client, with an empty cluster.

    For a second the endpoint still knows queues of the test before, so a queue that must not exist needs another name.
    """
    return SqsClient(web)
