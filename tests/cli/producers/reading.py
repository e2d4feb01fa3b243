"""Reads a file of jobs as `cqueue enqueue --file` does, without a node."""

from __future__ import annotations

import json
from io import BytesIO
from typing import Any

from cqueue.cli.producers import file_formats
from cqueue.cli.producers.enqueue_file import Lines
from cqueue.cli.producers.tables import Reading


def jobs_in(content: str | bytes, name: str = "jobs.csv", *, options: dict[str, Any] | None = None, **how: Any) -> Any:
    """The jobs that would be sent. options: fields that the command sets. how: see `Reading`."""
    reading = Reading(**how)
    file = BytesIO(content.encode() if isinstance(content, str) else content)
    found = file_formats.read(name, file, reading, options or {})
    lines = Lines(name, found.lines, options or {}, found.unit, as_payload=reading.as_payload)
    jobs: list[Any] = []
    at = 1
    while (part := lines.part(at)).lines:
        at += len(part.lines)
        jobs += json.loads(part.body)
    return jobs


def payloads_in(content: str | bytes, name: str = "jobs.csv", **how: Any) -> list[Any]:
    """The payloads of these jobs."""
    return [job.get("payload") for job in jobs_in(content, name, **how)]
