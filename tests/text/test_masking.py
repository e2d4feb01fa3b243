"""The secrets in a text are masked. tests/javascript/test_saved_texts.py has the same cases for Node.js."""

from __future__ import annotations

import pytest

from cqueue.text.error_lines import failure_id
from cqueue.text.masking import masked
from tests.text.urls import HOSTILE, MASKED


@pytest.mark.parametrize(("text", "expected"), MASKED.items())
def test_secrets_are_masked_and_ids_stay_readable(text, expected):
    assert (masked(text), masked(expected)) == (expected, expected)


@pytest.mark.parametrize("part", HOSTILE)
def test_a_long_text_of_near_matches_is_masked(part):
    """In quadratic time, this would take minutes."""
    assert masked(f"://a:{part * 50_000} @, input_value=").startswith("://")


def test_failures_that_differ_only_in_a_key_have_one_group():
    texts = [f"HTTPError: 401 for url: https://ann:{key}@shop/v1?key={key}" for key in ("a" * 40, "Zq-7_" * 9, "short")]
    assert len({failure_id("sync", masked(text)) for text in texts}) == 1
