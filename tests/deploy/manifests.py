"""Reads the manifests in deploy/kubernetes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import kubernetes_validate
import yaml

ROOT: Final = Path(__file__).parents[2]
DEPLOY: Final = ROOT / "deploy" / "kubernetes"
RELEASES: Final = ("1.29", kubernetes_validate.latest_version())
"""The oldest one that the files are written for, and the newest whose schemas are installed."""
FOREIGN: Final = {"Kustomization", "Component", "ServiceMonitor"}
"""Kinds that have no schema in Kubernetes itself."""


def given_resources(folder: str) -> Iterator[dict[str, Any]]:
    """All complete resources in the files of a folder, without patches."""
    for path in sorted((DEPLOY / folder).glob("*.yaml")):
        for document in yaml.safe_load_all(path.read_text()):
            if isinstance(document, dict):
                yield document


def given_one(kind: str, name: str = "cqueue") -> dict[str, Any]:
    """The only resource of that kind and name in the base."""
    (found,) = [
        one for one in given_resources("base") if (one["kind"], one.get("metadata", {}).get("name")) == (kind, name)
    ]
    return found
