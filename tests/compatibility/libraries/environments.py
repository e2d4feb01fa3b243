"""The environments in `.sdks` with the libraries of other projects. They use cqueue from this checkout."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from tests.support import do_without

ROOT: Final = Path(__file__).parents[3]
SDKS: Final = ROOT / ".sdks"


def python_of(name: str) -> str:
    """The interpreter of an environment."""
    python = SDKS / name / "bin" / "python"
    if not python.exists():
        do_without(f"no {python} (`make frameworks` creates it)")
    return str(python)
