"""Creates the outbox table, in which tasks wait to be moved to the queue, and the table of the relay's progress."""

from typing import Any, ClassVar

from django.db import migrations, models
from django.utils import timezone


def _begin(apps: Any, schema_editor: Any) -> None:
    position = apps.get_model("cqueue", "OutboxPosition")
    position.objects.using(schema_editor.connection.alias).create(pk=1)


class Migration(migrations.Migration):  # type: ignore[misc] # Django has no types of its own
    """The first migration."""

    initial = True
    dependencies: ClassVar[list[Any]] = []
    operations: ClassVar = [
        migrations.CreateModel(
            "Outbox",
            [
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("job", models.TextField()),
                ("created_at", models.DateTimeField(default=timezone.now)),
                ("error", models.TextField(blank=True, null=True)),
                ("result", models.CharField(editable=False, max_length=64, null=True, unique=True)),
            ],
            {"verbose_name": "waiting task", "db_table": "cqueue_outbox"},
        ),
        migrations.CreateModel(
            "OutboxPosition",
            [
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("marker", models.BigIntegerField(default=0)),
            ],
            {"db_table": "cqueue_outbox_position", "default_permissions": ()},
        ),
        migrations.CreateModel(
            "Task",
            [("id", models.BigIntegerField(primary_key=True, serialize=False))],
            {"managed": False, "base_manager_name": "objects", "default_permissions": ("view",)},
        ),
        migrations.RunPython(_begin, migrations.RunPython.noop),
    ]
