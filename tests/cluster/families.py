"""A worker whose jobs have children and grandchildren. `test_children` runs it with `cqueue worker`."""

from __future__ import annotations

from cqueue import App, context

app = App()


@app.task(max_attempts=100, backoff={"seconds": 0})
def total(path: list[int], widths: list[int]) -> int:
    """The sum over all descendants. widths: the number of children at each level below this job."""
    if not widths:
        return sum(path)
    return sum(context().gather("parts", [total.call([*path, at], widths[1:]) for at in range(widths[0])]))
