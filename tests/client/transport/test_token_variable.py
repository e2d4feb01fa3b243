"""A client or worker that takes its address from the environment takes `CQUEUE_TOKEN`, too."""

import pytest

from cqueue import AsyncClient, Client, Worker


@pytest.mark.parametrize(
    ("nodes", "options", "token"),
    [((), {}, "of-environment"), ((), {"token": "own"}, "own"), (("127.0.0.1:1",), {}, None)],
)
def test_the_token_of_the_environment_reaches_only_the_nodes_of_the_environment(monkeypatch, nodes, options, token):
    monkeypatch.setenv("CQUEUE_TOKEN", "of-environment\n")
    for kind in (Client, AsyncClient):
        assert kind(*nodes, **options)._policy.headers.get("Authorization") == (token and f"Bearer {token}")
    assert Worker(*nodes, **options).connection.credentials["token"] == token
