"""A payload that names a class runs no constructor."""

from dataclasses import dataclass

import pytest

from cqueue.client.model_classes import CLASS_KEY, name_of, with_models


@dataclass
class Active:
    """Runs code when it is made."""

    def __post_init__(self):
        pytest.fail("a payload has run code")


def test_a_dataclass_that_runs_code_is_refused():
    with pytest.raises(ValueError, match="may run code"):
        with_models({CLASS_KEY: name_of(Active), "fields": {}})
