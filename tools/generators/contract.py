"""Regenerates docs/openapi.json and the client's queue settings.

`python -m tools.generators.contract` does it.
"""

from __future__ import annotations

from tools.generators import client_settings
from tools.generators.openapi import COPY, made

if __name__ == "__main__":
    COPY.write_bytes(made())
    for path, text in client_settings.made().items():
        path.write_text(text, encoding="utf-8")
