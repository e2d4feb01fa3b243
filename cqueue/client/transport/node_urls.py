"""Checks the addresses that a client is given, and turns them into URLs."""

from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import urlsplit

NODE_DEFAULT: Final = "http://localhost:3000"


def is_plain(node: str) -> bool:
    """Whether a URL leads to a node without TLS. A client sorts its nodes by this, so that it tries TLS first."""
    return node.startswith("http:")


def urls_of(nodes: Iterable[str]) -> Iterator[str]:
    """Yield the URL of each address. A string may have several addresses, separated by commas."""
    for several in nodes:
        if not isinstance(several, str):
            raise TypeError(f"nodes: expected each address as a separate argument, but got {several!r}")
        scheme = "http"
        for node in several.split(","):
            if node.strip() or "," not in several:
                url = _url_of(node.strip(), scheme)
                scheme = url.partition(":")[0]
                yield url


def _url_of(node: str, scheme: str) -> str:
    """Validate a node's address and return its URL. `scheme` is used if the address has no scheme."""
    parts = urlsplit(node if "://" in node else f"{scheme}://{node}")
    has_origin = parts.scheme in {"http", "https"} and bool(parts.netloc)
    is_root = parts.path in {"", "/"} and not parts.query
    if not (has_origin and is_root):
        raise ValueError(f"{node!r} is not the address of a node, such as {NODE_DEFAULT}")
    return f"{parts.scheme}://{parts.netloc}"
