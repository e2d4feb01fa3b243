"""Aliases that name themselves, as arguments and results."""

from datetime import date

import pydantic
import pytest

from cqueue import App

Quoted = int | list["Quoted"]
type Days = date | list[Days]
DAYS = [date(2024, 5, 1), [[date(2024, 5, 2)]]]
CASES = [
    (Quoted, [1, [2]]),
    (Days, DAYS),
    (dict[str, pydantic.JsonValue], {"items": [1, 1.5, True, None, {"a": "b"}]}),
]


@pytest.mark.parametrize(("kind", "value"), CASES)
def test_a_value_comes_back_unchanged(q, kind, value):
    def echo(given: kind) -> kind:
        return given

    q.immediate = True
    assert repr(App().task(echo).enqueue(value).result()) == repr(value)
