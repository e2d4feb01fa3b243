"""Runs nginx and HAProxy with the files in deploy/."""

from __future__ import annotations

import re
from pathlib import Path

import urllib3

from tests.support import eventually

ROOT = Path(__file__).parents[2]


def with_servers(text: str, servers: list[str]) -> str:
    """Repeat each line of a configuration about the first node for all `servers`, and drop those about the others."""

    def lines_like(first: re.Match[str]) -> str:
        lines = [first[0].replace("node1:3000", server) for server in servers]
        return "".join(line.replace("node1", f"node{number}") for number, line in enumerate(lines, 1))

    return re.sub(r".*node1:3000.*\n", lines_like, re.sub(r".*node[23]:3000.*\n", "", text))


def nginx(directory: Path, port: int, servers: list[str]) -> list[str]:
    """The command for nginx with the configuration in deploy/."""
    text = with_servers((ROOT / "deploy" / "nginx" / "cqueue.conf").read_text(), servers)
    text = text.replace("listen 3000", f"listen 127.0.0.1:{port}")
    # Only root may create the default folders for temporary files.
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    folders = " ".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    path = directory / "nginx.conf"
    path.write_text(
        f"daemon off; pid {directory}/pid; error_log stderr; events {{}} http {{ access_log off; {folders} {text} }}"
    )
    return ["nginx", "-p", str(directory), "-c", str(path)]


def haproxy(directory: Path, port: int, servers: list[str]) -> list[str]:
    """The command for HAProxy with the configuration in deploy/."""
    text = (ROOT / "deploy" / "haproxy" / "haproxy.cfg").read_text()
    text = with_servers(text, servers).replace("bind :3000", f"bind 127.0.0.1:{port}")
    text = re.sub(r"127\.0\.0\.1(:| port )3099\b", rf"127.0.0.2\g<1>{port}", text)
    text = text.replace("maxconn 20000", "maxconn 400")  # it needs two files for each
    path = directory / "haproxy.cfg"
    path.write_text(text)
    return ["haproxy", "-f", str(path)]


def wait_ready(port: int) -> None:
    """Wait until the proxy on this port reaches a node."""
    eventually(
        lambda: urllib3.request("GET", f"http://127.0.0.1:{port}/readyz", retries=False).status == 200,
        ignoring=urllib3.exceptions.HTTPError,
    )
