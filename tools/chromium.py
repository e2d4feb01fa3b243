"""Says how the tests and the screenshots start Chromium."""

from __future__ import annotations

import shutil
from typing import Final

CHROMIUM: Final = shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The first is Chromium without its own user interface, which opens a page in half the CPU time."""
ARGUMENTS: Final = [
    "--no-sandbox",  # Chromium's sandbox does not run as root in a container; only our own pages are opened
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
