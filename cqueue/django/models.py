"""The tables of the outbox, which `cqueue.django.outbox` uses, and the table of transaction steps."""

from typing import Any, ClassVar

from django.db import models
from django.db.models.functions import Now
from django.db.models.signals import pre_save
from django.utils import timezone


class Outbox(models.Model):  # type: ignore[misc] # Django has no types of its own
    """A task that waits in the database until the relay moves it to the queue.

    The table is that of `cqueue relay --print-schema`, plus the column `result` for the id of the `TaskResult`.
    """

    id = models.BigAutoField(primary_key=True)
    job = models.TextField()
    created_at = models.DateTimeField(default=timezone.now, db_default=Now())  # for plain SQL, too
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


class TransactionRecord(models.Model):  # type: ignore[misc] # as above
    """The outcome of a transaction step. `cqueue.tasks.transactions.records` explains the columns."""

    id = models.CharField(max_length=80, primary_key=True)
    lease_token = models.BigIntegerField()
    check_at = models.BigIntegerField(db_index=True)
    result = models.TextField(null=True)  # noqa: DJ001 - NULL if the step has failed

    class Meta:
        """The table has the same name as with SQLAlchemy, and no permissions in the admin."""

        db_table = "cqueue_transactions"
        default_permissions: ClassVar = ()

    def __str__(self) -> str:
        return f"{self.id}"


def _load_as_new_row(instance: Outbox, using: str, *, raw: bool, **_: object) -> None:
    """Give a row of `loaddata` a new id, unless the table has that very row. Its old id may belong to another task."""
    if raw and not Outbox.objects.using(using).filter(pk=instance.pk, job=instance.job).exists():
        instance.pk = None


def _keep_position(instance: OutboxPosition, using: str, *, raw: bool, **_: object) -> None:
    """Keep this database's position at `loaddata`. With that of a dump, the relay would take new rows for sent ones."""
    if raw:
        instance.pk, instance.marker = OutboxPosition.objects.using(using).values_list("pk", "marker").first() or (1, 0)


pre_save.connect(_load_as_new_row, Outbox)
pre_save.connect(_keep_position, OutboxPosition)


class _NoRows(models.Manager):  # type: ignore[misc] # as above
    """The manager of a model without a table. Commands that read all models, such as `dumpdata`, find no rows."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class Task(models.Model):  # type: ignore[misc] # as above
    """A model without a table, which gives the admin's list of tasks its entry and its permission."""

    id = models.BigIntegerField(primary_key=True)  # `sqlsequencereset` would query the table of an `AutoField`
    objects = _NoRows()

    class Meta:
        """Django creates no table for this model, and only the permission to view."""

        managed = False
        base_manager_name = "objects"
        default_permissions: ClassVar = ("view",)

    def __str__(self) -> str:
        return f"{self.pk}"
