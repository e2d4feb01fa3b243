"""The extras, the pins of `make lowest` and the table in the docs agree about the lowest version of each library."""

from __future__ import annotations

import re
import sys
import tomllib
from collections.abc import Iterable
from typing import Final

import pytest

from cqueue.client.extras import LOWEST_VERSIONS, release_of
from tests.compatibility.libraries.environments import ROOT

Versions = dict[str, tuple[int, ...]]


def versions_in(requirements: Iterable[str]) -> Versions:
    """The lower bound or the pin of each requirement. Other lines are skipped."""
    found = (re.match(r"([\w-]+)(?:\[.*\])?[>=]=([\d.]+)", line) for line in requirements)
    return {match[1].lower(): release_of(match[2]) for match in found if match}


def pins_of(name: str) -> Versions:
    return versions_in((ROOT / "requirements" / f"{name}.txt").read_text(encoding="utf-8").splitlines())


EVERYTHING, CLIENT = (
    tomllib.loads((ROOT / folder / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    for folder in (".", "packages/client")
)
OF_SERVER: Final = versions_in(EVERYTHING["dependencies"])
OF_CLIENT: Final = versions_in(CLIENT["dependencies"])
OPTIONAL: Final = {name.lower(): release_of(version) for name, version in LOWEST_VERSIONS.items()}


def test_every_library_that_cqueue_imports_has_a_lowest_version() -> None:
    imported = set()
    for path in (ROOT / "cqueue").rglob("*.py"):
        statements = re.findall(r"^ *((?:import|from) [\w.]+)(?: import | as |$|  #)", path.read_text(), re.MULTILINE)
        imported.update(statement.split()[1].partition(".")[0] for statement in statements)
    # Celery requires the matching version of billiard.
    imported -= {*sys.stdlib_module_names, "cqueue", "_typeshed", "billiard"}
    distributions = {"jwt": "pyjwt", "opentelemetry": "opentelemetry-api", "django_tasks": "django-tasks"}
    distributions["pydantic_ai"] = "pydantic-ai-slim"
    assert {distributions.get(name, name) for name in imported} - {*OF_SERVER, *OPTIONAL} == set()
    assert len(OF_SERVER) == len(EVERYTHING["dependencies"])


def test_the_extras_have_the_bounds_that_errors_name() -> None:
    assert EVERYTHING["optional-dependencies"] == CLIENT["optional-dependencies"]
    extras = versions_in(each for extra in CLIENT["optional-dependencies"].values() for each in extra)
    assert extras.items() <= OPTIONAL.items()
    assert all(OF_SERVER[name] == OPTIONAL[name] for name in OF_SERVER.keys() & OPTIONAL.keys())


def test_the_lowest_pins_are_the_declared_bounds() -> None:
    """Run `make lock` after a change of a bound."""
    server, client, celery = pins_of("lowest"), pins_of("lowest-client"), pins_of("celery-5.3")
    # cryptography has withdrawn its release 45.0.0.
    assert {name: server[name] for name in OF_SERVER} == OF_SERVER | {"cryptography": (45, 0, 1)}
    assert OF_SERVER["cryptography"] == (45, 0, 0)
    assert {name: client[name] for name in OF_CLIENT} == OF_CLIENT
    tested = server | client | {name: (*celery[name][:2], 0) for name in ("celery", "kombu")}
    tested["pydantic-ai-slim"] = pins_of("agents-lowest")["pydantic-ai-slim"]
    assert {name: tested[name] for name in OPTIONAL} == OPTIONAL | {"cryptography": (45, 0, 1)}


def test_no_pin_of_another_tier_is_newer_than_the_newest() -> None:
    newest = pins_of("newest") | {"pydantic-ai-slim": pins_of("agents")["pydantic-ai-slim"]}
    for name in ("dev", "django", "libraries"):
        pins = pins_of(name)
        assert [each for each in pins.keys() & {*OF_SERVER, *OPTIONAL} if pins[each] > newest[each]] == []


def test_the_docs_list_each_lowest_version() -> None:
    page = (ROOT / "docs/reference/libraries.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| ([\w-]+) \| ([\d.]+) \|", page, re.MULTILINE)
    listed = {(name.lower(), release_of(version)) for name, version in rows}
    assert listed == {*OF_SERVER.items(), *OF_CLIENT.items(), *OPTIONAL.items()}


@pytest.mark.parametrize(
    ("version", "release"),
    [
        ("15", (15, 0, 0)),
        ("2.1rc1", (2, 1, 0)),
        ("3.1.8.dev1", (3, 1, 8)),
        ("1.10.2+local", (1, 10, 2)),
        ("", (0, 0, 0)),
    ],
)
def test_versions_are_compared_by_their_leading_numbers(version: str, release: tuple[int, ...]) -> None:
    assert release_of(version) == release
