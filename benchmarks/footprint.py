"""Measures how much the client and those of other queues add to a program: `python -m benchmarks.footprint`.

Installs each into a new environment. Prints the number of packages, their size on disk without compiled modules, and
the CPU time to import what a first request needs. Packages come from the package index, cqueue-client from this tree.
"""

from __future__ import annotations

import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.guard import guard

ROOT: Final = Path(__file__).parents[1]
CLIENTS: Final = {
    "cqueue-client": (str(ROOT / "packages" / "client"), "import cqueue; cqueue.Client; import httptools"),
    "cqueue-client[worker]": (
        f"cqueue-client[worker] @ {(ROOT / 'packages' / 'client').as_uri()}",
        "import cqueue; cqueue.Worker; import httptools",
    ),
    "redis": ("redis", "import redis"),
    "nats-py": ("nats-py", "import nats"),
}
"""{name: (requirement, program)}."""
RUNS: Final = 60


def main() -> None:
    """Print a row for each client."""
    print("client                 packages      MB  import ms")
    for name, (requirement, program) in CLIENTS.items():
        with tempfile.TemporaryDirectory() as folder:
            packages, size = _install(Path(folder), requirement)
            python = Path(folder, "bin", "python")
            import_ms = _cpu_ms(python, program) - _cpu_ms(python, "pass")
        print(f"{name:22} {packages:8} {size / 1e6:7.1f} {import_ms:10.0f}")


def _install(folder: Path, requirement: str) -> tuple[int, int]:
    """The number of packages that were installed, and their size in bytes."""
    uv = Path(sys.executable).parent / "uv"
    subprocess.run([uv, "venv", "--quiet", "--python", sys.executable, folder], check=True)
    subprocess.run([uv, "pip", "install", "--quiet", "--python", folder / "bin" / "python", requirement], check=True)
    (packages,) = folder.glob("lib/*/site-packages")
    files = [file for path in packages.iterdir() if path.is_dir() for file in path.rglob("*") if file.is_file()]
    return len(list(packages.glob("*.dist-info"))), sum(file.stat().st_size for file in files if file.suffix != ".pyc")


def _cpu_ms(python: Path, program: str) -> float:
    """The lowest CPU time of a run, which other programs disturb least; the first run compiles the modules."""
    found = []
    for _ in range(RUNS + 1):
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run([python, "-I", "-c", program], check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        found.append((after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1000)
    return min(found[1:])


if __name__ == "__main__":
    guard()
    main()
