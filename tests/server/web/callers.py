"""For tests of authentication: a tokens file, and an application in this process that uses it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from werkzeug.test import Client, TestResponse

from cqueue.server.node.config import Settings
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import Role
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving.app import create_app
from tests.server.web.conftest import ask_until_connected
from tests.server.web.stand_in_replica import StandInReplica


class Callers:
    """A tokens file at `path`, and the secret of each token in it by its name."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "tokens.toml"
        self.secrets: dict[str, str] = {}

    def add(self, name: str, *roles: Role, queues: tuple[str, ...] = ("*",)) -> str:
        """Add a token to the file; returns its secret."""
        secret, body = api_tokens.new(name, list(roles), list(queues), None)
        api_tokens.append(self.path, body)
        self.secrets[name] = secret
        return secret

    def header(self, name: str) -> dict[str, str]:
        """The Authorization header of this caller."""
        return {"Authorization": f"Bearer {self.secrets[name]}"}


class SecuredApp:
    """An application with authentication, and a client for its callers."""

    def __init__(self, link: ReplicaLink, callers: Callers, settings: Settings) -> None:
        self.access = Access(settings)
        self.access.load_keys()
        self.app = create_app(link, settings, self.access)
        self.callers = callers
        self._client = Client(self.app)

    def call(
        self, name: str | None, method: str, path: str, value: Any = None, headers: dict[str, str] | None = None
    ) -> TestResponse:
        """Send a request with the token of this caller (None: without one) and `value` as its JSON body."""
        shown = {} if name is None else self.callers.header(name)
        body = {} if value is None else {"data": json.dumps(value), "content_type": "application/json"}
        # Buffered: the jobs of a response that is not read to its end are released.
        return self._client.open(
            path,
            method=method,
            headers={**shown, **(headers or {})},
            environ_base={"REMOTE_ADDR": "127.0.0.1"},
            buffered=True,
            **body,
        )


@contextmanager
def given_secured_app(callers: Callers, replica_path: Path, **settings: Any) -> Iterator[SecuredApp]:
    """An application with authentication; nothing needs to listen at `replica_path`."""
    with closing(ReplicaLink(str(replica_path), request_timeout_s=10)) as link:
        yield SecuredApp(link, callers, Settings(tokens=str(callers.path), **settings))


@contextmanager
def given_secured_app_with_replica(callers: Callers, replica: StandInReplica, **settings: Any) -> Iterator[SecuredApp]:
    """The same, connected to a running replica."""
    with closing(ReplicaLink(str(replica.path), request_timeout_s=10)) as link:
        ask_until_connected(link)
        yield SecuredApp(link, callers, Settings(tokens=str(callers.path), **settings))
