"""`Provider`: the scripted model of the chat's benchmark, behind OpenAI's route for chat completions."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

CHUNKS: Final = ("Your kettle has left our warehouse, and will reach you soon. ",) * 20
"""The pieces of each reply, which has 1.2 kB."""


class Provider(ThreadingHTTPServer):
    """Listens on a free port of 127.0.0.1. Every second turn starts with a call of the tool `find_order`.

    turns: how many of the user's messages the last request had.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.turns = 0


class _Handler(BaseHTTPRequestHandler):
    server: Provider

    def log_message(self, *_: object) -> None:
        pass

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        roles = [message["role"] for message in request["messages"]]
        turn = self.server.turns = roles.count("user")
        if roles[-1] == "user" and turn % 2 == 0:
            function = {"name": "find_order", "arguments": '{"item": "kettle"}'}
            call = {"index": 0, "id": f"call_{turn}", "type": "function", "function": function}
            events = [_event({"tool_calls": [call]}), _event({}, "tool_calls")]
        else:
            events = [*(_event({"content": text}) for text in CHUNKS), _event({}, "stop")]
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        self.wfile.write("".join(f"data: {event}\n\n" for event in [*events, "[DONE]"]).encode())


def _event(delta: dict[str, object], reason: str | None = None) -> str:
    choice = {"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": reason}
    return json.dumps({"id": "c", "object": "chat.completion.chunk", "created": 1, "model": "m", "choices": [choice]})
