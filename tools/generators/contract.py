"""Regenerates docs/openapi.json and the client's queue settings.

`python -m tests.compatibility.api.write` does it.
"""

from __future__ import annotations

from tests.compatibility.api import client_settings
from tests.compatibility.api.documents import COPY, made

if __name__ == "__main__":
    COPY.write_bytes(made())
    for path, text in client_settings.made().items():
        path.write_text(text, encoding="utf-8")
