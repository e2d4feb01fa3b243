"""The environments in `.sdks` with the libraries of other projects. They use cqueue from this checkout."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from tests.support import do_without

ROOT: Final = Path(__file__).parents[3]
SDKS: Final = ROOT / ".sdks"


def python_of(name: str) -> str:
    """The interpreter of an environment. In `make lowest` and `make newest`, that of the tier stands in."""
    if Path(sys.prefix).parent == SDKS and not name.startswith("lowest-"):
        return sys.executable
    python = SDKS / name / "bin" / "python"
    if not python.exists():
        do_without(f"no {python} (`make frameworks` creates it)")
    return str(python)
