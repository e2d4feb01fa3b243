"""`Provider`: a scripted model server with OpenAI's route for chat completions. The tools of the tests call it, too."""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from typing import Any

from tests.support import WITHIN_S


def words_of(turn: int) -> list[str]:
    return [f"turn {turn} ", "has ", "ended. "]


class Provider(ThreadingHTTPServer):
    """Answers each user's message with `turns`, in which each turn is a list of tools with their items.

    turns_of: other turns for the conversations that start with certain messages.
    calls: the places that were called, such as `model 0` or `charge card`.
    faults: what the next calls of a place meet: a status, "kill", "break", "reject" or "hang".
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.kill: Callable[[], None] = lambda: None
        self.has_lost_reader = threading.Event()
        self.ids = count()
        self.reset([[]])

    def reset(self, turns: list[list[str]]) -> None:
        self.turns = turns
        self.turns_of: dict[str, list[list[str]]] = {}
        self.calls: list[str] = []
        self.faults: defaultdict[str, list[Any]] = defaultdict(list)
        self.is_down: Callable[[str], bool] = lambda _place: False
        self.before_kill: Callable[[], object] = lambda: None
        self.last_messages: list[dict[str, Any]] = []

    def fault_at(self, place: str) -> Any:
        if self.is_down(place):
            return 503
        self.calls.append(place)
        return self.faults[place].pop(0) if self.faults[place] else None


class _Handler(BaseHTTPRequestHandler):
    server: Provider

    def log_message(self, *_: object) -> None:
        pass

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/kill":
            self.server.kill()
            return
        if self.path == "/tool":
            if not self._fails(self.server.fault_at(request["place"])):
                self._begin(200)
            return
        roles = [message["role"] for message in request["messages"]]
        turn = roles[::-1][: roles[::-1].index("user")].count("assistant")
        self.server.last_messages = request["messages"]
        fault = self.server.fault_at(f"{'spare' if request['model'] == 'spare' else 'model'} {turn}")
        if isinstance(fault, int) and self._fails(fault):
            return
        try:
            self._respond(turn, fault, is_streamed=request.get("stream", False))
        except ConnectionError:  # The reader has left before it had read all that was sent.
            self.server.has_lost_reader.set()

    def _fails(self, fault: Any) -> bool:
        if fault == "kill":
            self.server.before_kill()
            self.server.kill()
        elif fault:
            self._begin(fault)
            self.wfile.write(json.dumps({"error": {"message": f"scripted {fault}"}}).encode())
        return bool(fault)

    def _begin(self, status: int, kind: str = "application/json") -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("X-Should-Retry", "false")  # OpenAI's client would sleep in real time
        if status == 429:
            self.send_header("Retry-After", "300")
        self.end_headers()

    def _respond(self, turn: int, fault: Any, *, is_streamed: bool) -> None:
        turns = self.server.turns_of.get(str(self.server.last_messages[0]["content"]), self.server.turns)
        calls = [self._call_of(index, *text.split()) for index, text in enumerate(turns[turn])]
        reason = "tool_calls" if calls else "stop"
        if not is_streamed:
            self._begin(200)
            message = {"role": "assistant", "content": "".join(words_of(turn)), "tool_calls": calls or None}
            self.wfile.write(_completion("chat.completion", message=message, finish_reason=reason))
            return
        self._begin(200, "text/event-stream")
        for word in words_of(turn):
            self._send({"role": "assistant", "content": word})
            if fault:
                self._interrupt(fault)
                return
        for call in calls:
            self._send({"tool_calls": [call]})
        self._send({}, reason)
        self.wfile.write(b"data: [DONE]\n\n")

    def _call_of(self, index: int, tool: str, item: str) -> dict[str, Any]:
        """As with a real provider, each request gets new ids."""
        function = {"name": tool, "arguments": json.dumps({"item": item})}
        return {"index": index, "id": f"call_{next(self.server.ids)}", "type": "function", "function": function}

    def _send(self, delta: dict[str, Any], reason: str | None = None) -> None:
        self.wfile.write(b"data: %s\n\n" % _completion("chat.completion.chunk", delta=delta, finish_reason=reason))

    def _interrupt(self, fault: str) -> None:
        if fault == "break":
            self.wfile.write(b'data: {"error": {"type": "server_error", "message": "overloaded"}}\n\n')
        elif fault == "reject":
            error = {"type": "invalid_request_error", "code": "context_length_exceeded", "message": "too long"}
            self.wfile.write(b"data: %s\n\n" % json.dumps({"error": error}).encode())
        elif fault == "hang":
            self.connection.settimeout(WITHIN_S)
            self.rfile.read(1)
            self.server.has_lost_reader.set()
        else:
            self._fails(fault)


def _completion(kind: str, **choice: Any) -> bytes:
    return json.dumps(
        {"id": "c", "object": kind, "created": 1, "model": "m", "choices": [{"index": 0, **choice}]}
    ).encode()
