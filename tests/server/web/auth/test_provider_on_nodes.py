"""A real node and its OpenID provider: a private CA, a provider that hangs, and restarts during an outage."""

import os
import signal
import ssl

from click.testing import CliRunner

from cqueue import Client
from cqueue.cli import main
from cqueue.server.node.certificates import Authority
from tests.server.web.auth.provider import running_provider
from tests.server.web.auth.signing import AUDIENCE
from tests.server.web.callers import Callers
from tests.support import eventually

MARKER = "ann-private"


def test_a_node_serves_through_an_outage_of_its_provider(start_node, tmp_path, cleanup):
    authority, tls = Authority("private", days=1), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "ca.pem").write_bytes(authority.issued[0])
    (tmp_path / "provider.pem").write_bytes(b"".join(authority.issue(["127.0.0.1"], days=1)))
    tls.load_cert_chain(tmp_path / "provider.pem")
    provider, callers = cleanup.enter_context(running_provider(tls)), Callers(tmp_path)
    monitor = callers.add("monitor", "monitor")
    provider.responds.clear()
    settings = {"jwt_issuer": provider.issuer, "jwt_audience": AUDIENCE, "tokens": str(callers.path), "workers": 1}
    node = start_node(
        variables={"SSL_CERT_FILE": str(tmp_path / "ca.pem")}, data_dir=str(tmp_path / "data"), **settings
    )

    def status_of(token):
        return node.ask("GET", "/whoami", headers={"Authorization": f"Bearer {token}"}).status

    # While the first download hangs, API tokens work, and JWTs get a retry.
    eventually(lambda: provider.requests)
    assert (status_of(monitor), status_of(provider.token())) == (200, 503)
    provider.responds.set()
    eventually(lambda: status_of(provider.token()) == 200)

    # The client's own retries bridge the time until the node has a new key.
    provider.published.add("ec")
    with Client(node.url, token=provider.token("ec", cqueue_roles="producer", cqueue_queues="*")) as client:
        client.enqueue({"to": MARKER}, queue="mail", type="send", tags={"to": MARKER})
    metrics = node.ask("GET", "/metrics", headers=callers.header("monitor")).data
    assert (b'queue="mail"' in metrics, MARKER.encode() in metrics) == (True, False)
    done = CliRunner().invoke(main, ["status", "--check", "--node", node.url], env={"CQUEUE_TOKEN": monitor})
    assert done.exit_code == 0, done.output

    # A new web process, and then a new node, start with the last good keys.
    eventually(lambda: b'"ec"' in (tmp_path / "data" / "provider.json").read_bytes())
    provider.status = 500
    [worker] = node.worker_pids
    os.kill(worker, signal.SIGKILL)
    eventually(lambda: node.worker_pids not in ([], [worker]))
    node.wait_ready()
    assert status_of(provider.token("ec")) == 200
    assert node.stop() == 0
    node.start_ready()
    assert status_of(provider.token("ec")) == 200
