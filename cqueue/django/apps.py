"""The Django app, which brings `manage.py cqueue_worker` and the tables of the outbox; and the search for tasks."""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module

import django
from django.apps import AppConfig, apps
from django.utils.module_loading import module_has_submodule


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


def find_tasks() -> None:
    """Set Django up unless that was done, and import the module `tasks` of each installed app that has one."""
    if not apps.ready:
        django.setup()
    for config in apps.get_app_configs():
        if not isinstance(config, CqueueConfig) and module_has_submodule(config.module, "tasks"):
            import_module(f"{config.name}.tasks")
