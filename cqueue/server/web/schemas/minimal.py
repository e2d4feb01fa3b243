"""Reads `Prefer: return=minimal` (RFC 7240), with which a client avoids downloading the steps of a job."""

import re
from typing import Any, Final, Literal
from urllib.parse import unquote

from cqueue.server.core.types.queries import WantedSteps

_MINIMAL: Final = re.compile(r'(?:^|,)\s*return\s*=\s*"?minimal"?\s*(;[^,]*)?(?=,|$)', re.IGNORECASE)
_PARAMETER: Final = re.compile(r';\s*([\w-]+)\s*=\s*"?([^;"\s]*)')
_CONDITIONS: Final[dict[str, Literal["failed", "no-result"]]] = {"failed": "failed", "no-result": "no-result"}


def is_preferred(environ: dict[str, Any]) -> bool:
    """Whether the client of an action on one job needs only the outcome."""
    return wanted_steps(environ) is not None


def wanted_steps(environ: dict[str, Any]) -> WantedSteps | None:
    """The steps that the client of a read needs; None means all, as for a preference that this node does not know."""
    preferred = environ.get("HTTP_PREFER")
    found = preferred and _MINIMAL.search(preferred)
    if not found:
        return None
    given = dict(_PARAMETER.findall(found[1] or ""))
    message_id = unquote(given.get("message", ""))
    if "steps-if" not in given:
        return WantedSteps("", message_id)
    condition = _CONDITIONS.get(given["steps-if"])
    return None if condition is None else WantedSteps(condition, message_id)
