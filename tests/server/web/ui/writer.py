"""A worker whose job writes words until it is told to end. `test_output` runs it with `cqueue worker`."""

from __future__ import annotations

import time
from pathlib import Path

from cqueue import App, context

app = App()


@app.task
def answer(end_file: str) -> str:
    """Write numbered words with the number of the attempt, and return their text once the file exists."""
    words: list[str] = []
    while not Path(end_file).exists():
        words.append(f"attempt{context().job.attempt}-{len(words)} ")
        context().write(words[-1])
        time.sleep(0.05)
    return "".join(words)
