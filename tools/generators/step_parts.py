"""Copies cqueue/step_parts.py to the Node.js package and the dashboard: `python -m tools.generators.step_parts`."""

import json
from pathlib import Path
from string import Template
from typing import get_args

from cqueue import step_parts

ROOT = Path(__file__).parents[2]
MODULE = Template("""\
// Made by `make contract` from cqueue/step_parts.py, which explains each suffix and each treatment.
// biome-ignore-all format: generated

$constants

const SUFFIXES = $columns;

/** The source of a regular expression, in one group, that matches any one suffix with this treatment. */
export function suffixes($parameter)$string {
  return SUFFIXES[treatment];
}

/** A pattern that finds a suffix with this treatment at the end of a step's name. */
export function atEnd($parameter)$pattern {
  return new RegExp(`$${suffixes(treatment)}$$`);
}
""")
TYPESCRIPT = {"parameter": "treatment: keyof typeof SUFFIXES", "string": ": string", "pattern": ": RegExp"}
JAVASCRIPT = {"parameter": "treatment", "string": "", "pattern": ""}


def made() -> dict[Path, str]:
    """The text of each generated file, by its path."""
    constants = [
        f"export const {name} = {json.dumps(value)};"
        for name, value in vars(step_parts).items()
        if name.isupper() and isinstance(value, str)
    ]
    columns = {treatment: step_parts.suffixes(treatment) for treatment in get_args(step_parts.Treatment)}
    table = {"constants": "\n".join(constants), "columns": json.dumps(columns, indent=2)}
    return {
        ROOT / "packages/javascript/src/step-parts.ts": MODULE.substitute(table | TYPESCRIPT),
        ROOT / "cqueue/server/web/ui/static/step-parts.js": MODULE.substitute(table | JAVASCRIPT),
    }


if __name__ == "__main__":
    for path, text in made().items():
        path.write_text(text, encoding="utf-8")
