"""The pytest fixture `cqueue_queue`, which the plugins of both distributions provide."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

import cqueue
from cqueue.errors import Unusable

if TYPE_CHECKING:
    from cqueue.testing import LocalQueue


@pytest.fixture
def cqueue_queue() -> Iterator["LocalQueue"]:  # noqa: UP037 - pytest reads the signature of a fixture
    """An empty queue for one test, with a clock that the test can advance."""
    with ExitStack() as stack:
        try:
            local = stack.enter_context(cqueue.testing.queue())
        except Unusable as error:
            raise pytest.fail.Exception(f"The fixture cqueue_queue: {error.detail}", pytrace=False) from None
        yield local
