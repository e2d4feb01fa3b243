"""What each distribution contains and requires. Nothing is installed."""

from __future__ import annotations

import zipfile
from email import message_from_bytes
from email.message import Message
from pathlib import Path

import click
import pytest

from cqueue import __version__
from cqueue.cli import command, main
from tests.cli.running import run
from tests.packages.environments import CLIENT, EVERYTHING, ROOT, SERVER, build, project


@pytest.fixture(scope="module")
def wheels(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> dict[str, zipfile.ZipFile]:
    """Both wheels, built from this tree, by the name of their distribution."""
    target = tmp_path_factory.mktemp("wheels")
    for folder in (CLIENT, SERVER):
        build(ROOT / folder, target, "wheel")
    return {path.name.partition("-")[0].replace("_", "-"): zipfile.ZipFile(path) for path in target.iterdir()}


def metadata_of(wheel: zipfile.ZipFile) -> Message:
    """The core metadata of a wheel."""
    (name,) = (name for name in wheel.namelist() if name.endswith(".dist-info/METADATA"))
    return message_from_bytes(wheel.read(name))


def test_every_file_is_in_exactly_one_distribution(wheels: dict[str, zipfile.ZipFile]) -> None:
    """So neither removes files of the other when it is uninstalled or upgraded."""
    files = [name for wheel in wheels.values() for name in wheel.namelist() if ".dist-info/" not in name]
    tree = [path.relative_to(ROOT) for path in (ROOT / "cqueue").rglob("*") if path.is_file()]
    tree += [Path("_cqueue_kombu.py"), Path("cqueue_kombu.pth")]
    assert sorted(files) == sorted(map(str, (path for path in tree if "__pycache__" not in path.parts)))


def test_the_server_requires_the_client_of_its_version(wheels: dict[str, zipfile.ZipFile]) -> None:
    """And the libraries of all its extras, except OpenTelemetry, psycopg and pydantic-ai."""
    client, server = metadata_of(wheels["cqueue-client"]), metadata_of(wheels["cqueue-server"])
    assert client["Version"] == server["Version"] == __version__
    required = server.get_all("Requires-Dist", [])
    assert f"cqueue-client=={__version__}" in required
    extras = [each.partition(";")[0] for each in client.get_all("Requires-Dist", []) if "extra ==" in each]
    assert {*extras} - {*required} == {"opentelemetry-api>=1.38", "psycopg[binary]>=3.2.10", "pydantic-ai-slim>=2.79"}


def test_what_pip_installs_from_a_repository_is_a_client_with_everything(
    wheels: dict[str, zipfile.ZipFile], tmp_path: Path
) -> None:
    """It requires no other distribution of this project, and has every extra of the client."""
    build(ROOT / EVERYTHING, tmp_path, "wheel")
    with zipfile.ZipFile(*tmp_path.iterdir()) as wheel:
        files = {name for name in wheel.namelist() if ".dist-info/" not in name}
        everything = metadata_of(wheel)
    assert files == {name for each in wheels.values() for name in each.namelist() if ".dist-info/" not in name}
    client, server = metadata_of(wheels["cqueue-client"]), metadata_of(wheels["cqueue-server"])
    assert (everything["Name"], everything["Version"]) == ("cqueue-client", f"{__version__}+server")
    assert everything.get_all("Provides-Extra") == client.get_all("Provides-Extra")
    required = {each for each in everything.get_all("Requires-Dist", []) if "extra ==" not in each}
    assert required == {*server.get_all("Requires-Dist", [])} - {f"cqueue-client=={__version__}"}


def test_no_metadata_names_an_address(wheels: dict[str, zipfile.ZipFile]) -> None:
    """The project does not know where it is published."""
    for wheel in wheels.values():
        metadata = metadata_of(wheel)
        assert metadata.get_all("Project-URL") is None
        assert "://" not in str(metadata.get_payload())


def test_all_are_for_the_same_python_versions_and_have_the_same_licence() -> None:
    """The licence is a copy, as a source distribution cannot contain a link to it."""
    everything = project(EVERYTHING)
    for folder in (CLIENT, SERVER):
        part = project(folder)
        assert part["requires-python"] == everything["requires-python"]
        versions = [{each for each in one["classifiers"] if " :: Python :: " in each} for one in (part, everything)]
        assert versions[0] == versions[1]
        assert (ROOT / folder / "LICENSE").read_bytes() == (ROOT / "LICENSE").read_bytes()


def test_commands_of_the_server_say_what_to_install(monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """In one line, whatever their arguments are. `cqueue --port` is short for `cqueue serve --port`."""
    assert {*main.list_commands(click.Context(main))} > command.SERVER_COMMANDS
    monkeypatch.setattr(command, "find_spec", lambda _name: None)

    remedy = f"cqueue-server=={__version__}"
    for words in (["serve", "--port", "4000"], ["--port", "4000"], ["token", "new", "--help"]):
        done = run(*words)
        assert (done, remedy in done.stderr) == ((2, "", wording), True)
    done = run("cluster", "bootstrap", "--force", "--data-dir", Path("/nowhere"))
    assert (done, remedy in done.stderr) == ((2, "", wording), True)
    assert run("--version").stdout == f"cqueue {__version__}\n"
    assert [line for line in run("--help").stdout.splitlines() if line.startswith("  serve ")] == wording


def test_a_node_does_not_start_with_a_client_of_another_version(monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """That is the state after an upgrade of the client alone."""
    installed = {"cqueue-server": "0.1", "cqueue-client": "0.2"}
    monkeypatch.setattr("importlib.metadata.version", installed.get)
    done = run("serve", "--port", "not a port")
    assert done.exit_code == 2
    assert done.stderr == wording

    installed["cqueue-client"] = "0.2+server"  # from a repository: its files have replaced those of the server
    assert "not a port" in run("serve", "--port", "not a port").stderr
