"""Help and version output, the banner of `cqueue serve`, and invalid options."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import fields
from pathlib import Path

import pytest

from cqueue import __version__
from cqueue.server.node.config import Settings, flag_of, variable_of
from tests.harness.fixtures import StartCommand
from tests.harness.processes import CQUEUE, HOST, START_S, Command, Ports, environment
from tests.support import eventually

SCRIPT = str(Path(sys.executable).with_name("cqueue"))


def said(arguments: Sequence[str]) -> str:
    """The stdout of a command, which has to succeed without output on stderr."""
    done = subprocess.run(arguments, env=environment(), capture_output=True, text=True, check=False, timeout=START_S)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("arguments", [["version"], ["--version"], ["-V"]])
def test_the_version_is_printed(arguments: Sequence[str]) -> None:
    """As the last word on stdout, for people and scripts."""
    assert said([*CQUEUE, *arguments]).split()[-1] == __version__


@pytest.mark.usefixtures("subprocesses")
def test_help_shows_how_to_start_a_node_and_enqueue_a_job() -> None:
    """`cqueue --help` lists the commands and has a curl example."""
    text = said([SCRIPT, "--help"])

    for word in ("serve", "dev", "version", "curl -X PUT localhost:3000/jobs/enqueue"):
        assert word in text


@pytest.mark.usefixtures("subprocesses")
def test_help_of_serve_shows_every_setting_with_its_variable() -> None:
    """Each field of the settings has a flag, and the help names its environment variable."""
    text = said([*CQUEUE, "serve", "-h"])

    for spec in fields(Settings):
        assert f"{flag_of(spec.name)} " in text
        assert variable_of(spec.name) in text
    assert "--config" in text


@pytest.mark.usefixtures("subprocesses")
def test_an_unknown_option_exits_with_code_2() -> None:
    """The message on stderr names the option, without a traceback."""
    done = subprocess.run(
        [*CQUEUE, "serve", "--prot", "1"], env=environment(), capture_output=True, text=True, check=False, timeout=60
    )

    assert done.returncode == 2
    assert "--prot" in done.stderr
    assert "Traceback" not in done.stderr
    assert done.stdout == ""


@pytest.mark.parametrize("command", [[SCRIPT], ["env", *CQUEUE]], ids=["script", "module"])
def test_the_banner_shows_the_address_the_mode_and_the_docs(
    start_command: StartCommand, ports: Ports, command: Sequence[str], wording
) -> None:
    """Whether the node is started as a script or as a module; its address comes from the environment here.

    `env` keeps the module from being started in a preloaded process.
    """
    port = ports.reserve()

    serving = start_command([*command, "serve"], {"CFQUEUE_PORT": str(port), "CQUEUE_ADDR": HOST})
    eventually(lambda: "/docs\n" in serving.log, within_s=START_S)

    banner = [line for line in serving.log.splitlines() if f"http://localhost:{port}" in line]
    assert [line.replace(str(port), "<port>") for line in banner] == wording
    assert serving.stop() == 0
    _is_clean(serving)


def test_settings_without_a_command_start_a_node(start_command: StartCommand, ports: Ports) -> None:
    """`cqueue --port N` is short for `cqueue serve --port N`."""
    port = ports.reserve()
    serving = start_command([*CQUEUE, "--addr", "localhost", "--port", str(port), "--log-level", "info"])
    eventually(lambda: f"http://localhost:{port} " in serving.log, within_s=START_S)
    assert serving.stop() == 0


def test_port_0_selects_a_free_port(start_command: StartCommand) -> None:
    """The banner shows the selected port."""
    serving = start_command([*CQUEUE, "serve", "--port", "0"])
    eventually(lambda: "/docs\n" in serving.log, within_s=START_S)

    assert "http://localhost:" in serving.log
    assert "localhost:0 " not in serving.log
    assert serving.stop() == 0
    _is_clean(serving)


def _is_clean(command: Command) -> None:
    command.wait_gone()
    assert "Traceback" not in command.log


@pytest.mark.usefixtures("subprocesses")
def test_a_boolean_setting_is_a_flag_without_a_value() -> None:
    """The help of `--insecure` also shows its variable and its default."""
    done = subprocess.run([*CQUEUE, "serve", "--help"], env=environment(), capture_output=True, text=True, check=True)
    assert re.search(r"--insecure {2,}\S", done.stdout)
    assert "CQUEUE_INSECURE; default: off" in " ".join(done.stdout.split())
