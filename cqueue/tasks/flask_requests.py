"""Knows whether Flask's current request has failed. Flask closes sessions only after it has handled the exception."""

import sys
from typing import Any, Final

_HAS_FAILED: Final = "cqueue_request_has_failed"
_STATUS_MIN: Final = 400


def watch() -> None:
    """If the program has imported Flask, note from now on which requests end with an error."""
    if flask := sys.modules.get("flask"):
        flask.request_finished.connect(_note_end)
        flask.got_request_exception.connect(_note_end)


def _note_end(_app: object, response: Any = None, **_: object) -> None:
    if response is None or response.status_code >= _STATUS_MIN:
        sys.modules["flask"].g.setdefault(_HAS_FAILED, True)


def has_failed() -> bool:
    """Whether the calling code belongs to a request that has ended with an error."""
    flask = sys.modules.get("flask")
    return flask is not None and flask.has_app_context() and _HAS_FAILED in flask.g
