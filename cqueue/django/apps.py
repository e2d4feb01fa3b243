"""The Django app, which brings `manage.py cqueue_worker` and the tables of the outbox."""

from __future__ import annotations

from django.apps import AppConfig


class CqueueConfig(AppConfig):  # type: ignore[misc] # Django has no types of its own
    """The configuration of the app `cqueue.django` in `INSTALLED_APPS`."""

    default_auto_field = "django.db.models.BigAutoField"
    name = "cqueue.django"
    label = "cqueue"
    verbose_name = "cqueue"

    def ready(self) -> None:
        """Register the checks of `manage.py check`, also in projects that import no task before."""
        import cqueue.django.tasks  # noqa: F401, PLC0415
