"""A backend for the tasks of Django, with a worker. docs/frameworks/django-tasks.md is the guide.

    INSTALLED_APPS = [..., "cqueue.django"]
    TASKS = {"default": {"BACKEND": "cqueue.django.Backend"}}

Django is imported when a name of this package is first used.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from cqueue.django.backend import Backend
    from cqueue.django.contexts import job_context
    from cqueue.django.tasks import job_options

__all__ = ["Backend", "job_context", "job_options"]

_HOMES = {"Backend": "backend", "job_context": "contexts", "job_options": "tasks"}


def __getattr__(name: str) -> Any:
    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{home}"), name)
