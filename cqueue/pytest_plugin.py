"""The pytest fixture `cqueue_queue`, available wherever cqueue is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from cqueue import system

if TYPE_CHECKING:
    from cqueue.testing import LocalQueue


@pytest.fixture
def cqueue_queue() -> Iterator[LocalQueue]:
    """An empty queue for one test, in this process, with a clock that the test can advance."""
    if not system.IS_UNIX:
        pytest.fail(system.needs_unix("The fixture cqueue_queue").detail, pytrace=False)
    # Load the server only when a test uses it.
    from cqueue.testing import queue  # noqa: PLC0415

    with queue() as local:
        yield local
