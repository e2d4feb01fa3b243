"""The file of `--clusters`."""

from __future__ import annotations

from pathlib import Path

import pytest

from cqueue.errors import Unusable
from cqueue.server.core.types.id_ranges import first_id
from cqueue.server.node import clusters
from cqueue.server.node.clusters import Clusters
from cqueue.server.node.config import EXIT_CONFIG, load
from cqueue.worker.engine.lease_keeper import by_cluster

TEXT = """
[clusters]
north = {number = 0, nodes = ["http://n1:3000"]}
south = {number = 1, nodes = ["https://s1:3000", "https://s2:3000"]}
[queues]
"mail-old" = "north"
"mail-*" = ["south", "north"]
"*" = "north"
"""


def read(directory: Path, text: str, own: str = "north") -> Clusters:
    """Read the file as a node of the cluster `own` does."""
    path = directory / "clusters.toml"
    path.write_text(text, encoding="utf-8")
    found = clusters.load(load({"clusters": str(path), "cluster": own}, {}))
    assert found is not None
    return found


def test_the_first_matching_rule_places_a_queue(tmp_path: Path) -> None:
    """And the number in an id places a job."""
    found = read(tmp_path, TEXT)
    assert [found.of_queue(name) for name in ("mail-old", "mail-new", "mail", "mail-new")] == [
        "north",
        "south",
        "north",
        "south",
    ]
    assert (found.of_job(first_id(1)), found.of_job(1)) == ("south", "north")


def test_files_with_the_same_meaning_have_the_same_digest(tmp_path: Path) -> None:
    """Comments and the order of clusters do not count, the order of rules does."""
    lines = TEXT.splitlines()
    swapped = "\n".join([*lines[:2], lines[3], lines[2], "# a comment", *lines[4:]])
    reordered = "\n".join([*lines[:5], lines[6], lines[5], *lines[7:]])
    digests = [read(tmp_path, text, "south").digest for text in (TEXT, swapped, reordered)]
    assert digests[0] == digests[1] != digests[2]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("number = 1", "number = 0"),
        ("number = 1", "number = 90"),
        ("http://n1:3000", "n1:3000"),
        ("http://n1:3000", "http://n1:3000/"),
        ("https://s2:3000", "http://n1:3000"),
        ('["http://n1:3000"]', "[]"),
        ('"mail-old" = "north"', '"mail-old" = "west"'),
        ('["south", "north"]', '["south", "south"]'),
        ('"*" = "north"', ""),
        ('"*" = "north"', '"*" = "north"\n"a" = "north"'),
        ("[queues]", "[queue]"),
        ("[queues]", "[queues"),
    ],
)
def test_errors_in_the_file_name_the_place(tmp_path: Path, before: str, after: str, wording) -> None:
    """The node does not start."""
    with pytest.raises(Unusable) as caught:
        read(tmp_path, TEXT.replace(before, after))
    assert caught.value.exit_code == EXIT_CONFIG
    assert caught.value.detail.startswith(f"--clusters: {tmp_path / 'clusters.toml'}: ")
    assert caught.value.detail == wording


def test_a_node_needs_both_settings_and_a_cluster_of_the_file(tmp_path: Path, wording) -> None:
    """A missing file is reported, too."""
    with pytest.raises(Unusable) as raised:
        load({"clusters": "clusters.toml"}, {})
    assert str(raised.value) == wording
    with pytest.raises(Unusable) as raised:
        read(tmp_path, TEXT, "west")
    assert str(raised.value) == wording
    with pytest.raises(Unusable) as raised:
        clusters.load(load({"clusters": str(tmp_path / "none"), "cluster": "a"}, {}))
    assert str(raised.value) == wording
    assert clusters.load(load({}, {})) is None


def test_workers_know_the_clusters_of_their_jobs() -> None:
    """They import no part of the server, so they have the size of a cluster's range themselves."""
    assert list(by_cluster([1, first_id(1), first_id(2) - 2], int)) == [0, 1]
