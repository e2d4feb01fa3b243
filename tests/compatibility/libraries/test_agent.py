"""An agent sends its providers the same requests with cqueue as without."""

from __future__ import annotations

import json
import subprocess
import threading
from contextlib import ExitStack
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue import Client, Refused
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartNode
from tests.harness.processes import environment
from tests.support import eventually

pytestmark = pytest.mark.frameworks

THROTTLED: Final = 1
INTERRUPTED: Final = 3
"""The positions of the request that gets a 429, and of the request during which the worker is killed."""
USAGE: Final = {"input_tokens": 1, "output_tokens": 1}
STREAM: Final = {
    "message_start": {"message": {"id": "m", "type": "message", "role": "assistant", "content": [], "usage": USAGE}},
    "content_block_start": {"index": 0, "content_block": {"type": "text", "text": ""}},
    "content_block_delta": {"index": 0, "delta": {"type": "text_delta", "text": "A draft."}},
    "content_block_stop": {"index": 0},
    "message_delta": {"delta": {"stop_reason": "end_turn"}, "usage": USAGE},
    "message_stop": {},
}


def response_to(request: dict[str, Any]) -> str:
    """The body of a provider's response. The planner asks for 40 documents, ten at a time."""
    if request["model"] == "writer":
        return "".join(f"event: {name}\ndata: {json.dumps({'type': name} | data)}\n\n" for name, data in STREAM.items())
    if request["model"] == "chat":
        choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": '{"points": 7}'}}
        return json.dumps({"id": "c", "object": "chat.completion", "created": 1, "model": "chat", "choices": [choice]})
    read = sum("output" in item for item in request["input"])
    call = {"type": "function_call", "name": "read", "arguments": "{}"}
    calls = [call | {"call_id": f"document {number}"} for number in range(read, min(read + 10, 40))]
    return json.dumps({"service_tier": "unlisted", "output": [{"id": "r", "type": "reasoning", "summary": []}, *calls]})


class Provider(ThreadingHTTPServer):
    """Records the size and the hash of each request, and kills the process `victim` during one of them."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests: list[tuple[int, str]] = []
        self.victim: subprocess.Popen | None = None


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body, position = self.rfile.read(int(self.headers["Content-Length"])), len(self.server.requests)
        self.server.requests.append((len(body), sha256(body).hexdigest()))
        if position == INTERRUPTED and self.server.victim:
            self.server.victim.kill()
            return
        text = "{}" if position == THROTTLED else response_to(json.loads(body))
        self.send_response(429 if position == THROTTLED else 200)
        self.send_header("Content-Type", "application/json" if text.startswith("{") else "text/event-stream")
        self.send_header("Retry-After", "0.1")
        self.send_header("Set-Cookie", "secret-of-the-session")
        self.send_header("X-Request-Id", "request-7")
        self.end_headers()
        self.wfile.write(text.encode())


def test_an_agent_sends_the_same_requests_as_without_cqueue(start_node: StartNode, cleanup: ExitStack) -> None:
    """Byte for byte, with 40 results of 200 kB, a 429, two approvals, and a worker that is killed."""
    provider = cleanup.enter_context(Provider())
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    cleanup.callback(provider.shutdown)
    address = f"127.0.0.1:{start_node().port}"
    program = Path(__file__).parent / "programs" / "agent.py"
    command = [python_of("libraries"), str(program), f"http://127.0.0.1:{provider.server_port}"]
    variables = environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=address)
    points = int(subprocess.check_output(command, env=variables, timeout=120))
    expected, provider.requests = provider.requests, []

    def start_worker() -> subprocess.Popen:
        worker = cleanup.enter_context(subprocess.Popen([*command, "work"], env=variables))
        cleanup.callback(worker.terminate)
        return worker

    def waits() -> bool:
        (job,) = client.list_jobs(payload=False).jobs
        assert job.status != "DEAD", job.last_error
        return job.waiting_for == "approval"

    client = cleanup.enter_context(Client(address))
    provider.victim = start_worker()
    added = client.enqueue(type="agent")
    provider.victim.wait(120)
    start_worker()
    eventually(waits, within_s=120)
    client.answer(added, "approval", value=True)
    eventually(waits, within_s=120)
    with pytest.raises(Refused, match="approval#2"):
        client.answer(added, "approval", value=True)
    client.answer(added, "approval#2", value=True)

    assert client.result(added, 120) == points == 14
    assert provider.requests == expected[: INTERRUPTED + 1] + expected[INTERRUPTED:]
    assert (len(expected), max(expected)[0] > 40 * 200_000) == (12, True)
    (stored,) = client.get(added).step_errors
    assert "secret-of" not in json.dumps(stored.error)
    # Another release of a library may lack its private classes.
    assert not [step.name for step in client.get(added).steps if b"pydantic_ai._" in step.value_json]
