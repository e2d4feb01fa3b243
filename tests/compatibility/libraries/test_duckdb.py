"""DuckDB runs the query of the guide on an export of a backup folder."""

import json
import re
import subprocess

import pytest

from cqueue.server.core.types import operations as ops
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.server.archive.conftest import archived, command  # noqa: F401 - a fixture
from tests.server.replica.simulated import ENQUEUE

pytestmark = pytest.mark.frameworks

PROGRAM = "import duckdb, json, sys; print(json.dumps(duckdb.sql(sys.argv[1]).fetchall()))"


def test_the_query_of_the_how_to_counts_the_finished_jobs(archived, tmp_path):  # noqa: F811
    archived.do(ENQUEUE, ENQUEUE, ENQUEUE, ops.Dequeue(3))
    archived.wait(2.0)
    archived.do(ops.Conclude([ops.Conclusion(1, result=b'{"a":1}'), ops.Conclusion(2)]))
    archived.do(ops.Fail([ops.FailedAttempt(3, retryable=False)]))
    archived.catch_up()
    (tmp_path / "finished.jsonl").write_text(command("inspect", archived.path, "--finished").stdout)
    (query,) = re.findall("```sql\n(.*?)```", (ROOT / "docs/production/backups.md").read_text(), re.DOTALL)

    rows = json.loads(subprocess.check_output([python_of("libraries"), "-c", PROGRAM, query], cwd=tmp_path))
    assert [(*row[:3], round(row[3])) for row in rows] == [("default", "CONCLUDED", 2, 2), ("default", "DEAD", 1, 2)]
