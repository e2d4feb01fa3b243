"""Generates the OpenAPI document, and the rows of the reference about texts that the queue only carries."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from cqueue.cli.field_options import docstrings
from cqueue.client import job_fields
from cqueue.core.types.jobs import TEXTS
from cqueue.node.config import Settings
from cqueue.web.replica.link import ReplicaLink
from cqueue.web.schemas.enqueue import EnqueueBody
from cqueue.web.server.app import create_app
from cqueue.web.server.openapi import document_json

if TYPE_CHECKING:
    from flask import Flask

DOCS: Final = Path(__file__).parents[2] / "docs"
COPY: Final = DOCS / "openapi.json"
"""What the code makes."""
RELEASED: Final = DOCS / "openapi-released.json"
"""What it made when it was last released."""
JOBS: Final = DOCS / "reference" / "api" / "jobs.md"
_OPTIONS: Final = re.compile(
    r"(\n\| `attributes` \| object.*\n)(?:\| `\w+` \| 1 to [\d,]+ printable characters \| \| .*\n)*"
)
_SHOWN: Final = re.compile(r"(\n\| `unique_key`, .*`on_parent_failure`)(?:, `\w+`)*( \| if it has them)")


def given_app() -> Flask:
    """The application, with a replica that never responds."""
    with closing(ReplicaLink("/nowhere", request_timeout_s=1)) as link:
        return create_app(link, Settings())


def made() -> bytes:
    """The generated document, as in its copy."""
    return document_json(given_app()) + b"\n"


def jobs_page() -> str:
    """The page about jobs, with a row for each of these texts."""
    schemas = msgspec.json.schema_components([EnqueueBody])[1]["EnqueueBody"]["properties"]
    meanings = docstrings(job_fields.__name__)["JobOptions"]
    values = {name: f"1 to {schemas[name]['maxLength']:,} printable characters" for name in TEXTS}
    rows = [f"| `{name}` | {value} | | {meanings[name].removesuffix('.')} |\n" for name, value in values.items()]
    names = "".join([f", `{name}`" for name in TEXTS if name in job_fields.Job.__struct_fields__])
    page = _OPTIONS.sub(lambda found: found[1] + "".join(rows), JOBS.read_text(encoding="utf-8"), count=1)
    return _SHOWN.sub(lambda found: found[1] + names + found[2], page, count=1)
