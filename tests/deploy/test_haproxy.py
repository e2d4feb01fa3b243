"""The configuration of HAProxy is valid, and its timeouts fit those of a node."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.node import config
from cqueue.server.web.schemas import fields

CONFIGURATION: Final = Path(__file__).parents[2] / "deploy" / "haproxy" / "haproxy.cfg"


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.skipif(shutil.which("haproxy") is None, reason="no haproxy on this machine")
def test_haproxy_accepts_the_configuration() -> None:
    """`haproxy -c` may only warn that the names of the nodes cannot be resolved here."""
    done = subprocess.run(
        ["haproxy", "-c", "-f", str(CONFIGURATION)], capture_output=True, text=True, check=False, timeout=60
    )
    said = done.stdout + done.stderr
    complaints = [line for line in re.findall(r"\[(?:WARNING|ALERT)\].*", said) if "could not resolve" not in line]
    assert (done.returncode, complaints) == (0, []), said


def test_the_proxy_waits_longer_than_a_node_takes_to_answer() -> None:
    """The longest request waits for a job and then times out. A node closes silent WebSockets before the proxy does."""
    text = CONFIGURATION.read_text().partition("listen health")[0]
    patience_s = {name: int(value) for name, value in re.findall(r"^ +timeout ([\w-]+) (\d+)s$", text, re.MULTILINE)}
    defaults = config.Settings()
    longest_s = fields.WAIT_S_MAX + defaults.request_timeout_s
    assert min(patience_s["client"], patience_s["server"]) > longest_s
    assert patience_s["tunnel"] > 2 * defaults.stream_silence_s
    assert patience_s["http-keep-alive"] <= defaults.keepalive_timeout_s


def test_the_proxy_repeats_no_request_that_a_node_may_have_received() -> None:
    """It tries another node only if it could not connect to the first."""
    assert re.findall(r"^ +retry-on (.+)$", CONFIGURATION.read_text(), re.MULTILINE) == ["conn-failure"]
