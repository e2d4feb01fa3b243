"""Writes the file of `--clusters`."""

from __future__ import annotations

from pathlib import Path

FILE = """
[clusters]
north = {number = 0, nodes = ["http://127.0.0.1:1"]}
south = {number = 1, nodes = ["http://127.0.0.1:2"]}
[queues]
"*" = "{own}"
"""


def clusters(directory: Path, own: str) -> dict[str, str]:
    """The variables of a node in the cluster `own`, which has all queues."""
    path = directory / f"{own}.toml"
    path.write_text(FILE.replace("{own}", own), encoding="utf-8")
    return {"CQUEUE_CLUSTERS": str(path), "CQUEUE_CLUSTER": own}
