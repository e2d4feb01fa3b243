"""Reading of bodies and formatting of times, without a server."""

from __future__ import annotations

import io
import json
import tracemalloc
from datetime import datetime
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.errors import Refused
from cqueue.server.web.http import request_body
from cqueue.server.web.schemas import enqueue, settle
from cqueue.server.web.schemas.fields import time_text
from cqueue.text.decoding import is_deeper_than


def _nested(levels: int, opening: bytes, closing: bytes) -> bytes:
    return opening * levels + b"0" + closing * levels


@pytest.mark.parametrize(("opening", "closing"), [(b"[", b"]"), (b'{"a":', b"}"), (b'["[{",', b"]")])
def test_nesting_is_allowed_up_to_the_limit_and_not_beyond(opening: bytes, closing: bytes) -> None:
    """Brackets in strings do not count."""
    request_body.check_nesting(_nested(request_body.NESTING_LEVELS_MAX, opening, closing), "", "payload")
    with pytest.raises(Refused) as refused:
        request_body.check_nesting(_nested(request_body.NESTING_LEVELS_MAX + 1, opening, closing), "/3", "payload")
    assert (refused.value.code, refused.value.pointer) == ("invalid_json", "/3/payload")


def test_values_side_by_side_do_not_count_as_nesting() -> None:
    """Whatever their number."""
    request_body.check_nesting(b"[" + b",".join([b'{"a":[]}'] * 10_000) + b"]", "", "payload")


@given(st.integers(min_value=0, max_value=4_102_444_800_000))
def test_times_are_rfc_3339_in_utc_to_the_millisecond(ms: int) -> None:
    """Parsing the text returns the same time."""
    text = time_text(ms)
    assert text[19] == "."
    assert text.endswith("Z")
    assert round(datetime.fromisoformat(text).timestamp() * 1000) == ms


def test_times_have_the_documented_format() -> None:
    """A fixed example."""
    assert time_text(1_767_323_045_678) == "2026-01-02T03:04:05.678Z"


def test_a_body_of_unknown_length_is_read_only_up_to_the_limit() -> None:
    """And one byte more, which shows that it is too large."""
    stream = io.BytesIO(b"x" * 100)
    with pytest.raises(Refused):
        request_body.read({"HTTP_TRANSFER_ENCODING": "chunked", "wsgi.input": stream}, 10)
    assert stream.tell() == 11


def _levels_of(value):
    if isinstance(value, str):
        return 0
    return 1 + max(map(_levels_of, value.values() if isinstance(value, dict) else value), default=0)


TRICKY = st.text('[]{}"\\a')


@given(st.recursive(TRICKY, lambda inner: st.lists(inner) | st.dictionaries(TRICKY, inner), max_leaves=12))
def test_the_depth_is_that_of_the_decoded_value(value):
    data, levels = json.dumps([value]).encode(), _levels_of([value])
    assert (is_deeper_than(levels - 1, data), is_deeper_than(levels, data)) == (True, False)


EMPTY_JOBS = b"[%b{}]" % (b"{}," * 300_000)
CONCLUDE = partial(settle.VERBS["conclude"].of_one, job_id=1)


@pytest.mark.parametrize(
    ("read", "body", "pointer"),
    [
        (enqueue.operation_of, b" %b" % EMPTY_JOBS, ""),
        (CONCLUDE, b'{"lease_token": 1, "enqueue": %b}' % EMPTY_JOBS, "/enqueue"),
    ],
    ids=["enqueue", "next jobs"],
)
def test_a_list_that_is_far_too_long_is_refused_before_it_is_decoded(read, body, pointer):
    tracemalloc.start()
    try:
        with pytest.raises(Refused, match="expected an array of length <= ") as refused:
            read(body)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (refused.value.code, refused.value.pointer) == ("invalid_field", pointer)
    assert peak_bytes < 12_000_000


def test_payloads_may_have_any_number_of_objects():
    operation, _ = enqueue.operation_of(b'[{"payload": %b}, {"payload": 2.0}]' % EMPTY_JOBS)
    assert [new.payload for new in operation.jobs] == [EMPTY_JOBS, b"2.0"]
