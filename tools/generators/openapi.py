"""Generates the OpenAPI document."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cqueue.server.node.config import Settings
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving.app import create_app
from cqueue.server.web.serving.openapi import document_json

if TYPE_CHECKING:
    from flask import Flask

DOCS: Final = Path(__file__).parents[2] / "docs"
COPY: Final = DOCS / "openapi.json"
"""What the code makes."""
RELEASED: Final = DOCS / "openapi-released.json"
"""What it made when it was last released."""


def given_app() -> Flask:
    """The application, with a replica that never responds."""
    with closing(ReplicaLink("/nowhere", request_timeout_s=1)) as link:
        return create_app(link, Settings())


def made() -> bytes:
    """The generated document, as in its copy."""
    return document_json(given_app()) + b"\n"
