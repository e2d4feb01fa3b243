"""The files for Prometheus and Grafana in deploy/, and promtool, which checks them."""

from __future__ import annotations

import json
import shutil
import subprocess
from typing import Any, Final

from tools.pages import ROOT

PROMETHEUS: Final = ROOT / "deploy" / "prometheus"
DASHBOARD: Final[dict[str, Any]] = json.loads((ROOT / "deploy" / "grafana" / "cqueue.json").read_text(encoding="utf-8"))
PROMTOOL: Final = shutil.which("promtool")
EXPRESSIONS: Final = [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", ())]


def promtool(*arguments: str) -> None:
    """Run promtool, which has to succeed."""
    assert PROMTOOL is not None
    done = subprocess.run([PROMTOOL, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
