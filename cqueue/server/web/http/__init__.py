"""The basics of HTTP for the web processes: request bodies, responses, errors and client connections."""

from typing import Any

Environ = dict[str, Any]
"""The WSGI environment of a request (PEP 3333)."""
