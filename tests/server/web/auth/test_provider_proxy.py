"""A real node reaches its provider directly or through a proxy, and accepts the tokens of large organisations."""

import select
import socket
import ssl
import threading
from base64 import b64encode
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import UUID

import pytest

from tests.cli.running import run
from tests.server.web.auth.provider import running_provider
from tests.support import eventually

GROUPS = [str(UUID(int=number)) for number in range(200)]
ROLES = {GROUPS[-1]: "viewer", "nested": "producer", "dotted": "consumer"}


class Tunnel(BaseHTTPRequestHandler):
    """Connects every caller to the provider, and notes its credentials."""

    def do_CONNECT(self):
        self.server.callers.add(self.headers["Proxy-Authorization"])
        self.send_response_only(200)
        self.end_headers()
        with socket.create_connection(self.server.target) as far, suppress(OSError):
            other = {far: self.connection, self.connection: far}
            while data := (ready := select.select(other, [], [])[0][0]).recv(65_536):
                other[ready].sendall(data)


@pytest.mark.parametrize("firewall", ["none", "refuses", "is silent"])
def test_the_keys_arrive_if_the_proxy_or_the_direct_way_works(start_node, tmp_path, cleanup, firewall):
    assert run("tls", "dev-ca", tmp_path / "tls", "--host", "localhost,127.0.0.1").exit_code == 0
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "tls/localhost.pem", tmp_path / "tls/localhost.key")
    provider = cleanup.enter_context(running_provider(tls))
    proxy = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Tunnel))
    proxy.target, proxy.callers = provider.server_address, set()
    threading.Thread(target=proxy.serve_forever, args=(0.005,)).start()
    cleanup.callback(proxy.shutdown)
    wall = cleanup.enter_context(socket.socket())
    wall.bind(("127.0.0.1", 0))
    if firewall == "is silent":
        wall.listen()
    if firewall == "none":
        proxy.target = wall.getsockname()
    else:
        provider.issuer = f"https://127.0.0.1:{wall.getsockname()[1]}"
        provider.discovery |= {"issuer": provider.issuer, "jwks_uri": f"{provider.issuer}/keys"}

    tokens = tmp_path / "tokens.toml"
    tokens.touch(0o600)
    tokens.write_text("".join(f'[[group]]\nname="{name}"\nroles=["{ROLES[name]}"]\nqueues=["*"]\n' for name in ROLES))
    variables = {"https_proxy": f"http://node:p%40ss@127.0.0.1:{proxy.server_port}", "no_proxy": ""}
    node = start_node(
        variables=variables | {"SSL_CERT_FILE": str(tmp_path / "tls/ca.pem")},
        tokens=str(tokens),
        jwt_issuer=provider.issuer,
        oidc_client_id="page",
        jwt_groups_claim="groups,realm.roles,https://shop.example/roles",
    )
    claims = {"groups": GROUPS, "realm": {"roles": ["nested"]}, "https://shop.example/roles": "dotted"}
    node.client.token = provider.token(aud="page", cqueue_roles=[], **claims)
    assert set(eventually(lambda: node.ask("GET", "/whoami").body.get("roles"))) == set(ROLES.values())
    assert firewall == "none" or proxy.callers == {f"Basic {b64encode(b'node:p@ss').decode()}"}
