"""`cqueue tls dev-ca`, and commands that call a node over HTTPS."""

from __future__ import annotations

import socket
import ssl
import stat
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread

import pytest

from cqueue import Client, Unavailable
from cqueue.cli.client import NodeOptions, each_node
from cqueue.client.transport import retry
from tests.cli import running as in_process
from tests.cli.nodes.running import is_refused, run
from tests.harness.fixtures import StartNode
from tests.harness.https import ANSWER_S, DevCa
from tests.harness.processes import CQUEUE, HOST, START_S, Ports, environment
from tests.server.raft.authority import Authority

EXIT_REFUSED = 1


# -- dev-ca ------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("subprocesses")
def test_the_default_is_one_certificate_for_this_machine(tmp_path: Path, wording) -> None:
    """Only the owner can read the private keys. The printed commands use the new files."""
    directory = tmp_path / "new" / "tls"
    made = run("tls", "dev-ca", directory)
    assert made.returncode == 0
    names = ["ca.key", "ca.pem", "localhost.key", "localhost.pem"]
    assert sorted(path.name for path in directory.iterdir()) == names
    assert {stat.S_IMODE((directory / name).stat().st_mode) for name in names if name.endswith(".key")} == {0o600}
    told = made.stdout.decode()
    assert f"--tls-cert {directory}/localhost.pem --tls-key {directory}/localhost.key" in told
    assert f"curl --cacert {directory}/ca.pem https://localhost:3000/jobs/stats" in told
    assert made.stderr.decode() == wording


@pytest.mark.usefixtures("subprocesses")
def test_each_host_option_creates_a_certificate(tmp_path: Path) -> None:
    """Its files are named after its first host, which may be an address or a wildcard."""
    made = run("tls", "dev-ca", tmp_path, "--host", "node1,10.0.0.1", "--host", "::1", "--host", "*.example.org")
    assert made.returncode == 0, made.stderr
    for file, names in (
        ("node1", [("DNS", "node1"), ("IP Address", "10.0.0.1")]),
        ("__1", [("IP Address", "0:0:0:0:0:0:0:1")]),
        ("_.example.org", [("DNS", "*.example.org")]),
    ):
        decoded = ssl._ssl._test_decode_cert(tmp_path / f"{file}.pem")  # type: ignore[attr-defined]
        assert list(decoded["subjectAltName"]) == names


@pytest.mark.usefixtures("subprocesses")
def test_existing_files_are_only_replaced_with_force(tmp_path: Path) -> None:
    """With --force, a link is replaced by a new file that only the owner can read; its target does not change."""
    run("tls", "dev-ca", tmp_path)
    before = (tmp_path / "ca.pem").read_bytes()
    is_refused(run("tls", "dev-ca", tmp_path, "--host", "node1"), EXIT_REFUSED, tmp_path / "ca.key", "--force")
    assert (tmp_path / "ca.pem").read_bytes() == before
    assert not (tmp_path / "node1.pem").exists()
    elsewhere = tmp_path / "elsewhere"
    elsewhere.write_text("mine")
    key = tmp_path / "localhost.key"
    key.unlink()
    key.symlink_to(elsewhere)
    assert run("tls", "dev-ca", tmp_path, "--force").returncode == 0
    assert (tmp_path / "ca.pem").read_bytes() != before
    assert elsewhere.read_text() == "mine"
    assert stat.S_IMODE(key.lstat().st_mode) == 0o600


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("hosts", [["a b"], [""], ["ca"], ["node1", "node1"], ["-x.org"], ["http://localhost"]])
def test_an_invalid_host_is_refused(tmp_path: Path, hosts: list[str]) -> None:
    """So are two certificates that would have the same file names."""
    refused = run("tls", "dev-ca", tmp_path / "tls", *(part for host in hosts for part in ("--host", host)))
    assert refused.returncode == 2
    assert b"--host" in refused.stderr
    assert not (tmp_path / "tls").exists()


@pytest.mark.usefixtures("subprocesses")
def test_an_unwritable_directory_is_refused(tmp_path: Path, wording) -> None:
    """In one line that names the path."""
    file = tmp_path / "file"
    file.touch()
    done = run("tls", "dev-ca", file / "below")
    is_refused(done, EXIT_REFUSED, str(file))
    assert done.stderr.decode() == wording


# -- commands over https -----------------------------------------------------------------------------------


def test_commands_call_a_node_over_https(start_node: StartNode, tmp_path: Path) -> None:
    """Options or variables name the CA and the client certificate. Without a trusted certificate, calls are refused."""
    ca, clients = DevCa(tmp_path / "tls"), DevCa(tmp_path / "clients")
    node = start_node(tls=ca.trust(clients), **ca.flags, tls_client_ca=clients.ca)
    node.call("PUT", "/jobs/enqueue", {"payload": "x" * 100_000})
    named = ["--node", node.url, "--ca", ca.ca, "--cert", clients.cert, "--key", clients.key]
    for command in (["cluster", "status"], ["cluster", "verify"], ["backup", tmp_path / "backup"]):
        done = run(*command, *named)
        assert done.returncode == 0, done.stderr
    variables = {"NODE": node.url, "CA": ca.ca, "CERT": clients.cert, "KEY": clients.key}
    by_variable = subprocess.run(
        [*CQUEUE, "cluster", "status"],
        env=environment(**{f"CQUEUE_{name}": value for name, value in variables.items()}),
        capture_output=True,
        check=False,
        timeout=START_S,
    )
    assert b"leader" in by_variable.stdout
    assert run("inspect", tmp_path / "backup").returncode == 0
    nothing = run("cluster", "status", "--node", node.url, "--ca", ca.ca)
    is_refused(nothing, EXIT_REFUSED, node.url, "certificate required", "--cert", "--key")
    stranger = run("cluster", "status", "--node", node.url, "--ca", ca.ca, "--cert", ca.cert, "--key", ca.key)
    is_refused(stranger, EXIT_REFUSED, "unknown ca")


def test_a_node_with_an_untrusted_certificate_is_refused(start_node: StartNode, tmp_path: Path, wording) -> None:
    """Its CA is unknown, or the certificate is for another name. A call over plain HTTP gets a hint to use https://."""
    ca, other = DevCa(tmp_path / "tls"), DevCa(tmp_path / "other")
    node = start_node(tls=ca.trust(), **ca.flags)
    for arguments in ([], ["--ca", other.ca]):
        done = run("cluster", "status", "--node", node.url, *arguments)
        is_refused(done, EXIT_REFUSED, "--ca", "CQUEUE_CA")
        assert done.stderr.decode() == wording
    by_name = run("cluster", "status", "--node", f"https://127.1:{node.port}", "--ca", ca.ca)
    is_refused(by_name, EXIT_REFUSED, "127.1", "mismatch")
    plain = run("cluster", "status", "--node", f"http://{HOST}:{node.port}")
    is_refused(plain, EXIT_REFUSED, "400", "https://")


@pytest.fixture
def without_hedging(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, a client would ask the plain node too, before the handshake with the other node has failed."""
    monkeypatch.setattr(retry, "HEDGE_S", START_S)


@pytest.mark.usefixtures("without_hedging")
def test_a_client_passes_over_the_wrong_scheme_but_not_over_a_bad_certificate(start_node: StartNode, tmp_path) -> None:
    ca = DevCa(tmp_path / "tls")
    secure, plain = start_node(tls=ca.trust(), **ca.flags), start_node()
    wrong = f"http://{HOST}:{secure.port}", f"https://{HOST}:{plain.port}"
    for job_id, nodes in enumerate([(wrong[0], plain.url), (*wrong, plain.url)], 1):
        with Client(*nodes, ca_file=ca.ca) as client:
            assert client.enqueue().id == job_id
    with Client(plain.url, secure.url, timeout_s=1) as client, pytest.raises(Unavailable, match="certificate"):
        client.enqueue()


@pytest.mark.usefixtures("without_hedging")
def test_the_commands_of_operators_follow_the_same_rule_for_both_schemes(start_node: StartNode, tmp_path) -> None:
    ca = DevCa(tmp_path / "tls")
    secure, plain = start_node(tls=ca.trust(), **ca.flags), start_node()
    nodes = f"http://{HOST}:{secure.port},https://{HOST}:{plain.port},{plain.url}"
    assert run("cluster", "status", "--node", nodes, "--ca", ca.ca).returncode == 0
    assert run("backup", tmp_path / "backup", "--node", nodes, "--ca", ca.ca).returncode == 0
    distrusting = in_process.run("cluster", "status", "--node", f"{plain.url},{secure.url}")
    assert distrusting.exit_code != 0
    assert "certificate" in distrusting.stderr


def test_the_archiver_has_one_client_for_both_addresses_of_a_node() -> None:
    """A client with only the plain address would send its token there after an error of the certificate."""
    nodes = each_node(NodeOptions(("http://a:1", "http://b:1", "https://a:1")))
    assert [node.urls for node in nodes] == [("https://a:1", "http://a:1"), ("http://b:1",)]


def test_https_to_a_node_without_tls_is_refused(start_node: StartNode, wording) -> None:
    """The message suggests http://."""
    node = start_node()
    done = run("cluster", "status", "--node", f"https://{HOST}:{node.port}")
    is_refused(done, EXIT_REFUSED, "http://")
    assert done.stderr.decode() == wording


@contextmanager
def given_server(context: ssl.SSLContext) -> Iterator[int]:
    """A server that attempts one TLS handshake. Yields its port."""
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(ANSWER_S)

        def serve() -> None:
            connection, _ = listener.accept()
            with connection, pytest.raises(ssl.SSLError):
                context.wrap_socket(connection, server_side=True)

        server = Thread(target=serve)
        server.start()
        yield int(listener.getsockname()[1])
        server.join()


@pytest.mark.usefixtures("subprocesses")
def test_a_node_with_an_expired_certificate_is_refused(tmp_path: Path, wording) -> None:
    """No node starts with one, but a certificate may expire while a node runs."""
    authority = Authority(tmp_path)
    files = authority.given_files(HOST, days=(-9, -2))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    with given_server(context) as port:
        done = run("cluster", "status", "--node", f"https://{HOST}:{port}", "--ca", authority.path)
    is_refused(done, EXIT_REFUSED)
    assert done.stderr.decode() == wording


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("option", ["--ca", "--cert"])
def test_an_unusable_ca_or_certificate_file_is_refused(tmp_path: Path, ports: Ports, option: str) -> None:
    """It is missing or is not PEM. The message names the option and the file."""
    url = f"https://{HOST}:{ports.reserve()}"
    (tmp_path / "nonsense.pem").write_text("nonsense")
    for file in (tmp_path / "nothing.pem", tmp_path / "nonsense.pem"):
        done = run("cluster", "status", "--node", url, option, file)
        assert done.returncode == 2
        assert option in done.stderr.decode()
        assert str(file) in done.stderr.decode()
        assert "Traceback" not in done.stderr.decode()
