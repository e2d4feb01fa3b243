"""Follows the examples of a how-to."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.docs.examples import DOCS, FENCE, pattern_of
from tests.harness.processes import START_S, environment
from tools.pages import guide_of

HOW_TOS = {path.stem: guide_of(path.read_text(encoding="utf-8")) for path in sorted((DOCS / "how-to").glob("*.md"))}


def follow(text, q, folder, cleanup, **variables):
    """Save the programs that have a name, and run all other blocks. Their output has to be what the page shows."""
    parts = FENCE.split(text.partition("\n## ")[0].replace("localhost:3000", q.address))
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    options = {"cwd": folder, "env": environment() | {"CQUEUE_NODE": q.address, "PATH": path} | variables}
    printed = None
    for prose, language, code, following in zip(parts[0::3], parts[1::3], parts[2::3], parts[3::3], strict=False):
        command = {"sh": ["sh", "-ec"], "python": ["python", "-c"], "js": ["node", "--input-type=module", "-e"]}
        named = re.search(r"`([\w./-]+\.(?:py|mjs|toml))`:\s*$", prose)
        if named and language != "sh":
            (folder / named[1]).write_text(code, encoding="utf-8")
        elif not language:
            assert re.search(pattern_of(code), printed), f"the page shows\n{code}\nand the screen\n{printed}"
        elif language == "sh" and "another terminal" in " ".join(following.split()):
            cleanup.callback(end, subprocess.Popen([*command["sh"], code], start_new_session=True, **options))
        else:
            both = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
            done = subprocess.run([*command[language], code], timeout=START_S, check=False, **both, **options)
            printed = done.stdout
            assert done.returncode == 0, printed
    assert printed is not None, "the page has no example that runs"


def end(shell):
    with suppress(ProcessLookupError):
        os.killpg(shell.pid, signal.SIGKILL)
    shell.wait()
