"""What of a step's error is stored as JSON, and what a later call of the handler finds in the rebuilt error."""

from __future__ import annotations

import copy
import math
from dataclasses import dataclass
from decimal import Decimal

import pydantic
import pytest

from cqueue import StoredError
from cqueue.worker.steps.error_records import DEPTH_MAX, VALUES_BYTES_MAX, ErrorRecord, causes_of, rebuild, record_of
from tests.worker.steps.failing import Declined, again, missing


class Failure(Exception):
    def __init__(self, **attributes):
        super().__init__("failed")
        vars(self).update(attributes)


@dataclass
class Untyped:
    """JSON would turn its tuple into a list."""

    items: object


class LazyText:
    """As the result of Django's `gettext_lazy`."""

    __module__ = "django.utils.functional"

    def __str__(self):
        return "translated"


@pytest.mark.parametrize(
    "value",
    [
        0.5,
        {"amount": Decimal("1.50"), "pair": (1, 2), "note": "kept"},
        {"$": "tuple", "value": [1]},
        [{"nested": [None, True]}],
    ],
    ids=repr,
)
def test_an_attribute_comes_back_equal(value):
    assert again(Failure(detail=value)).detail == value


@pytest.mark.parametrize("value", [math.inf, {1: "one"}, {"when": object()}], ids=["inf", "number as key", "object"])
def test_an_attribute_that_json_would_change_is_missing(value):
    assert record_of(Failure(detail=value)).missing == ["detail"]


def test_plain_values_are_stored_as_plain_json():
    """Workers in other languages and operators read them."""
    attributes = {"ratio": 0.5, "headers": ["a"], "body": {"code": "funds"}}
    assert record_of(Failure(**attributes)).attributes == attributes


def test_of_an_object_that_json_would_change_only_the_attributes_come_back():
    rebuilt = again(Failure(detail=Untyped((1, 2))))
    assert rebuilt.detail.items == (1, 2)
    assert copy.copy(rebuilt.detail).items == (1, 2)  # `copy` probes for names that the object lacks


def test_a_lazy_text_is_stored_as_its_text():
    assert again(Failure(detail=LazyText())).detail == "translated"


def test_no_secret_is_stored():
    record = record_of(Failure(api_key="hidden", body={"password": "hidden", "user": "ann"}))
    assert (record.attributes, record.missing) == ({"body": {"user": "ann"}}, ["api_key"])


def test_the_largest_attributes_are_missing_beyond_the_size_limit():
    third = "x" * (VALUES_BYTES_MAX // 3)
    record = record_of(Failure(largest=third + "xx", small=third, medium=third + "x"))
    assert (sorted(record.attributes), record.missing) == (["medium", "small"], ["largest"])


def test_a_cause_that_is_too_large_is_left_out_without_parking_the_job_that_reads_it():
    error = Failure()
    error.__cause__ = Failure(text="x" * (VALUES_BYTES_MAX - 40))
    assert again(error).__cause__ is None


def test_unset_slots_stay_unset():
    assert record_of(OSError("plain")).attributes == {}


def test_only_the_nearest_causes_are_stored():
    error = KeyError(0)
    for number in range(1, 2 * DEPTH_MAX):
        error, error.__cause__ = KeyError(number), error
    assert len(list(causes_of(again(error)))) == DEPTH_MAX + 1


def test_each_cause_of_a_cycle_counts_once():
    first, second = KeyError(), OSError()
    first.__cause__, second.__cause__ = second, first
    causes = causes_of(first)
    assert [next(causes, None) for _ in range(3)] == [first, second, None]


def test_an_error_during_whose_handling_a_timeout_occurs_is_not_its_cause():
    timeout = TimeoutError()
    timeout.__context__ = KeyError()
    assert list(causes_of(timeout)) == [timeout]


def test_a_validation_error_of_pydantic_keeps_its_errors():
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(list[int]).validate_python(["one"])
    rebuilt = again(raised.value)
    assert [(each["type"], each["loc"]) for each in rebuilt.errors()] == [("int_parsing", (0,))]


class Counting(Exception):
    """Its text depends on more than its attributes."""

    calls = 0

    def __str__(self):
        return f"call {Counting.calls}"


def test_a_rebuilt_error_keeps_its_stored_text(monkeypatch):
    record = record_of(Counting())
    monkeypatch.setattr(Counting, "calls", 1)
    error, flaw = rebuild(record, missing)
    assert (isinstance(error, Counting), str(error), flaw) == (True, "call 0", None)


def test_an_error_with_a_value_of_a_class_that_is_gone_is_not_rebuilt(wording):
    amount = {"$": "value", "class": "gone:Money", "value": 5}
    error, flaw = rebuild(ErrorRecord("builtins:KeyError", attributes={"amount": amount}), missing)
    assert (type(error), flaw) == (StoredError, wording)


def test_a_class_within_a_function_is_found_again_after_each_rebuild():
    class Local(Declined):
        pass

    earlier = again(Local())
    assert (isinstance(earlier, Local), isinstance(again(Local()), Local)) == (True, True)


def test_the_class_in_its_module_wins_over_another_class_of_that_name():
    """A module that is reloaded leaves such classes behind."""
    twin = type("Failure", (Exception,), {"__module__": __name__})
    assert type(again(twin("failed"))) is Failure


@pytest.mark.parametrize(
    ("record", "is_rate_limit"),
    [
        (ErrorRecord("shop:ApiError", attributes={"status_code": 429}), True),
        (ErrorRecord("shop:RateLimitError"), True),
        (ErrorRecord("shop:ApiError", "Too Many Requests"), True),
        (ErrorRecord("throttling:ApiError", "order 4290 is unknown"), False),
    ],
)
def test_a_rate_limit_is_known_by_its_status_class_or_text(record, is_rate_limit):
    assert record.is_rate_limit == is_rate_limit


def test_of_consecutive_errors_of_one_class_only_the_last_is_kept():
    record = None
    for call, (kind, message) in enumerate([("A", "1"), ("B", "2"), ("B", "3"), ("A", "4")], 1):
        earlier, record = record, ErrorRecord(kind, message, calls=call)
        record.follow(earlier)
    assert [record.of_call(call).message for call in (1, 2, 3, 4)] == ["1", "3", "3", "4"]
    assert record.before.before.before is None
