"""Small file systems for data directories, which tests can fill quickly. Requires root."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from pathlib import Path


class Volume:
    """A file system of `size_bytes` in memory, mounted at `path`, which is created."""

    def __init__(self, path: Path, size_bytes: int) -> None:
        self.path = path
        path.mkdir()
        _run("mount", "-t", "tmpfs", "-o", f"size={size_bytes},mode=0700", "cqueue-test", str(path))

    def fill(self) -> Path:
        """Fill the free space with a file, as another program might; returns the file."""
        file = self.path / "of-another-program"
        with file.open("wb", buffering=0) as taken, suppress(OSError):
            while True:
                taken.write(bytes(64 * 1024))
        return file

    def close(self) -> None:
        """Unmount it, also while the kernel still closes the files of a killed node.

        A volume that stayed mounted would fail a later run of pytest, which removes the folders of old runs.
        """
        _run("umount", "--lazy", str(self.path))


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True)
