"""Reads the private state of the responses of requests and httpx. Both libraries may be missing."""

from __future__ import annotations

from typing import Any


def text_of(response: Any, body_bytes_max: int) -> str | None:
    """The `text` of a response, or None if its body is larger than the limit, or is a stream that is still unread."""
    body = vars(response).get("_content")
    if type(body) is not bytes or len(body) > body_bytes_max:
        return None
    copy = object.__new__(type(response))  # Once httpx has made the text, the program could no longer set `encoding`.
    vars(copy).update(vars(response))
    text: str = copy.text
    return text
