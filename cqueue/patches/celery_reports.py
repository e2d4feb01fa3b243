"""Hides cqueue's tokens in the settings that Celery shows. Celery hides only passwords, and only in some URLs.

This module does not import Celery, because `_cqueue_kombu` calls it while Celery is being imported.
"""

import re
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any, Final

_SCHEMES: Final = ("cqueue://", "cqueues://")
_TOKEN: Final = re.compile(r"(?<=://).*(?=@)|(?<=[?&]token=)[^&]*", re.DOTALL)
_MASK: Final = "*" * 8


@cache
def hide_tokens(utils: Any) -> None:
    """Patch the module `celery.app.utils`, which words `celery report`, `inspect conf` and `app.conf.humanize()`."""
    filter_settings = utils.filter_hidden_settings
    utils.filter_hidden_settings = lambda settings: filter_settings(_without_tokens(settings))
    for name in ("maybe_sanitize_url", "sanitize_url"):  # before Celery 5.7, and since
        if hasattr(utils, name):
            setattr(utils, name, partial(_sanitize, getattr(utils, name)))


def _sanitize(original: Callable[..., Any], url: Any, *arguments: Any, **options: Any) -> Any:
    """Keep cqueue's URLs from the original function, which may raise an error for a URL with several nodes."""
    return _without_tokens(url) if _is_ours(url) else original(url, *arguments, **options)


def _is_ours(value: object) -> bool:
    return isinstance(value, str) and value.startswith(_SCHEMES)


def _without_tokens(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {name: _without_tokens(each) for name, each in value.items()}
    if type(value) in {list, tuple}:
        return type(value)(map(_without_tokens, value))
    return _TOKEN.sub(_MASK, value) if _is_ours(value) else value
