"""`python -m benchmarks.reports.versions VERSION`: fails if a run in the docs measured another version of cqueue.

`make check-figures` runs it before a release. It imports only the standard library, so that it needs no installation.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from typing import Any, Final

DOCS: Final = Path(__file__).parents[2] / "docs"


def measured_versions(docs: Path) -> dict[str, str | None]:
    """{published run: the version of cqueue that it measured, or None if it names none}."""

    def read(name: str) -> Any:
        return json.loads((docs / name).read_bytes())

    return {
        "performance.json": read("performance.json").get("version"),
        **{f"peers.json, {name}": run["versions"].get("cqueue") for name, run in read("peers.json")["stages"].items()},
        **{f"scale.json, {name}": run.get("version") for name, run in read("scale.json")["runs"].items()},
    }


def main(arguments: list[str] | None = None) -> int:
    """Print each run of another version. Returns the exit code."""
    parser = argparse.ArgumentParser(description="Fail if a published benchmark run is from another version.")
    parser.add_argument("version", help="the version to be released, such as 1.2.3")
    parser.add_argument("--docs", type=Path, default=DOCS, help="the folder with the results")
    options = parser.parse_args(arguments)
    stale = {run: version for run, version in measured_versions(options.docs).items() if version != options.version}
    for run, version in stale.items():
        print(f"{run}: measured with {version or 'an unknown version'}, not with {options.version}", file=sys.stderr)
    if stale:
        print("Measure again and publish the results: docs/reference/benchmarks.md", file=sys.stderr)
    return 1 if stale else 0


if __name__ == "__main__":
    sys.exit(main())
