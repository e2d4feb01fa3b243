"""Follows the guides as new users do: from the first command on, with cqueue installed from a repository.

Each is typed as it is, in a network without other programs. That has no package index, so what the guides install is
there before; their own `pip` finds it.
"""

from __future__ import annotations

import re
import shlex
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from tests.docs.checkout import copy_checkout
from tests.docs.examples import FENCE, follow, terminals
from tests.docs.sections import section_at, text_of
from tests.packages.environments import ROOT, Environment, interpreters

pytestmark = [pytest.mark.package, pytest.mark.timeout(900)]

INTERPRETERS: Final = interpreters()
NEWEST: Final = next(iter(INTERPRETERS))
START: Final = "```sh\ncqueue serve\n```\nIn another terminal:\n"
IS_HEALTHY: Final = "\n```sh\ncqueue status --check\n```\n"
MODULE: Final = re.compile(r"`([\w/]+\.py)`:\n\n```py\n(.*?)^```", re.MULTILINE | re.DOTALL)
WORKER_HEADINGS: Final = ("## Handlers for plain JSON", "## Leases and repeated jobs", "## Middleware")


def section(page: str, heading: str, blocks: int) -> str:
    """A page of docs/ from a heading on, with so many fenced blocks."""
    text = text_of(page).partition(f"{heading}\n")[2]
    return text[: list(FENCE.finditer(text))[blocks - 1].end() + 1]


def saving(text: str) -> str:
    """The text with commands that save the modules of a project, each under the path that stands above it."""
    return MODULE.sub(r"\n```sh\ncat >\1 <<'END'\n\2END\n```", text)


GUIDES: Final = {
    "django": START + saving(section("frameworks/django.md", "# Django", 7)),
    "django-tasks": section("frameworks/django-tasks.md", "# Django's tasks framework", 4),
    "celery": START + section("migrate/celery.md", "# Use Celery with cqueue", 4) + IS_HEALTHY,
    "worker": START + "".join(section("production/workers.md", heading, 1) for heading in WORKER_HEADINGS),
    "fastapi": START + text_of("frameworks/fastapi.md"),
    "live-output": START
    + section("tasks/live-output.md", "# Live output", 1)
    + section("tasks/live-output.md", "## Stream through FastAPI", 4),
}
IN_A_CHECKOUT: Final = {
    "readme": (ROOT / "README.md").read_text(encoding="utf-8"),
    "failover": section_at("production/cluster.md#try-a-failover").text,
}


@pytest.fixture(scope="module", params=INTERPRETERS.values(), ids=INTERPRETERS.keys())
def environment(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, repository: str
) -> Environment:
    """An environment with cqueue from a repository, and all that the guides install."""
    created = Environment(tmp_path_factory.mktemp("guides"), request.param)
    created.add_own_pip()
    created.install(f"git+{repository}")
    for arguments in re.findall(r"^pip install (.+)$", "".join(GUIDES.values()), re.MULTILINE):
        created.install(*(each for each in shlex.split(arguments, comments=True) if not each.startswith("cqueue")))
    return created


def path_of(environment: Environment) -> list[str]:
    """The prefix of a command that finds the programs of the environment first."""
    return ["env", f"PATH={environment.programs}:{environment.variables['PATH']}"]


@pytest.mark.parametrize("guide", GUIDES)
def test_a_guide_leads_to_its_result(
    guide: str, environment: Environment, prefix: list[str], cleanup: ExitStack, tmp_path: Path
) -> None:
    """From an empty folder."""
    folder = tmp_path / "folder"
    folder.mkdir()
    follow(GUIDES[guide], terminals(folder, tmp_path, [*prefix, *path_of(environment)], cleanup))


@pytest.mark.parametrize("environment", [INTERPRETERS[NEWEST]], ids=[NEWEST], indirect=True)
@pytest.mark.parametrize("page", IN_A_CHECKOUT)
def test_a_checkout_leads_to_the_result(
    page: str, environment: Environment, prefix: list[str], cleanup: ExitStack, tmp_path: Path
) -> None:
    """With the newest Python; tests/docs has the other one. The environment is what `make` would install."""
    checkout = copy_checkout(tmp_path / "cqueue", environment.programs)
    open_terminal = terminals(checkout, tmp_path, [*prefix, *path_of(environment)], cleanup)
    follow(IN_A_CHECKOUT[page], open_terminal)
