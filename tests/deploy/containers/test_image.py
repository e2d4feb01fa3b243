"""The image and the compose file with one node: size, metadata, privileges and a restart."""

from __future__ import annotations

from typing import Any, Final

import pytest

from tests.deploy.containers.compose import PORT, Node

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]

GROWTH_BYTES_MAX: Final = 60_000_000


def test_the_image_adds_at_most_60_mb_to_its_base(engine: Any, image: str, base_image: str) -> None:
    """It contains neither pip nor setuptools."""
    size, base_size = (engine.images.get(name).attrs["Size"] for name in (image, base_image))

    assert size - base_size <= GROWTH_BYTES_MAX
    listing = engine.containers.run(image, ["/opt/cqueue"], entrypoint=["find"], network_mode="none", remove=True)
    assert [path for path in listing.decode().split() if path.endswith(("/pip", "/site-packages/setuptools"))] == []


def test_the_image_has_labels_a_user_a_health_check_and_a_stop_signal(engine: Any, image: str) -> None:
    """Registries show the labels; engines use the rest."""
    config = engine.images.get(image).attrs["Config"]

    said = {name.removeprefix("org.opencontainers.image.") for name, value in config["Labels"].items() if value}
    assert said == {"title", "description", "licenses", "version", "revision"}
    assert (config["User"], config["StopSignal"]) == ("10001:10001", "SIGTERM")
    assert config["Healthcheck"]["Test"][-1].endswith("healthcheck.py")


def test_a_node_has_no_privileges(node: Node) -> None:
    """No capabilities, a read-only root file system, a user other than root, and a port on 127.0.0.1 only."""
    code, output = node.run("python", "-c", "import os; print(os.getuid(), os.getgid())")
    assert (code, output.split()) == (0, ["10001", "10001"])
    code, output = node.run("grep", "-E", "^(CapPrm|CapEff|CapBnd|NoNewPrivs):", "/proc/self/status")
    none = "0" * 16
    assert dict(line.split() for line in output.splitlines()) == {
        "CapPrm:": none,
        "CapEff:": none,
        "CapBnd:": none,
        "NoNewPrivs:": "1",
    }
    for place in ("/", "/opt/cqueue", "/etc/cqueue", "/usr/local"):
        code, output = node.run("touch", f"{place}/written")
        assert code != 0, place
    assert node.run("touch", "/tmp/written", "/var/lib/cqueue/written")[0] == 0  # noqa: S108 - the container's own
    assert {binding["HostIp"] for binding in node.container.attrs["NetworkSettings"]["Ports"][PORT]} == {"127.0.0.1"}


def test_a_node_keeps_its_jobs_after_a_restart(node: Node) -> None:
    """SIGTERM ends it with exit code 0 within the grace period."""
    assert node.ask("PUT", "/jobs/enqueue", {"payload": {"to": "ada"}}).body == {"id": 1}
    told = node.ask("GET", "/jobs/1").data

    assert node.stop() == 0
    node.start()
    node.wait_ready()

    assert node.ask("GET", "/jobs/1").data == told
    assert node.ask("PUT", "/jobs/enqueue").body == {"id": 2}
