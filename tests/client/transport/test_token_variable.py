"""A client or worker that takes its address from the environment takes `CQUEUE_TOKEN`, too."""

import asyncio

import pytest

from cqueue import App, AsyncClient, Client, Refused, Worker, logs

TOKEN = "not-for-error-trackers"  # noqa: S105 - of a test


@pytest.mark.parametrize(
    ("nodes", "options", "token"),
    [((), {}, "of-environment"), ((), {"token": "own"}, "own"), (("127.0.0.1:1",), {}, None)],
)
def test_the_token_of_the_environment_reaches_only_the_nodes_of_the_environment(monkeypatch, nodes, options, token):
    monkeypatch.setenv("CQUEUE_TOKEN", "of-environment\n")
    for kind in (Client, AsyncClient):
        assert kind(*nodes, **options)._policy.headers.get("Authorization") == (token and f"Bearer {token}")
    assert Worker(*nodes, **options)._node_connection.credentials["token"] == token


@pytest.mark.parametrize(("login", "warnings"), [("", 0), ("ada:password@", 1)])
def test_a_token_that_replaces_a_login_gets_one_warning(monkeypatch, caplog, login, warnings):
    monkeypatch.setenv("CQUEUE_TOKEN", "of-environment")
    monkeypatch.setenv("CQUEUE_NODE", f"http://{login}127.0.0.1:1")
    monkeypatch.setattr(logs, "warned", {})
    Client(), AsyncClient()
    assert caplog.text.count("login_replaced_by_token") == warnings


@pytest.mark.parametrize(
    "fail",
    [
        lambda node: Client(node, token=TOKEN).get(9),
        lambda node: asyncio.run(AsyncClient(node, token=TOKEN).get(9)),
        lambda node: Client(node, token=TOKEN, consumer="a\nb").get(9),
        lambda node: Client(node, token=TOKEN, timeout_s=-1),
        lambda node: App(node, token=TOKEN, keep_unsent_s=-1),
        lambda node: Worker(node, token=TOKEN, concurrency=-1),
    ],
)
def test_no_variable_of_a_traceback_shows_the_token(q, fail):
    with pytest.raises((Refused, ValueError)) as raised:
        fail(q.address)
    assert [frame.name for frame in raised.traceback if TOKEN in repr(frame.locals)] == []
