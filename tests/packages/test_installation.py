"""Installs cqueue-client and cqueue-server as users do, and runs them. `make test-package` runs this."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import pytest

from cqueue import __version__, testing
from tests.packages.conftest import CreateEnvironment
from tests.packages.environments import EVERYTHING, ROOT, Environment, build, copy_sources, interpreters

pytestmark = [pytest.mark.package, pytest.mark.timeout(900)]

INTERPRETERS: Final = interpreters()
KINDS: Final = ("wheel", "sdist", "git")
PASSWORD: Final = "in-no-file-name"  # noqa: S105 - of a repository on this machine
SERVER_LIBRARIES: Final = ("flask", "gunicorn", "gevent", "pysyncobj", "cryptography", "jwt")
PROGRAM: Final = """
import sys
from cqueue import Client
with Client(sys.argv[1]) as client:
    client.enqueue({"to": "ada"}, queue="mail")
    job = client.dequeue(queue="mail")
    print(client.conclude(job, result="sent").status)
"""
BOTH_RUN: Final = (
    "import cqueue.server.node.supervisor, cqueue.server.web.serving.app, cqueue.server.replica.event_loop,"
    " cqueue.client.sync_client"
)

each_python = pytest.mark.parametrize("python", INTERPRETERS.values(), ids=INTERPRETERS.keys())


class Sources(NamedTuple):
    """Where to install from. dist: a folder with wheels and source distributions. repository: the URL of a clone."""

    dist: Path
    repository: str

    def arguments(self, kind: str, distribution: str) -> list[str | Path]:
        """The arguments with which pip installs a distribution of this kind."""
        if kind == "git":
            folder = "#subdirectory=packages/client" if distribution == "cqueue-client" else ""
            return [f"git+{self.repository}{folder}"]
        (file,) = self.dist.glob(distribution.replace("-", "_") + ("*.whl" if kind == "wheel" else "*.tar.gz"))
        return ["--find-links", self.dist, file]


@pytest.fixture(scope="module")
def sources(dist: Path, repository: str) -> Sources:
    """Of this tree."""
    return Sources(dist, repository)


@pytest.fixture(scope="module")
def node() -> Iterator[str]:
    """The address of a node in this process."""
    with testing.queue() as queue:
        yield queue.address


def work_off(environment: Environment, node: str) -> None:
    """Enqueue a job and have `cqueue work` run a program for it."""
    job = environment.run("cqueue", "enqueue", "--queue", "files", '"text"', CQUEUE_NODE=node).strip()
    environment.run("cqueue", "work", "--queue", "files", "--until-empty", "--", "cat", CQUEUE_NODE=node)
    shown = json.loads(environment.run("cqueue", "show", "--json", job, CQUEUE_NODE=node))
    assert (shown["status"], shown["result"]) == ("CONCLUDED", "text")


@each_python
def test_the_client_works_without_the_server(
    create_environment: CreateEnvironment, sources: Sources, python: str, node: str
) -> None:
    """From a wheel, a source distribution and a git URL."""
    environment = create_environment(python)
    for kind in KINDS:
        environment.install("--force-reinstall", "--no-deps", *sources.arguments(kind, "cqueue-client"))
        environment.install("--find-links", sources.dist, "cqueue-client")
        assert environment.run("python", "-c", PROGRAM, node).strip() == "CONCLUDED"
    found = f"from importlib.util import find_spec; print([each for each in {SERVER_LIBRARIES} if find_spec(each)])"
    assert environment.run("python", "-c", found).strip() == "[]"
    work_off(environment, node)


def test_without_the_server_the_fixture_says_what_to_install(create_environment, sources, tmp_path) -> None:
    environment = create_environment(sys.executable)
    environment.install("--find-links", sources.dist, "cqueue-client", "pytest")
    test = tmp_path / "test_shop.py"
    test.write_text("def test_shop(cqueue_queue): pass")
    program = f"import pytest; pytest.main([{str(test)!r}])"
    assert "cqueue-server==" in environment.run("python", "-c", program, PATH=str(environment.programs))


def test_the_fixture_works_with_a_server_in_another_environment(create_environment, sources, tmp_path) -> None:
    environment = create_environment(sys.executable)
    environment.install("--find-links", sources.dist, "cqueue-client", "pytest")
    test = tmp_path / "test_shop.py"
    test.write_text("def test_shop(cqueue_queue): assert cqueue_queue.enqueue().id == 1")
    program = f"import os, pytest; os.environ['PATH'] = {sys.prefix!r} + '/bin'; pytest.main([{str(test)!r}])"
    assert "1 passed" in environment.run("python", "-c", program)


@each_python
def test_the_server_serves_and_has_the_client(
    create_environment: CreateEnvironment, sources: Sources, python: str
) -> None:
    """From a wheel, a source distribution and a git URL. One argument installs both."""
    environment = create_environment(python)
    for kind in KINDS:
        environment.install(*sources.arguments(kind, "cqueue-server"))
        environment.pip("check")
        with environment.serve() as url:
            assert environment.run("python", "-c", PROGRAM, url).strip() == "CONCLUDED"
            work_off(environment, url)
        environment.pip("uninstall", "--yes", "cqueue-server", "cqueue-client")


def test_an_old_pip_installs_everything_from_a_checkout_and_from_a_url_with_a_password(
    create_environment: CreateEnvironment, repository: str
) -> None:
    """With one argument. It keeps no password."""
    environment = given_libraries(create_environment())
    environment.add_own_pip()
    folder = urlsplit(repository).path
    environment.run("pip", "install", folder)
    environment.run("python", "-c", BOTH_RUN)
    environment.run("pip", "uninstall", "--yes", "cqueue-client")

    with protected(Path(folder), PASSWORD) as address:
        environment.run("pip", "install", f"git+http://ada:{PASSWORD}@{address}/.git")
    environment.pip("check")
    environment.run("python", "-c", BOTH_RUN)
    kept = [path for path in environment.folder.rglob("cqueue_client-*.dist-info/*") if path.is_file()]
    assert kept
    assert not [path for path in kept if PASSWORD in path.read_text()]


@contextmanager
def protected(repository: Path, password: str) -> Iterator[str]:
    """Serve a repository over HTTP to those who have the password of ada; yields host and port."""
    subprocess.run(["git", "-C", str(repository), "update-server-info"], check=True, timeout=60)
    expected = "Basic " + b64encode(f"ada:{password}".encode()).decode()

    class Handler(SimpleHTTPRequestHandler):
        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments, directory=str(repository))

        def do_GET(self) -> None:
            if self.headers["Authorization"] == expected:
                super().do_GET()
                return
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Basic realm="git"')
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_the_client_fits_beside_other_versions_of_the_servers_libraries(
    create_environment: CreateEnvironment, dist: Path, node: str
) -> None:
    """Those that an application may have pinned; cqueue-server needs others."""
    environment = create_environment()
    pinned = ("gunicorn==23.*", "flask==2.3.*", "click==8.1.*")
    environment.install("--find-links", dist, "cqueue-client[stream,cli]", *pinned)
    environment.pip("check")
    assert environment.run("python", "-c", PROGRAM, node).strip() == "CONCLUDED"
    work_off(environment, node)


# -- one after the other, with pip -----------------------------------------------------------------


def given_libraries(environment: Environment) -> Environment:
    """The environment with all libraries, so that pip has to install only distributions of cqueue."""
    environment.install("--no-deps", "--require-hashes", "-r", ROOT / "requirements" / "run.txt")
    return environment


def pip_install(environment: Environment, dist: Path, *arguments: str) -> None:
    """Install from a folder alone."""
    environment.pip("install", "--no-index", "--find-links", dist, *arguments)


def version_of(environment: Environment) -> str:
    """The version that the command prints."""
    return environment.run("cqueue", "version").strip()


def test_each_distribution_can_be_installed_and_removed_beside_the_other(
    create_environment: CreateEnvironment, dist: Path
) -> None:
    """While `pip check` finds nothing missing, what is installed works."""
    environment = given_libraries(create_environment())
    pip_install(environment, dist, "cqueue-client")
    pip_install(environment, dist, "cqueue-server")
    environment.run("python", "-c", BOTH_RUN)

    environment.pip("uninstall", "--yes", "cqueue-server")
    environment.pip("check")
    environment.run("python", "-c", "from cqueue import Client, Worker")
    assert "Needs cqueue-server" in environment.run("cqueue", "--help")

    pip_install(environment, dist, "cqueue-server")
    pip_install(environment, dist, "--force-reinstall", "--no-deps", "cqueue-client")
    environment.run("python", "-c", BOTH_RUN)

    environment.pip("uninstall", "--yes", "cqueue-client")
    assert "requires cqueue-client, which is not installed" in environment.pip("check", check=False)
    pip_install(environment, dist, "cqueue-client")
    environment.pip("check")
    environment.run("python", "-c", BOTH_RUN)


def test_an_upgrade_of_the_server_upgrades_the_client(
    create_environment: CreateEnvironment, dist: Path, older_dist: Path
) -> None:
    """After an upgrade of the client alone, a node does not start, and says how to go on."""
    environment = given_libraries(create_environment())
    pip_install(environment, older_dist, "cqueue-server")
    assert version_of(environment) == "0.0.1"

    pip_install(environment, dist, "--upgrade", "cqueue-client")
    assert version_of(environment) == __version__
    said = environment.run("cqueue", "serve", check=False)
    remedy = f"cqueue-server=={__version__}"
    assert (said.count("\n"), "0.0.1" in said, remedy in said) == (1, True, True)

    pip_install(environment, dist, remedy)
    environment.pip("check")
    environment.run("python", "-c", BOTH_RUN)

    pip_install(environment, older_dist, "cqueue-server==0.0.1")
    assert version_of(environment) == "0.0.1"
    pip_install(environment, dist, "--upgrade", "cqueue-server")
    assert version_of(environment) == __version__
    environment.pip("check")


def test_what_a_repository_installs_and_the_published_distributions_replace_each_other(
    create_environment: CreateEnvironment, dist: Path, tmp_path: Path
) -> None:
    """In any order: no removal takes files that another distribution needs."""
    build(ROOT / EVERYTHING, tmp_path / "everything", "wheel")
    (everything,) = (tmp_path / "everything").iterdir()
    environment = given_libraries(create_environment())
    pip_install(environment, dist, "cqueue-client")
    environment.pip("install", "--no-deps", everything)
    environment.run("python", "-c", BOTH_RUN)
    pip_install(environment, dist, "cqueue-client", "cqueue-server")
    environment.pip("check")
    environment.run("python", "-c", BOTH_RUN)

    environment.pip("uninstall", "--yes", "cqueue-server")
    environment.pip("check")
    environment.run("python", "-c", "from cqueue import Client, Worker")
    assert "cqueue-server==" in environment.run("cqueue", "serve", check=False)

    environment.pip("install", "--no-deps", "--force-reinstall", everything)
    environment.run("python", "-c", BOTH_RUN)
    pip_install(environment, dist, "--force-reinstall", "--no-deps", "cqueue-client")
    assert "cqueue-server==" in environment.run("cqueue", "serve", check=False)


# -- from the former distribution `cqueue` ---------------------------------------------------------

FORMER: Final = """
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"
[project]
name = "cqueue"
version = "0.2.0"
[project.scripts]
cqueue = "cqueue.cli:main"
[project.entry-points.pytest11]
"cqueue.pytest_plugin" = "cqueue.pytest_plugin"
[tool.hatch.build.targets.wheel]
packages = ["cqueue"]
"""
"""It had all files and the command."""


@pytest.fixture
def former(create_environment: CreateEnvironment, tmp_path: Path) -> Environment:
    """An environment with the former distribution."""
    source = tmp_path / "former"
    source.mkdir()
    copy_sources(source)
    (source / "pyproject.toml").write_text(FORMER)
    build(source, source / "dist", "wheel")
    environment = given_libraries(create_environment())
    pip_install(environment, source / "dist", "cqueue")
    shutil.rmtree(source)
    return environment


def test_the_former_distribution_is_replaced_by_uninstalling_it_first(former: Environment, dist: Path) -> None:
    """As docs/get-started/installation.md describes."""
    former.pip("uninstall", "--yes", "cqueue")
    pip_install(former, dist, "cqueue-server")
    former.pip("check")
    former.run("python", "-c", BOTH_RUN)
    assert version_of(former) == __version__


def test_a_late_removal_of_the_former_distribution_can_be_repaired(former: Environment, dist: Path) -> None:
    """Installed over it, the new ones work. Its removal then deletes their files, until they are installed again."""
    pip_install(former, dist, "cqueue-server")
    former.run("python", "-c", BOTH_RUN)

    former.pip("uninstall", "--yes", "cqueue")
    pip_install(former, dist, "--force-reinstall", "--no-deps", "cqueue-client", "cqueue-server")
    former.pip("check")
    former.run("python", "-c", BOTH_RUN)
    assert version_of(former) == __version__


def test_the_editable_installation_of_a_checkout_has_both(create_environment: CreateEnvironment) -> None:
    """`make venv` installs it so."""
    environment = given_libraries(create_environment())
    environment.install("--no-deps", "-e", ROOT)
    environment.pip("check")
    found = environment.run("python", "-c", f"{BOTH_RUN}; print(cqueue.__file__)").strip()
    assert Path(found) == ROOT / "cqueue" / "__init__.py"
