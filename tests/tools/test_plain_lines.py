"""`make lint` refuses dense expressions, records without names, and conditions that hide in a `for`."""

import pytest

from tools.plain_lines import faults_in

DENSE = "found = [job for job in jobs if job.is_new and job.is_due]"


@pytest.mark.parametrize(
    ("source", "remedy"),
    [
        (DENSE, "Give one a name"),
        ("if a or b or c or d: ...", "Give one a name"),
        ("rows.append(_Row(a, b, c, d, e, f))", "as keywords"),
        ("for job in jobs if is_due else (): ...", "Write it as an `if`"),
        (f"# Hot path: twice as fast.\npass\n{DENSE}", "Give one a name"),
    ],
)
def test_a_line_that_is_hard_to_read_is_refused(source, remedy):
    [(line, text)] = faults_in(source)
    assert (line, remedy in text) == (len(source.splitlines()), True)


@pytest.mark.parametrize(
    "source",
    [
        "found = [job for job in jobs if job.is_new]",
        "if a or b or c:\n    x = d or e",
        "row = Row(a, b, c, d, e, f=f)",
        'verb = Verb(a, b, "c", "d", "e", "f")',
        "send(a, b, c, d, e, f)",
        f"# Hot path: a function for each job\n# takes twice as long.\n{DENSE}",
    ],
)
def test_a_plain_line_passes_and_so_does_a_measured_hot_path(source):
    assert list(faults_in(source)) == []
