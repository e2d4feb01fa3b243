"""Provides an app that talks to an empty queue."""

from __future__ import annotations

import pytest

from cqueue import App
from cqueue.testing import LocalQueue


@pytest.fixture
def app(q: LocalQueue) -> App:
    """An app without tasks. Its own address leads nowhere, so it can reach only the queue of the test."""
    return App("127.0.0.1:1")
