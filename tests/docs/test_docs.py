"""Compares the docs with the code: settings, metrics, errors, roles, limits and links.

It reads headings, tables, figures and links, not the sentences around them.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cqueue import logs
from cqueue.server.node import config
from cqueue.server.raft import secure_channel, transport
from cqueue.server.replica import event_loop
from cqueue.server.web.replica import link as replica_link
from tools.generators.reference import PAGES, made
from tools.pages import ROOT, anchors_of, prose_of, subsections_of, unstated

NOT_OURS = {"node_modules", "build", "dist"}

LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")


def given_markdown_files() -> list[Path]:
    """All .md files of the project, without those of tools and caches."""
    folders = [path for path in ROOT.iterdir() if path.is_dir() and not path.name.startswith(".")]
    found = [*ROOT.glob("*.md"), *(path for folder in folders for path in folder.rglob("*.md"))]
    return sorted(path for path in found if NOT_OURS.isdisjoint(path.relative_to(ROOT).parts))


def test_the_limits_of_load_shedding_are_documented() -> None:
    """With their values, in docs/reference/operations.md."""
    place = "reference/operations.md#overload"
    assert not unstated(
        [
            (place, replica_link.HELD_FACTOR, "`--overload-ms`"),
            (place, f"`Retry-After: {replica_link.OVERLOADED_RETRY_S}`"),
            (place, replica_link.REQUESTS_MIN, "`--overload-ms`"),
        ]
    )


def test_every_attack_in_the_threat_model_has_an_existing_test() -> None:
    """It is named after the defence, by file and function."""
    text = (ROOT / "docs" / "contributing/threat-model.md").read_text(encoding="utf-8")
    named = re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", text)
    assert len(named) > 40
    for path, test in named:
        assert f"def {test}(" in (ROOT / path).read_text(encoding="utf-8"), f"{path}::{test}"
    for heading, section in subsections_of(text, "Who attacks, and what stops them").items():
        for attack, defence in re.findall(r"^- \*\*(.+?):\*\* (.*(?:\n  .*)*)", section, re.MULTILINE):
            assert re.search(r"`tests/[\w/]+\.py::test_\w+`$", defence), f"{heading}: {attack}"


def test_the_limits_of_links_between_nodes_are_documented() -> None:
    """With their values, in docs/contributing/links.md."""
    refused = "contributing/links.md#refused-connections"
    assert not unstated(
        [
            ("contributing/links.md#frames", secure_channel.HANDSHAKE_BYTES_MAX, "bytes"),
            ("contributing/links.md#frames", event_loop.LINK_BYTES_MAX >> 20, "MiB", "`--body-bytes-max`"),
            ("contributing/links.md#handshake", f"`{secure_channel.MAGIC.decode().strip()}\\n`"),
            (refused, transport.HANDSHAKE_S_MAX, transport.CONNECT_S_MAX),
            (refused, transport.UNAUTHENTICATED_MAX, transport.ACCEPTED_MAX),
            (refused, "`link_refused`", logs.REFUSALS_S, logs.REFUSED_HOSTS_MAX),
            (refused, transport.SILENCE_MS_MAX / 1000),
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES)
def test_the_generated_tables_are_up_to_date(page: str) -> None:
    """`make manual` generates the tables of settings, errors and metrics."""
    assert (ROOT / "docs" / page).read_text(encoding="utf-8") == made(page)


def test_a_fact_needs_its_whole_figures_in_one_passage() -> None:
    """A part of a longer number does not count, nor does the figure of another row."""
    place = "reference/api/jobs.md#put-jobsenqueue"
    wrong = [(place, "`priority`", 100), (place, "`priority`", 86_400), (place, "`lease_seconds`", 400)]
    assert unstated([(place, "`lease_seconds`", 86_400), *wrong]) == wrong


def test_the_variables_of_the_original_queue_are_documented() -> None:
    """For users who migrate from it."""
    text = (ROOT / "docs" / "reference/settings.md").read_text(encoding="utf-8")
    for name in config.SETTINGS_ORIGINAL:
        assert f"`{config.ENV_PREFIX_ORIGINAL}{name.upper()}`" in text


@pytest.mark.parametrize("path", given_markdown_files(), ids=lambda path: str(path.relative_to(ROOT)))
def test_no_relative_link_is_broken(path: Path) -> None:
    """The file has to exist, and the heading, if the link names one."""
    for target in LINK.findall(prose_of(path.read_text(encoding="utf-8"))):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, fragment = target.partition("#")
        file = (path.parent / name).resolve() if name else path
        assert file.exists(), f"{target}: no such file"
        if fragment:
            assert fragment in anchors_of(file.read_text(encoding="utf-8")), f"{target}: no such heading"


def test_the_pages_that_programs_and_alerts_name_exist():
    sources = [
        path for folder in ("cqueue", "deploy", "packages/javascript/src") for path in (ROOT / folder).rglob("*")
    ]
    for source in (
        path for path in sources if path.suffix in {".py", ".md", ".toml", ".ts", ".js", ".yml", ".yaml", ".service"}
    ):
        for page, anchor in re.findall(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?", source.read_text(encoding="utf-8")):
            assert (ROOT / page).exists(), f"{source}: {page}"
            assert not anchor or anchor in anchors_of((ROOT / page).read_text(encoding="utf-8")), f"{source}: {anchor}"


def test_each_folder_of_tests_has_a_line_in_their_readme():
    """Unless the folder mirrors one of the source."""
    section = (ROOT / "tests" / "README.md").read_text(encoding="utf-8").partition("## Folders")[2]
    listed = re.findall(r"^\| `(\w+)` \|", section, re.MULTILINE)
    folders = sorted(path.parent.name for path in (ROOT / "tests").glob("*/__init__.py"))
    mirrored = {path.name for parent in (ROOT, ROOT / "cqueue") for path in parent.iterdir()}
    assert listed == [name for name in folders if name not in mirrored]
