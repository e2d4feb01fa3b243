"""Databases with an outbox: a file, and a PostgreSQL server that listens on a socket in a temporary directory."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

import psycopg

from cqueue.relay import PostgreSQL, SQLite
from tests.support import do_without

PGBOUNCER: Final = Path("/usr/sbin/pgbouncer")


class Outbox:
    """A database. url: as `cqueue relay` takes it. down: what it raises while it restarts."""

    url: str
    down: type[Exception] = sqlite3.Error

    def connect(self) -> Any:
        """Open a connection without a transaction."""
        return sqlite3.connect(self.url.removeprefix("sqlite:///"), isolation_level=None, timeout=60)

    def restart(self) -> None:
        """Restart the server, if there is one."""

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        """A connection with a transaction, which commits at the end."""
        with closing(self.connect()) as connection:
            connection.execute("BEGIN")
            yield connection
            connection.execute("COMMIT")

    def add(self, *jobs: Any) -> None:
        """Write jobs as rows, in a transaction."""
        with self.transaction() as connection:
            for job in jobs:
                text = (job if isinstance(job, str) else json.dumps(job)).replace("'", "''")
                connection.execute(f"INSERT INTO cqueue_outbox (job) VALUES ('{text}')")  # noqa: S608 - of a test

    def rows(self, fields: str = "COUNT(*)") -> list[tuple[Any, ...]]:
        """What is in the table."""
        with closing(self.connect()) as connection:
            found: Iterable[tuple[Any, ...]] = connection.execute(f"SELECT {fields} FROM cqueue_outbox").fetchall()  # noqa: S608 - as above
            return list(found)


class File(Outbox):
    """SQLite."""

    def __init__(self, directory: Path, encoding: str = "UTF-8") -> None:
        self.url = f"sqlite:///{directory / 'orders.db'}"
        with closing(self.connect()) as connection:
            connection.execute(f"PRAGMA encoding = '{encoding}'")
            connection.executescript(SQLite.schema)
        self._backups = (directory / f"backup-{number}.db" for number in itertools.count())

    def back_up(self) -> Path:
        """Copy the database into a new file."""
        copy = next(self._backups)
        with closing(self.connect()) as connection, closing(sqlite3.connect(copy)) as target:
            connection.backup(target)
        return copy

    def restore(self, copy: Path) -> None:
        """Overwrite the database with a copy, as `.restore` does, while other connections stay open."""
        with closing(self.connect()) as connection, closing(sqlite3.connect(copy)) as source:
            source.backup(connection)


class Server(Outbox):
    """PostgreSQL. It does not run as root, so root starts it as the user `postgres`."""

    down = psycopg.Error

    def __init__(self) -> None:
        found = sorted(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"))
        if not found:
            do_without("no PostgreSQL (`make relay` installs it)")
        self._programs: Final = found[-1].parent
        self._directory = Path(tempfile.mkdtemp(prefix="cqueue-pg-"))
        self._copies = itertools.count()
        self._user = ["runuser", "-u", "postgres", "--"] if os.geteuid() == 0 else []
        if self._user:
            shutil.chown(self._directory, "postgres")
        self.url = f"postgresql:///postgres?host={self._directory}&user=postgres"
        self.variables = {"PGHOST": str(self._directory), "PGUSER": "postgres"}
        self._run("initdb", "--auth=trust", "--username=postgres", "--no-sync")
        self._start()
        with closing(self.connect()) as connection:
            connection.execute(PostgreSQL.schema)

    def connect(self) -> Any:
        """See `Outbox`."""
        return psycopg.connect(self.url, autocommit=True)

    def create(self, encoding: str) -> Outbox:
        """Another database on this server, with an outbox."""
        found = Outbox()
        found.url = self.url.replace("///postgres", f"///{encoding.lower()}")
        found.connect = lambda: psycopg.connect(found.url, autocommit=True, client_encoding="utf8")  # type: ignore[method-assign]
        with closing(self.connect()) as connection:
            connection.execute(f"DROP DATABASE IF EXISTS {encoding}")
            connection.execute(f"CREATE DATABASE {encoding} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
        with closing(found.connect()) as connection:
            connection.execute(PostgreSQL.schema)
        return found

    def pooler(self, port: int) -> list[str]:
        """The command that runs PgBouncer in transaction mode before this server, with one connection to it."""
        if not PGBOUNCER.exists():
            do_without("no PgBouncer (`make relay` installs it)")
        settings = self._directory / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\npostgres = host={self._directory} user=postgres\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nso_reuseport = 1\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )
        return [str(PGBOUNCER), *(["--user=postgres"] if self._user else []), str(settings)]

    def restart(self) -> None:
        """End it as a crash does, and start it again."""
        self._run("pg_ctl", "stop", "--mode=immediate")
        self._start()

    def back_up(self, *options: str) -> Path:
        """Copy the running server into a new folder."""
        copy = self._directory / f"copy-{next(self._copies)}"
        self._run("pg_basebackup", f"--dbname={self.url}", "--checkpoint=fast", "--no-sync", *options, data=copy)
        return copy

    def restore(self, copy: Path) -> None:
        """End the server as a crash does, and start it from a copy."""
        self._run("pg_ctl", "stop", "--mode=immediate")
        shutil.rmtree(self._directory / "data")
        subprocess.run(["cp", "-a", copy, self._directory / "data"], check=True)
        self._start()

    @contextmanager
    def standby(self) -> Iterator[Path]:
        """Run a streaming standby, and yield its folder. The standby misses all that follows the block."""
        copy = self.back_up("--write-recovery-conf")
        self._start(copy, port=5433)
        try:
            yield copy
        finally:
            self._run("pg_ctl", "stop", "--mode=fast", data=copy)

    def fail_over(self, standby: Path) -> None:
        """Put a standby in the place of the server, and promote it."""
        self.restore(standby)
        self._run("pg_ctl", "promote", "--wait")

    def close(self) -> None:
        """Stop it and delete its files."""
        self._run("pg_ctl", "stop", "--mode=immediate")
        shutil.rmtree(self._directory, ignore_errors=True)

    def _start(self, data: Path | None = None, port: int = 5432) -> None:
        options = f"-c listen_addresses= -c fsync=off -k {self._directory} -p {port}"
        self._run("pg_ctl", "start", "--wait", f"--log={self._directory / 'log'}", f"--options={options}", data=data)

    def _run(self, program: str, *arguments: str, data: Path | None = None) -> None:
        data = data or self._directory / "data"
        command = [*self._user, str(self._programs / program), *arguments, f"--pgdata={data}"]
        subprocess.run(command, cwd=self._directory, stdout=subprocess.DEVNULL, check=True, timeout=60)
