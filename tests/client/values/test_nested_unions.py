"""Trees whose nodes are unions of classes, which only their last field tells apart."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import msgspec
import pytest

from cqueue.client.values.values import decoder_of, encode


@dataclass
class Sum:
    parts: list[Sum | Product | int]
    kind: Literal["+"] = "+"


@dataclass
class Product:
    parts: list[Sum | Product | int]
    kind: Literal["*"] = "*"


def tree_around(leaf):
    """With one try for each combination of members, this depth would take days."""
    for _ in range(16):
        leaf = Sum([Product([leaf, 2])])
    return leaf


def test_a_deep_tree_is_decoded():
    assert decoder_of(Sum | Product)(encode(tree_around(1))) == tree_around(1)


def test_a_bad_leaf_of_a_deep_tree_has_a_short_error():
    with pytest.raises(msgspec.ValidationError) as caught:
        decoder_of(Sum | Product)(encode(tree_around("x")))
    assert len(str(caught.value)) < 3_000


def test_equal_branches_stay_separate_objects():
    first, second = decoder_of(Sum | Product)(encode(Sum([Product([1]), Product([1])]))).parts
    assert first == second
    assert first is not second
