"""A payload that names a class runs no constructor."""

import uuid
from dataclasses import dataclass

import pytest

from cqueue.client.values.model_classes import CLASS_KEY, class_in_module, name_of, with_models


@dataclass
class Active:
    """Runs code when it is made."""

    def __post_init__(self):
        pytest.fail("a payload has run code")


def test_a_dataclass_that_runs_code_is_refused(wording):
    with pytest.raises(ValueError) as raised:
        with_models({CLASS_KEY: name_of(Active), "fields": {}})
    assert str(raised.value) == wording


def test_the_name_of_a_class_cannot_lead_through_another_module():
    """Otherwise a name that starts with a trusted module would reach the classes of every module that it imports."""
    assert class_in_module(name_of(Active)) is Active
    assert "os" in vars(uuid)
    assert class_in_module("uuid:os.PathLike") is None
