"""The Django app, which brings `manage.py cqueue_worker` and the tables of the outbox."""

from contextlib import suppress
from importlib import import_module
from types import ModuleType

from django.apps import AppConfig


class CqueueConfig(AppConfig):  # type: ignore[misc] # Django has no types of its own
    """The configuration of the app `cqueue.django` in `INSTALLED_APPS`."""

    default_auto_field = "django.db.models.BigAutoField"
    name = "cqueue.django"
    label = "cqueue"
    verbose_name = "cqueue"

    def ready(self) -> None:
        """Register the checks of `manage.py check`, also in projects that import no task before."""
        with suppress(ModuleNotFoundError):  # an `App` needs only the outbox, and not Django's tasks
            import_module("cqueue.django.tasks")

    @property
    def outbox(self) -> ModuleType:
        """The module of the outbox, which `cqueue.tasks` finds here. It needs the models, so it is imported late."""
        return import_module("cqueue.django.outbox")
