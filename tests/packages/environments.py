"""Builds both distributions, and installs them into virtual environments outside the checkout."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from tests.support import do_without, eventually

ROOT: Final = Path(__file__).parents[2]
CLIENT: Final = Path("packages", "client")
SERVER: Final = Path("packages", "server")
EVERYTHING: Final = Path()
"""What pip installs from a checkout or a git URL."""
SOURCES: Final = ("cqueue", "packages", "docs", "pyproject.toml", "LICENSE")
"""What they are built from."""
UV: Final = (Path(sys.executable).parent / "uv", "pip")
PIP: Final = Path(sysconfig.get_path("purelib"), "pip", "__pip-runner__.py")
"""Runs this environment's pip in any other. `pip --python` starts this script too, but only after it has loaded pip."""
GIT_AUTHOR: Final = ("-c", "user.name=test", "-c", "user.email=test@example.org")
COMMAND_S: Final = 300
START_S: Final = 120


def project(folder: Path) -> dict[str, Any]:
    """The table `project` of a pyproject.toml."""
    found: dict[str, Any] = tomllib.loads((ROOT / folder / "pyproject.toml").read_text())["project"]
    return found


def interpreters() -> dict[str, str]:
    """{version: program}: this interpreter, and the newest version that the classifiers name. "": it is missing."""
    this = f"{sys.version_info.major}.{sys.version_info.minor}"
    newest = re.findall(r"Python :: (3\.\d+)", str(project(EVERYTHING)["classifiers"]))[-1]
    return {newest: _interpreter(newest), this: sys.executable}


def _interpreter(version: str) -> str:
    name = f"python{version}"
    # `make test-package` installs it where it is missing. A program that pyenv puts into the path may not work.
    installed = map(str, ROOT.glob(f".sdks/python/*/bin/{name}"))
    for program in filter(None, (shutil.which(name), *installed)):
        if subprocess.run([program, "--version"], capture_output=True, check=False, timeout=60).returncode == 0:
            return program
    return ""


def copy_sources(target: Path, version: str | None = None) -> Path:
    """Copy the sources into an empty folder, as another version if one is given; returns the folder."""
    for name in SOURCES:
        if (ROOT / name).is_dir():
            ignored = shutil.ignore_patterns("__pycache__", "images")
            shutil.copytree(ROOT / name, target / name, symlinks=True, ignore=ignored)
        else:
            shutil.copy(ROOT / name, target / name)
    if version is not None:
        module = target / "cqueue" / "__init__.py"
        module.write_text(re.sub(r'(?m)^__version__ = ".+"$', f'__version__ = "{version}"', module.read_text()))
    return target


def build(source: Path, target: Path, *kinds: str) -> None:
    """Build a project into a folder, with the build tools of the development environment."""
    chosen = [part for kind in kinds for part in ("-t", kind)]
    command = [sys.executable, "-m", "hatchling", "build", "-d", str(target), *chosen]
    subprocess.run(command, cwd=source, check=True, capture_output=True, timeout=COMMAND_S)


class Environment:
    """A virtual environment. folder: where its programs run, which is outside the checkout."""

    def __init__(self, folder: Path, python: str) -> None:
        if not python:
            do_without("the newest Python is missing (`make test-package` installs it)")
        self.folder = folder
        self.programs = folder / "environment" / "bin"
        self.python = self.programs / "python"
        self.variables = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("CQUEUE_", "PYTHON", "VIRTUAL_ENV"))
        } | {"XDG_CONFIG_HOME": str(folder), "PIP_COMPILE": "no"}  # pip would compile each module at each install
        self._run(python, "-m", "venv", "--without-pip", str(folder / "environment"))

    def install(self, *arguments: str | Path) -> None:
        """Install with uv, or with pip where uv fails: it does not read pip's configuration."""
        # uv would take an earlier build of the same version from its cache.
        anew = ("--refresh-package", "cqueue-client", "--refresh-package", "cqueue-server")
        if self._run(*UV, "install", "--quiet", *anew, "--python", self.python, *arguments, check=False).returncode:
            self.pip("install", *arguments)

    def pip(self, command: str, *arguments: str | Path, check: bool = True) -> str:
        """Run the pip of the development environment for this one; returns its output."""
        return self._run(self.python, PIP, "--disable-pip-version-check", command, *arguments, check=check).stdout

    def add_own_pip(self) -> None:
        """Install the pip that comes with Python, which may be old."""
        self.run("python", "-m", "ensurepip", "--default-pip")

    def run(self, program: str, *arguments: str | Path, check: bool = True, **variables: str) -> str:
        """Run a program of the environment. Returns its output, stderr first, or its last part if it fails."""
        done = self._run(self.programs / program, *arguments, check=check, **variables)
        return done.stderr + done.stdout

    def _run(self, *command: str | Path, check: bool = True, **variables: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [str(part) for part in command],
            cwd=self.folder,
            env=self.variables | variables,
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_S,
        )
        assert not check or done.returncode == 0, f"{command}\n{done.stdout[-2000:]}{done.stderr[-4000:]}"
        return done

    @contextmanager
    def serve(self) -> Iterator[str]:
        """Run `cqueue serve` on a free port; yields the node's URL."""
        log = self.folder / "node.log"
        with log.open("w") as stderr:
            node = subprocess.Popen(
                [self.programs / "cqueue", "serve", "--port", "0"], cwd=self.folder, env=self.variables, stderr=stderr
            )
        try:
            started = eventually(
                lambda: re.search(r" serves (\S+) ", log.read_text()) or node.poll() is not None, within_s=START_S
            )
            assert isinstance(started, re.Match), log.read_text()
            yield started[1]
        finally:
            node.terminate()
            code = node.wait(START_S)
        assert code == 0, log.read_text()
