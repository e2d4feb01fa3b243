"""Registers the URL schemes `cqueue` and `cqueues` when a program imports kombu, which has no entry point for that.

`cqueue_kombu.pth` imports this module at each start of Python. So the module must import nothing that is not loaded by
then, not even `typing` or `__future__`.

PYTEST_DONT_REWRITE: without this word, pytest warns that the module was imported before its plugins.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class _Finder:
    """Lets the later finders find `kombu.transport`, and wraps the loader of that module."""

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> "Any":
        if name != "kombu.transport":
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec: Any = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _Loader(spec.loader)
                return spec
        return None


class _Loader:
    def __init__(self, loader: "Any") -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> "Any":
        return getattr(self._loader, name)

    def exec_module(self, module: "Any") -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        if isinstance(aliases := getattr(module, "TRANSPORT_ALIASES", None), dict):
            aliases.update(cqueue="cqueue.celery:Transport", cqueues="cqueue.celery:Transport")


sys.meta_path.insert(0, _Finder())
