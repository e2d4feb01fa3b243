"""Registers the URL schemes `cqueue` and `cqueues` when a program imports kombu, which has no entry point for that.

It also hides the tokens of such URLs when a program imports Celery, because `celery report` loads no result backend.

`cqueue_kombu.pth` imports this module at each start of Python. So the module must import nothing that is not loaded by
then, not even `typing` or `__future__`.

PYTEST_DONT_REWRITE: without this word, pytest warns that the module was imported before its plugins.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def _add_schemes(module: Any) -> None:
    if isinstance(aliases := getattr(module, "TRANSPORT_ALIASES", None), dict):
        aliases.update(cqueue="cqueue.celery:Transport", cqueues="cqueue.celery:Transport")


def _hide_tokens(module: Any) -> None:
    try:
        from cqueue.patches.celery_reports import hide_tokens  # noqa: PLC0415 - see the docstring

        hide_tokens(module)
    except ImportError, AttributeError:
        pass  # A program that does not use cqueue must run with any Celery. The transport would raise this error.


_AFTER_IMPORT = {"kombu.transport": _add_schemes, "celery.app.utils": _hide_tokens}


class _Finder:
    """Lets the later finders find the modules in `_AFTER_IMPORT`, and wraps their loaders."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in _AFTER_IMPORT:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec: Any = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _Loader(spec.loader)
                return spec
        return None


class _Loader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        _AFTER_IMPORT[module.__spec__.name](module)


sys.meta_path.insert(0, _Finder())
