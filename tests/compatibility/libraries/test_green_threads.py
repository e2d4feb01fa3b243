"""`Client` and its streams in programs that gevent or eventlet has patched."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartNode
from tests.harness.processes import environment
from tests.server.raft.authority import Authority

pytestmark = pytest.mark.frameworks

PATCHES: Final = {
    "gevent": "from gevent import monkey, spawn; monkey.patch_all(); join = lambda green: green.get()",
    "eventlet": "from eventlet import monkey_patch, spawn; monkey_patch(); join = lambda green: green.wait()",
}
PATCHES_WITHOUT_SELECT: Final = {
    "gevent": "from gevent import Timeout, monkey, sleep, spawn; monkey.patch_all(thread=False, select=False)",
    "eventlet": "from eventlet import Timeout, monkey_patch, sleep, spawn; monkey_patch(select=False, thread=False)",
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
# The server is a green thread, so it reads and answers only while the client's waits let it run.
PROGRAM_WITHOUT_SELECT: Final = """
import socket, struct
from cqueue.client.transport.blocking_http import Http
from cqueue.client.transport.credentials import Tls
from cqueue.client.transport.sends import Lost, Send

listener, http = socket.socket(), Http(Tls())
listener.bind(("127.0.0.1", 0))
listener.listen()

def serve(end):
    connection, _ = listener.accept()
    while not connection.recv(1 << 20).endswith(b"!"):
        pass
    sleep(0.1)
    end(connection)
    connection.close()

def send(end, body=b"!", answer_s=30):
    spawn(serve, end)
    return http.send(Send(f"http://127.0.0.1:{listener.getsockname()[1]}", "PUT", "/", {}, body, answer_s))

answer = b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\nContent-Length: 2\\r\\n\\r\\n{}"
assert send(lambda connection: connection.sendall(answer), bytes(20_000_000) + b"!").status == 200
reset = (socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
assert isinstance(send(lambda connection: connection.setsockopt(*reset)), Lost)
assert isinstance(send(lambda _: sleep(90), answer_s=0.3), Lost)
time_up = TimeoutError("time is up")
try:
    with Timeout(0.3, time_up):
        raised = send(lambda _: sleep(90))
except TimeoutError as error:
    raised = error
assert raised is time_up, raised
"""


def run(program: str, *arguments: str) -> None:
    done = subprocess.run(
        [python_of("libraries"), "-c", program, *arguments],
        env=environment(PYTHONPATH=str(ROOT)),
        capture_output=True,
        text=True,
        check=False,
        timeout=100,
    )
    assert done.returncode == 0, f"{program.splitlines()[0]}: {done.stderr}"


def test_green_threads_may_share_a_client(start_node: StartNode, tmp_path: Path) -> None:
    """With TLS, and whether the program imports the client before or after the patch."""
    authority = Authority(tmp_path, "ca")
    files = authority.given_files("127.0.0.1")
    node = start_node(wait=False, tls_cert=files.cert, tls_key=files.key)
    for patch in PATCHES.values():
        for start in (patch, f"from cqueue import Client; {patch}"):
            run(start + PROGRAM, f"https://127.0.0.1:{node.port}", str(authority.path))


@pytest.mark.parametrize("library", PATCHES_WITHOUT_SELECT)
def test_a_wait_lets_green_threads_run_although_select_is_not_patched(library: str) -> None:
    """The wait ends with room in the buffer, a response, a reset, its own time limit, or that of the program."""
    run(PATCHES_WITHOUT_SELECT[library] + PROGRAM_WITHOUT_SELECT)
