"""The table of the suffixes of stored steps, and its copies."""

from typing import get_args

import pytest

from cqueue import step_parts
from tools.generators.step_parts import made

MEMBERS = {
    "hidden": "gathered handled of-12",
    "no_row": "erased errors gathered handled of-12 timeout unsent",
    "no_undo": "erased handled kept kept#2 patched unsent",
    "not_repeated": "errors gathered handled of-12 patched",
    "of_its_step": "2 errors gathered kept#2 of-12 timeout",
    "skippable": "erased handled unsent",
    "unplaced": "handled of-12",
}
STORED = {part for members in MEMBERS.values() for part in members.split()}


@pytest.mark.parametrize("treatment", get_args(step_parts.Treatment))
def test_a_treatment_applies_to_its_stored_names(treatment):
    pattern = step_parts.at_end(treatment)
    assert {part for part in STORED if pattern.search(f"pages#{part}")} == set(MEMBERS[treatment].split())


@pytest.mark.parametrize("name", ["gathered", "pages-handled", "pages#gathered-twice", "pages#of-", "pages#"])
def test_a_name_that_only_resembles_a_suffix_has_no_treatment(name):
    assert [each for each in get_args(step_parts.Treatment) if step_parts.at_end(each).search(name)] == []


def test_the_copies_of_the_table_are_up_to_date():
    for path, text in made().items():
        assert path.read_text(encoding="utf-8") == text, "run `make contract`"
