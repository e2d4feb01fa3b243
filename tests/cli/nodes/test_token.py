"""`cqueue token`: creates tokens, and checks the file with their hashes."""

from __future__ import annotations

import json
from hashlib import sha256
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from cqueue.cli import main
from cqueue.server.web.auth import api_tokens

ANN = ("token", "new", "--name", "ann", "--role", "viewer", "--queues", "mail-*")


def run(*arguments: str) -> Result:
    """Run `cqueue` with these arguments."""
    return CliRunner().invoke(main, arguments)


def test_a_new_token_is_printed_to_stdout_and_its_hash_to_stderr() -> None:
    """Stdout has only the secret, so that it can be redirected to a file."""
    done = run(*ANN)

    assert done.exit_code == 0
    secret = done.stdout.strip()
    assert secret not in done.stderr
    [token] = api_tokens.parse(done.stderr[done.stderr.index("[[token]]") :].encode(), Path("stderr")).tokens
    assert token.digest == sha256(secret.encode()).digest()
    assert token.principal.queues == ("mail-*",)


def test_a_new_token_can_be_added_to_the_tokens_file(tmp_path: Path, wording) -> None:
    """With several roles and queues, and an expiry. The file does not contain the secret."""
    path = tmp_path / "tokens.toml"
    first = run(*ANN, "--file", str(path))
    second = run(
        "token",
        "new",
        "--name",
        "bob",
        "--role",
        "producer",
        "--role",
        "consumer",
        "--days",
        "30",
        "--queues",
        "a",
        "--queues",
        "b",
        "--file",
        str(path),
        "--json",
    )

    assert (first.exit_code, second.exit_code) == (0, 0)
    secret = json.loads(second.stdout)["token"]
    assert first.stdout.strip() not in path.read_text()
    assert secret not in path.read_text()
    listed = json.loads(run("token", "check", str(path), "--json").stdout)
    assert [each["name"] for each in listed] == ["ann", "bob"]
    assert listed[0]["expires"] is None
    assert (listed[1]["roles"], listed[1]["queues"], listed[1]["expired"]) == (
        ["producer", "consumer"],
        ["a", "b"],
        False,
    )
    shown = run("token", "check", str(path))
    assert shown.stdout.splitlines()[0] == wording
    assert shown.stderr == wording


@pytest.mark.parametrize(
    "arguments",
    [
        ("--name", "ann", "--role", "viewer"),
        ("--name", "ann", "--queues", "*"),
        ("--role", "viewer", "--queues", "*"),
        ("--name", "ann", "--role", "root", "--queues", "*"),
        ("--name", "ann", "--role", "admin", "--queues", "mail"),
        ("--name", "a\nb", "--role", "viewer", "--queues", "*"),
        ("--name", "ann", "--role", "viewer", "--queues", "*", "--days", "0"),
    ],
)
def test_invalid_options_for_a_token_are_wrong_usage(arguments: tuple[str, ...], wording) -> None:
    """The exit code is 2, and no secret is printed."""
    done = run("token", "new", *arguments)
    assert (done.exit_code, done.stdout) == (2, "")
    assert done.stderr.partition("Error: ")[2] == wording


def test_a_tokens_file_that_others_can_read_is_refused(tmp_path: Path) -> None:
    """By `check` and by `new`, with exit code 2. No secret is printed."""
    path = tmp_path / "tokens.toml"
    path.write_text("")
    path.chmod(0o644)

    checked, added = run("token", "check", str(path)), run(*ANN, "--file", str(path))

    assert (checked.exit_code, added.exit_code) == (2, 2)
    assert "chmod 600" in checked.stderr
    assert added.stdout == ""
