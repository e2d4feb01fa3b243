"""The tables that cqueue needs in the database of an application that uses SQLAlchemy."""

from typing import Any

from cqueue.client.extras import explain_old

with explain_old("SQLAlchemy", "cqueue.sqlalchemy"):
    from sqlalchemy import (
        BLANK_SCHEMA,
        JSON,
        BigInteger,
        Column,
        DateTime,
        Identity,
        Index,
        Integer,
        MetaData,
        String,
        Table,
        Text,
        func,
    )

__all__ = ["add_tables"]


def add_tables(metadata: MetaData) -> None:
    """Add the tables of transaction steps and of the outbox to your metadata, for `create_all` and Alembic.

    Call this beside your models, as in `add_tables(Base.metadata)`. The tables are in the database's default schema.
    Those of the outbox match `cqueue relay --print-schema`, so Alembic keeps existing ones. A table that the metadata
    already has is left as it is.
    """
    columns_by_table: dict[str, list[Any]] = {
        "cqueue_outbox": [
            Column("id", BigInteger().with_variant(Integer(), "sqlite"), Identity(), primary_key=True),
            Column("job", JSON().with_variant(Text(), "sqlite"), nullable=False),
            Column(
                "created_at",
                DateTime(timezone=True).with_variant(Text(), "sqlite"),
                nullable=False,
                server_default=func.now(),
            ),
            Column("error", Text()),
        ],
        "cqueue_outbox_position": [Column("marker", BigInteger(), primary_key=True, autoincrement=False)],
        "cqueue_transactions": [
            Column("id", String(80), primary_key=True),
            Column("lease_token", BigInteger(), nullable=False),
            Column("check_at", BigInteger(), nullable=False),
            Column("result", Text()),
            Index("cqueue_transactions_check_at", "check_at"),
        ],
    }
    for name, columns in columns_by_table.items():
        if name not in metadata.tables:
            # Without AUTOINCREMENT, SQLite would give a new row of the outbox the id of a row that was just sent.
            Table(name, metadata, *columns, schema=BLANK_SCHEMA, sqlite_autoincrement=name == "cqueue_outbox")
