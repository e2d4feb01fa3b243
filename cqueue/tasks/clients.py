"""`Clients`: the connection of an app to the queue, and the clients that its tasks use."""

from typing import Any, cast

from cqueue.client.async_client import AsyncClient
from cqueue.client.codecs import CodecOption
from cqueue.client.requests.request import Seconds, seconds_of
from cqueue.client.sync_client import Client
from cqueue.client.transport.retry import ANSWER_S_DEFAULT
from cqueue.patches.django import is_django_test_run
from cqueue.tasks import in_tests
from cqueue.worker.settings import Connection


class Clients:
    """The part of `App` that reaches the nodes. `timeout_s` says for how long a request is retried."""

    _client_types: tuple[type[Client], type[AsyncClient]] = (Client, AsyncClient)
    codec: CodecOption = None
    """The codec of the app's clients and workers."""

    def __init__(self, connection: Connection, timeout_s: Seconds, answer_s: float = ANSWER_S_DEFAULT) -> None:
        self._connection, self._timeout_s, self._answer_s = connection, timeout_s, answer_s
        self._clients: dict[type, tuple[Connection, Any]] = {}
        self._in_tests = in_tests.NodesInTests(has_address=bool(connection.nodes))

    @property
    def _node_connection(self) -> Connection:
        """The addresses and credentials that the app uses; while a test queue is open, those of that queue."""
        queue = self._in_tests.queue()
        return self._connection if queue is None else cast("Connection", queue._connection)  # noqa: SLF001 - cqueue's own

    @_node_connection.setter
    def _node_connection(self, connection: Connection) -> None:
        if not in_tests.open_queues:
            self._connection = connection
            self._in_tests.are_named |= bool(connection.nodes) and is_django_test_run()

    @property
    def client(self) -> Client:
        """The app's `Client`, for requests that tasks have no method for, such as `app.client.answer(…)`."""
        return self._client_of(self._client_types[0])

    @property
    def async_client(self) -> AsyncClient:
        """The app's `AsyncClient`, for requests from async code that tasks have no method for."""
        return self._client_of(self._client_types[1])

    def _client_of[C: (Client, AsyncClient)](self, kind: type[C]) -> C:
        """Return the client of this class. It is made on first use, as environment variables may be set late."""
        connection, known = self._node_connection, self._clients.get(kind)
        if known is None or known[0] is not connection:
            made = kind(
                *connection.nodes,
                **connection.completed().credentials,
                timeout_s=self._timeout_s,
                answer_s=self._answer_s,
                codec=self.codec,
            )
            known = self._clients[kind] = connection, made
        client: C = known[1]
        return client


class HurriedClients(Clients):
    """The clients of an app with a shorter `timeout_s`, for callers that can still tell their user of a failure."""

    def __init__(self, app: Clients, timeout_s: Seconds) -> None:
        super().__init__(app._connection, timeout_s, min(seconds_of(timeout_s), ANSWER_S_DEFAULT))  # noqa: SLF001 - cqueue's own
        self._app, self._client_types, self.codec = app, app._client_types, app.codec

    def _client_of[C: (Client, AsyncClient)](self, kind: type[C]) -> C:
        self._connection, self._in_tests = self._app._connection, self._app._in_tests  # noqa: SLF001 - cqueue's own
        return super()._client_of(kind)
