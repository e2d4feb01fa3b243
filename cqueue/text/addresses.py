"""The `host:port` format of node addresses, and the variable that lists nodes. Shared by the client and the server."""

import re
from typing import Final

NODE_VARIABLE: Final = "CQUEUE_NODE"
"""The environment variable with the nodes that clients and commands use if none are given."""
PORT_MAX: Final = 65535

_ADDRESS: Final = re.compile(r"(?P<host>\[[0-9A-Fa-f:.]+\]|[^:\[\]\s]+):(?P<port>[0-9]{1,5})")


def is_address(text: str) -> bool:
    """Whether the text is `host:port`, the form of a node's id."""
    match = _ADDRESS.fullmatch(text)
    return match is not None and 0 < int(match["port"]) <= PORT_MAX
