"""The tables for tasks that are stored in the transaction which enqueues them: see `cqueue.django.outbox`."""

from __future__ import annotations

from typing import ClassVar

from django.db import models
from django.utils import timezone


class Outbox(models.Model):  # type: ignore[misc] # Django has no types of its own
    """A task that waits in the database until the relay moves it to the queue.

    The table is that of `cqueue relay --print-schema`, plus the column `result` for the id of the `TaskResult`.
    """

    id = models.BigAutoField(primary_key=True)
    job = models.TextField()
    created_at = models.DateTimeField(default=timezone.now)
    error = models.TextField(null=True, blank=True)  # noqa: DJ001 - as in the table of other programs
    result = models.CharField(max_length=64, null=True, unique=True, editable=False)  # noqa: DJ001 - NULL if no task

    class Meta:
        """The table has the name that `cqueue relay` expects."""

        db_table = "cqueue_outbox"
        verbose_name = "waiting task"

    def __str__(self) -> str:
        return f"{self.id}"


class OutboxPosition(models.Model):  # type: ignore[misc] # as above
    """The relay's progress, in one row: the id of the marker job that it enqueued with the last tasks it moved."""

    marker = models.BigIntegerField(default=0)

    class Meta:
        """The table has the name that `cqueue relay` expects, and no permissions in the admin."""

        db_table = "cqueue_outbox_position"
        default_permissions: ClassVar = ()

    def __str__(self) -> str:
        return f"{self.marker}"


class Task(models.Model):  # type: ignore[misc] # as above
    """A model without a table, which gives the admin's list of tasks its entry and its permission."""

    class Meta:
        """Django creates no table for this model, and only the permission to view."""

        managed = False
        default_permissions: ClassVar = ("view",)

    def __str__(self) -> str:
        return f"{self.pk}"
