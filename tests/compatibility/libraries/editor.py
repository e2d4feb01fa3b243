"""Asks pyright's language server what an editor would show: completions, and the text for a name."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Self

PLAIN: Final = {
    "textDocument": {
        "hover": {"contentFormat": ["plaintext"]},
        "completion": {"completionItem": {"documentationFormat": ["plaintext"]}},
    }
}


class Editor:
    """An editor with one file open. server: the language server; file: in a folder with its configuration."""

    def __init__(self, server: list[str], file: Path) -> None:
        self._uri, self._text = file.as_uri(), file.read_text()
        self._count = 0
        self._server = subprocess.Popen(server, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        folder = {"uri": file.parent.as_uri(), "name": "examples"}
        self._ask("initialize", {"processId": None, "workspaceFolders": [folder], "capabilities": PLAIN})
        self._send({"method": "initialized", "params": {}})
        document = {"uri": self._uri, "languageId": "python", "version": 1, "text": self._text}
        self._send({"method": "textDocument/didOpen", "params": {"textDocument": document}})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.kill()
        self._server.wait()
        for pipe in (self._server.stdin, self._server.stdout):
            assert pipe is not None
            pipe.close()

    def completions_after(self, code: str) -> set[str]:
        """What can follow `code`, which is in the file once."""
        found = self._ask("textDocument/completion", self._after(code))
        return {item["label"] for item in found["items"]}

    def text_of(self, code: str) -> str:
        """What is shown for the name at the end of `code`."""
        text: str = self._ask("textDocument/hover", self._after(code))["contents"]["value"]
        return text

    def _after(self, code: str) -> dict[str, Any]:
        before = self._text[: self._text.index(code) + len(code)]
        position = {"line": before.count("\n"), "character": len(before.rpartition("\n")[2])}
        return {"textDocument": {"uri": self._uri}, "position": position}

    def _ask(self, method: str, parameters: Mapping[str, Any]) -> Any:
        self._count += 1
        self._send({"id": self._count, "method": method, "params": parameters})
        while True:
            message = self._receive()
            if "method" not in message and message.get("id") == self._count:
                return message["result"]
            if "id" in message:  # a question of the server, such as for settings: there are none
                items = message["params"].get("items")
                self._send({"id": message["id"], "result": items and [None for _ in items]})

    def _send(self, message: Mapping[str, Any]) -> None:
        assert self._server.stdin is not None
        data = json.dumps({"jsonrpc": "2.0", **message}).encode()
        self._server.stdin.write(b"Content-Length: %d\r\n\r\n%s" % (len(data), data))
        self._server.stdin.flush()

    def _receive(self) -> dict[str, Any]:
        assert self._server.stdout is not None
        length = 0
        while line := self._server.stdout.readline().strip():
            if line.startswith(b"Content-Length:"):
                length = int(line.rpartition(b":")[2])
        message: dict[str, Any] = json.loads(self._server.stdout.read(length))
        return message
