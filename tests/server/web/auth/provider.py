"""A stand-in for the two documents of an OpenID provider, on loopback. It counts the downloads of its keys."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.server.web.auth.signing import JWKS, signed


class StandInProvider(ThreadingHTTPServer):
    """published: the ids of its keys. status: of all responses. responds: while it is clear, requests hang."""

    def __init__(self, tls):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.issuer = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.discovery = {
            "issuer": self.issuer,
            "jwks_uri": f"{self.issuer}/keys",
            "authorization_endpoint": f"{self.issuer}/authorize",
            "token_endpoint": "https://tokens.example/token",
        }
        self.published, self.status, self.requests, self.downloads = {"rsa"}, 200, 0, 0
        self.responds = threading.Event()
        self.responds.set()

    def keys(self):
        return [key for key in JWKS if key["kid"] in self.published]

    def token(self, kid="rsa", **claims):
        return signed(kid, **{"iss": self.issuer, **claims})

    def handle_error(self, request, client_address):
        """A node may have given up on the request."""


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        provider = self.server
        provider.requests += 1
        provider.downloads += self.path == "/keys"
        provider.responds.wait()
        body = json.dumps({"keys": provider.keys()} if self.path == "/keys" else provider.discovery).encode()
        self.send_response(provider.status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextmanager
def running_provider(tls=None):
    with StandInProvider(tls) as provider:
        thread = threading.Thread(target=provider.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield provider
        finally:
            provider.responds.set()
            provider.shutdown()
            thread.join()
