"""The systemd unit is valid and restrictive, and starts a node with valid options and settings."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Final

import click
import pytest

from cqueue.cli import main
from cqueue.server.node import config, supervisor

ROOT: Final = Path(__file__).parents[2]
DEPLOY: Final = ROOT / "deploy" / "systemd"
EXPOSURE_TENTHS_MAX: Final = 15
"""Of 100, as `systemd-analyze security` counts. What is left is the network, which a node is for."""

systemd = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze on this machine")


def given_directives() -> dict[str, list[str]]:
    """The values of each key of the unit, in their order."""
    directives: dict[str, list[str]] = {}
    for key, value in re.findall(r"^(\w+)=(.*)$", (DEPLOY / "cqueue.service").read_text(), re.MULTILINE):
        directives.setdefault(key, []).append(value)
    return directives


@pytest.mark.usefixtures("subprocesses")
@systemd
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    """`systemd-analyze verify` requires that the program exists, so the test inserts one that does."""
    program = shutil.which("true")
    text = (DEPLOY / "cqueue.service").read_text().replace("/opt/cqueue/bin/cqueue", str(program))
    (tmp_path / "cqueue.service").write_text(text)

    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(tmp_path / "cqueue.service")],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )

    about_the_unit = [line for line in done.stderr.splitlines() if "cqueue.service" in line]
    assert (done.returncode, about_the_unit) == (0, []), done.stderr


@pytest.mark.usefixtures("subprocesses")
@systemd
def test_the_exposure_of_the_unit_is_low() -> None:
    """As `systemd-analyze security` rates it."""
    done = subprocess.run(
        [
            "systemd-analyze",
            "security",
            "--offline=true",
            "--no-pager",
            f"--threshold={EXPOSURE_TENTHS_MAX}",
            str(DEPLOY / "cqueue.service"),
        ],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_unit_starts_an_existing_command() -> None:
    """`cqueue serve`, with existing options."""
    (start,) = given_directives()["ExecStart"]
    program, verb, *arguments = shlex.split(start)
    assert isinstance(main, click.Group)
    command = main.get_command(click.Context(main), verb)
    assert command is not None
    assert program.endswith("/cqueue")
    assert {argument for argument in arguments if argument.startswith("-")} <= {
        option for parameter in command.params for option in parameter.opts
    }


def test_the_stop_timeout_is_longer_than_a_node_takes_to_stop() -> None:
    """After it, systemd kills the node."""
    assert int(given_directives()["TimeoutStopSec"][0]) > supervisor.STOP_S_MAX


def test_a_node_is_restarted_unless_its_settings_are_invalid() -> None:
    """However often it ends."""
    directives = given_directives()
    assert directives["Restart"] == ["always"]
    assert directives["StartLimitIntervalSec"] == ["0"]
    assert directives["RestartPreventExitStatus"] == [str(config.EXIT_CONFIG)]


def test_the_settings_file_is_valid(tmp_path: Path) -> None:
    """It configures a durable cluster node with authentication, whose data directory the unit makes writable."""
    secret = tmp_path / "cluster-secret"
    secret.write_text("0" * config.SECRET_CHARS_MIN)
    copy = tmp_path / "cqueue.toml"
    copy.write_text((DEPLOY / "cqueue.toml").read_text().replace("/etc/cqueue/cluster-secret", str(secret)))

    settings = config.load({"config": str(copy)}, {})

    assert (settings.is_cluster, settings.mode, settings.requires_authentication) == (True, "durable", True)
    assert settings.data_dir == f"/var/lib/{given_directives()['StateDirectory'][0]}"


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(("exit_codes", "expected"), [("69 69 0", 0), ("69 1", 1), (" ".join(["69"] * 20), 1)])
def test_a_missed_backup_follows_the_boot_and_waits_for_the_node(
    tmp_path: Path, exit_codes: str, expected: int
) -> None:
    """The stand-in for `cqueue backup` ends with these codes, one after the other."""
    assert "\nPersistent=true\n" in (DEPLOY / "cqueue-backup.timer").read_text()
    unit = (DEPLOY / "cqueue-backup.service").read_text().replace("\\\n", " ").replace("$$", "$")
    *shell, script = shlex.split(re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)[0])
    stand_ins = f"codes='{exit_codes} '; sleep() {{ :; }}; "
    stand_ins += 'cqueue() { echo "$1"; code=${codes%% *}; codes=${codes#* }; return "$code"; }; '
    command = [*shell, stand_ins + script.replace("/opt/cqueue/bin/", "")]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stdout.split()) == (expected, ["backup"] * len(exit_codes.split()))
