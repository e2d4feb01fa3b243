"""Creates the table in which transaction steps record their results, and lets plain SQL insert into the outbox."""

from typing import ClassVar

from django.db import migrations, models
from django.db.models.functions import Now
from django.utils import timezone


class Migration(migrations.Migration):  # type: ignore[misc] # Django has no types of its own
    """The second migration."""

    dependencies: ClassVar = [("cqueue", "0001_initial")]
    operations: ClassVar = [
        migrations.AlterField("Outbox", "created_at", models.DateTimeField(default=timezone.now, db_default=Now())),
        migrations.CreateModel(
            "TransactionRecord",
            [
                ("id", models.CharField(max_length=80, primary_key=True, serialize=False)),
                ("lease_token", models.BigIntegerField()),
                ("check_at", models.BigIntegerField(db_index=True)),
                ("result", models.TextField(null=True)),
            ],
            {"db_table": "cqueue_transactions", "default_permissions": ()},
        ),
    ]
