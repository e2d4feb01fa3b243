"""Starts a node that must refuse to run."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from tests.harness import preloaded
from tests.harness.processes import CQUEUE, START_S, environment

SECRET: Final = "0123456789abcdef" * 3


@dataclass
class Situation:
    """The arguments and environment variables of `cqueue serve`."""

    arguments: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)


def refused(situation: Situation, through: Sequence[str] = ()) -> tuple[int, str]:
    """Start a node that must fail, `through` another command if given; returns its exit code and its error line."""
    command = ["serve", *situation.arguments]
    variables = environment(**situation.variables)
    if through:
        command = [*through, *CQUEUE, *command]
        done = subprocess.run(command, env=variables, capture_output=True, check=False, timeout=START_S)
    else:
        done = preloaded.run(command, variables)
    errors = done.stderr.decode()
    assert done.stdout == b""
    assert "Traceback" not in errors
    (line,) = [line for line in errors.splitlines() if line.startswith("cqueue: ")]
    assert SECRET not in errors
    return done.returncode, line
