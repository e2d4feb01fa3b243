"""The README's two commands, in a container that has only Python and make."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import pytest

from tests.deploy.containers.conftest import Build
from tests.harness.processes import Ports
from tests.support import eventually
from tools.releases import export

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]

DOCKERFILE: Final = """\
FROM {base}
RUN apt-get update && apt-get install -y --no-install-recommends make
COPY . /cqueue
WORKDIR /cqueue
"""
READY_S: Final = 600
"""It installs all that cqueue needs; most of that is the registry's time."""
CURL: Final = """\
import sys, urllib.request
request = urllib.request.Request(sys.argv[1], method="PUT")
print(urllib.request.urlopen(request).read().decode())
"""


@pytest.fixture
def checkout_image(build: Build, base_image: str, tmp_path: Path) -> str:
    """An image with make and a fresh checkout."""
    checkout = export("HEAD", tmp_path)
    (checkout / "Dockerfile").write_text(DOCKERFILE.format(base=base_image))
    (checkout / ".dockerignore").unlink()
    return build(checkout, "cqueue:newcomer")


def test_two_commands_start_a_node_and_enqueue_a_job(
    engine: Any, checkout_image: str, build_network: str | None, ports: Ports
) -> None:
    """`make run` in a fresh checkout, then a request. Python sends it, as the container has no curl."""
    port = ports.reserve()
    container = engine.containers.run(
        checkout_image, ["make", "run"], environment={"CQUEUE_PORT": port}, network_mode=build_network, detach=True
    )
    try:
        # Each request starts a process in the container, so it is not repeated while `make` installs.
        eventually(lambda: b"serves http" in container.logs(), within_s=READY_S)
        first_job = ["python", "-c", CURL, f"http://localhost:{port}/jobs/enqueue"]
        answer = eventually(
            lambda: (done := container.exec_run(first_job)).exit_code == 0 and done.output, within_s=READY_S
        )
        assert answer.decode().strip() == '{"id":1}'
    finally:
        container.remove(force=True)
