"""Fixed seeds of the swarm, and the proofs that it notices a bug or a forgotten field. `make swarm` runs new seeds."""

from typing import get_args

import pytest
from msgspec import Struct

from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.queries import Query
from tests.server.core.swarm.cases import OPERATIONS, WRAPPERS, Case
from tests.server.core.swarm.requests import NoGenerator, alternatives, fields_of, is_struct
from tests.server.core.swarm.runs import play
from tests.server.core.swarm.shrinking import Shrinker
from tests.server.core.swarm.values import THEMES, VALUES

SEEDS, TOGETHER = 400, 100


def first_failure(seeds):
    """The seed and the shrunk case of the first run that fails, or None."""
    for seed in seeds:
        case = Case(seed)
        _, steps, failure = play(case.setup, case.steps)
        if failure:
            return seed, Shrinker(case.setup, steps, failure.kind)
    return None


def generated_fields(kinds):
    """Yield (struct, field) for these structs and for all structs that the swarm builds inside them."""
    for kind in kinds:
        for field in fields_of(kind):
            yield kind, field
            if field.name not in VALUES and kind is not ops.Plan:
                inner = [each for hint in alternatives(field.type) for each in (hint, *get_args(hint))]
                yield from generated_fields(filter(is_struct, inner))


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, SEEDS, TOGETHER))
def test_fixed_seeds_find_nothing(first):
    found = first_failure(range(first, first + TOGETHER))
    assert found is None, f"make swarm SEED={found[0]} SWARM_SECONDS=0\n{found[1].report()}"


def test_each_field_of_each_operation_and_query_has_a_generator():
    requests = Case(0).requests
    for kind, field in generated_fields([*OPERATIONS, *get_args(Query)]):
        assert callable(requests.generator(kind, field))
    assert {kind: kind.__struct_fields__ for kind in WRAPPERS} == WRAPPERS


def test_a_field_without_a_generator_is_an_error():
    class Paint(Struct):
        colour: str = ""

    with pytest.raises(NoGenerator, match=r"Paint\.colour"):
        Case(0).requests.generator(Paint, *fields_of(Paint))


def test_the_themes_name_only_features_that_exist():
    fields = [(kind.__name__, field.name) for kind, field in generated_fields(OPERATIONS)]
    assert set(" ".join(THEMES).split()) <= {name for pair in fields for name in (*pair, ".".join(pair))}


@pytest.mark.slow
def test_a_planted_bug_is_found_and_shrunk_to_a_few_steps(monkeypatch):
    """The planted bug falsifies the count of memory. With a quota, as in the first seeds, an eviction never ends."""
    monkeypatch.setattr(transitions, "_book_concluded", lambda *_: None)
    _, shrunk = first_failure(range(TOGETHER, 2 * TOGETHER))
    assert len(shrunk.steps) <= 10
    assert "Enqueue([NewJob(" in shrunk.report()
