"""Regenerates docs/openapi.json and the client's queue settings.

`python -m tests.contract.write` does it.
"""

from __future__ import annotations

from tests.contract import client_settings
from tests.contract.documents import COPY, made

if __name__ == "__main__":
    COPY.write_bytes(made())
    for path, text in client_settings.made().items():
        path.write_text(text, encoding="utf-8")
