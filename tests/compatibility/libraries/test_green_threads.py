"""`Client` and its streams in programs that gevent or eventlet has patched."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartNode
from tests.harness.processes import environment
from tests.raft.authority import Authority

pytestmark = pytest.mark.frameworks

PATCHES: Final = {
    "gevent": "from gevent import monkey, spawn; monkey.patch_all(); join = lambda green: green.get()",
    "eventlet": "from eventlet import monkey_patch, spawn; monkey_patch(); join = lambda green: green.wait()",
}
PROGRAM: Final = """
import sys
from cqueue import Client

client = Client(sys.argv[1], ca_file=sys.argv[2])
# The dequeue gets its job only if its wait lets the other green threads run.
waiting = spawn(client.dequeue, queue="late", wait=60)
added = [join(green) for green in [spawn(client.enqueue, number) for number in range(30)]]
assert [client.get(each.id).payload for each in added] == list(range(30))
with client.stream(credit=1) as stream:
    assert stream.conclude_many([next(stream)])[0].status == "CONCLUDED"
    stream.enqueue("last", queue="late")
assert join(waiting).payload == "last"
"""


def test_green_threads_may_share_a_client(start_node: StartNode, tmp_path: Path) -> None:
    """With TLS, and whether the program imports the client before or after the patch."""
    authority = Authority(tmp_path, "ca")
    files = authority.given_files("127.0.0.1")
    node = start_node(wait=False, tls_cert=files.cert, tls_key=files.key)
    for name, patch in PATCHES.items():
        for start in (patch, f"from cqueue import Client; {patch}"):
            done = subprocess.run(
                [python_of("libraries"), "-c", start + PROGRAM, f"https://127.0.0.1:{node.port}", str(authority.path)],
                env=environment(PYTHONPATH=str(ROOT)),
                capture_output=True,
                text=True,
                check=False,
                timeout=100,
            )
            assert done.returncode == 0, f"{name}: {done.stderr}"
