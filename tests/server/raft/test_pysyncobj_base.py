"""What replaces parts of PySyncObj: names, nodes, the poller."""

from __future__ import annotations

import ast
import inspect
import pickle
import re
import socket
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from types import CodeType
from typing import Any

import pysyncobj
import pysyncobj.journal
import pysyncobj.pickle
import pysyncobj.syncobj
import pysyncobj.transport
import pytest
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.poller import POLL_EVENT_TYPE, Poller
from pysyncobj.transport import Transport

from cqueue.server.raft.node import Consensus
from cqueue.server.raft.pysyncobj_base import _NAMES, PYSYNCOBJ_VERSION, LoopPoller
from cqueue.server.raft.transport import TcpTransport

ROOT = Path(__file__).parents[3]
SOURCES = sorted((ROOT / "cqueue").rglob("*.py"))
OVERRIDING = sorted((ROOT / "cqueue/server/raft").glob("*.py"))
PICKLING = {"pickle", "_pickle", "cPickle", "cloudpickle", "dill", "shelve", "marshal"}

READ, WRITE = POLL_EVENT_TYPE.READ, POLL_EVENT_TYPE.WRITE


def trees(paths: list[Path]) -> Iterator[tuple[Path, ast.AST]]:
    """Each node of each module's syntax."""
    for path in paths:
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            yield path, node


def names_in(code: CodeType) -> set[str]:
    """The names that a code object uses, including the functions within it."""
    return set(code.co_names).union(*(names_in(part) for part in code.co_consts if isinstance(part, CodeType)))


def names_in_pysyncobj() -> set[str]:
    """Methods of `SyncObj`, and every attribute that they use or set."""
    names = set(vars(SyncObj))
    for member in vars(SyncObj).values():
        function = member.fget if isinstance(member, property) else member
        if inspect.isfunction(function):
            names |= names_in(function.__code__)
    return names


def test_the_installed_version_is_the_pinned_one() -> None:
    """The overridden methods have to be reviewed before PySyncObj is upgraded."""
    assert PYSYNCOBJ_VERSION == pysyncobj.version.VERSION == version("pysyncobj")
    assert f'"pysyncobj=={PYSYNCOBJ_VERSION}"' in (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    for name in ("run.txt", "dev.txt"):
        pins = re.findall(
            r"^pysyncobj==(\S+)", (ROOT / "requirements" / name).read_text(encoding="utf-8"), re.MULTILINE
        )
        assert pins == [PYSYNCOBJ_VERSION], name


def test_every_private_name_exists_in_pysyncobj() -> None:
    """A misspelled or renamed one would have no effect."""
    assert {_private(theirs) for theirs in _NAMES} <= names_in_pysyncobj()


def _private(theirs: str) -> str:
    return theirs if theirs.startswith("_") else f"_SyncObj__{theirs}"


def overrides() -> Iterator[Any]:
    """(our method, PySyncObj's method), for each override."""
    for theirs, name in _NAMES.items():
        original = getattr(SyncObj, _private(theirs), None)
        if original is not None:
            yield pytest.param(getattr(Consensus, name), original, id=name)
    for ours, theirs in ((Consensus, SyncObj), (TcpTransport, Transport), (LoopPoller, Poller)):
        for kind in ours.__mro__[: ours.__mro__.index(theirs)]:
            for name, member in vars(kind).items():
                original = getattr(theirs, name, None)
                if inspect.isfunction(member) and inspect.isfunction(original) and not name.startswith("__"):
                    yield pytest.param(member, original, id=f"{kind.__name__}.{name}")


@pytest.mark.parametrize(("ours", "theirs"), list(overrides()))
def test_overrides_take_the_same_arguments(ours: Any, theirs: Any) -> None:
    """PySyncObj calls them like its own methods."""
    expected = inspect.signature(theirs).parameters.values()
    found = inspect.signature(ours).parameters.values()
    assert [(p.kind, p.default) for p in found][: len(expected)] == [(p.kind, p.default) for p in expected]


def test_every_camel_case_method_is_an_override() -> None:
    """CamelCase is PySyncObj's spelling."""
    for ours, theirs in ((Consensus, SyncObj), (TcpTransport, Transport), (LoopPoller, Poller)):
        for kind in ours.__mro__[: ours.__mro__.index(theirs)]:
            spelled = {name for name in vars(kind) if re.fullmatch(r"_?[a-z]+[A-Z]\w*", name)}
            assert {name for name in spelled if not hasattr(theirs, name)} == set(), kind


def test_every_option_exists_in_pysyncobj() -> None:
    """`SyncObjConf` silently accepts unknown ones."""
    known = vars(SyncObjConf())
    calls = [
        node
        for _, node in trees(OVERRIDING)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "SyncObjConf"
    ]
    options = {keyword.arg for call in calls for keyword in call.keywords}
    assert options
    assert options <= set(known)


def test_replaced_module_attributes_are_used_by_pysyncobj() -> None:
    """The journal, the poller, the clock and the random generator."""
    names = names_in(SyncObj.__init__.__code__) | names_in(SyncObj._onTick.__code__)
    assert {"createJournal", "createPoller", "monotonicTime"} <= names
    assert {"createJournal", "createPoller", "monotonicTime", "random"} <= set(vars(pysyncobj.syncobj))


@pytest.mark.slow
def test_no_module_pickles() -> None:
    """Unpickling data from the network or the disk could run code."""
    imported = {
        (path.relative_to(ROOT), alias.name)
        for path, node in trees(SOURCES)
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in [*node.names, ast.alias(getattr(node, "module", None) or "")]
    }
    assert {(path, name) for path, name in imported if name.split(".")[0] in PICKLING} == set()


@pytest.mark.parametrize("name", ["load", "loads", "dump", "dumps"])
def test_pickle_is_disabled_in_pysyncobj(name: str) -> None:
    """In every process of a node, in the simulator and in all tests."""
    with pytest.raises(RuntimeError, match="pickle"):
        getattr(pysyncobj.pickle, name)(pickle.dumps([1]))


def test_pysyncobj_pickles_only_through_the_disabled_functions() -> None:
    """All of its modules use `pysyncobj.pickle`."""
    folder = Path(pysyncobj.__file__).parent
    for path in sorted(folder.glob("*.py")):
        if path.name == "pickle.py":
            continue
        for _, node in trees([path]):
            if isinstance(node, ast.Import):
                assert all(alias.name.split(".")[0] not in PICKLING for alias in node.names), path
            elif isinstance(node, ast.ImportFrom) and (node.module or "").rpartition(".")[2] == "pickle":
                taken = {alias.name for alias in node.names} - {"to_bytes"}
                module = getattr(pysyncobj, path.stem)
                assert all(getattr(module, name) is getattr(pysyncobj.pickle, name) for name in taken), path


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Two connected sockets."""
    one, other = socket.socketpair()
    with one, other:
        yield one, other


def test_callbacks_run_for_subscribed_events(pair: tuple[socket.socket, socket.socket]) -> None:
    """Writable at once, readable when data arrives, and none after unsubscribing."""
    one, other = pair
    poller = LoopPoller()
    seen: list[int] = []
    poller.subscribe(one.fileno(), lambda _descriptor, events: seen.append(events), READ | WRITE)
    poller.wait(0)
    other.send(b"x")
    poller.subscribe(one.fileno(), lambda _descriptor, events: seen.append(events), READ)
    poller.wait(1)
    poller.unsubscribe(one.fileno())
    poller.wait(0)
    assert seen == [WRITE, READ]


def test_pysyncobjs_own_poll_reads_nothing(pair: tuple[socket.socket, socket.socket]) -> None:
    """Messages read at the end of a tick would wait for the next iteration."""
    one, _ = pair
    poller = LoopPoller()
    seen: list[int] = []
    poller.subscribe(one.fileno(), lambda _descriptor, events: seen.append(events), WRITE)
    poller.poll(1.0)
    assert seen == []


def test_a_descriptor_unsubscribed_by_an_earlier_callback_is_skipped(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    """Both were ready in the same wait."""
    one, other = pair
    poller = LoopPoller()
    seen: list[int] = []

    def take_both_away(descriptor: int, _events: int) -> None:
        seen.append(descriptor)
        poller.unsubscribe(one.fileno())
        poller.unsubscribe(other.fileno())

    for each in pair:
        poller.subscribe(each.fileno(), take_both_away, WRITE)
    poller.wait(0)
    assert len(seen) == 1


def test_unsubscribing_twice_is_allowed(pair: tuple[socket.socket, socket.socket]) -> None:
    """Callers need not know whether a descriptor was subscribed."""
    one, _ = pair
    LoopPoller().unsubscribe(one.fileno())


def test_an_unsubscribed_descriptor_does_not_wake_the_loop(pair: tuple[socket.socket, socket.socket]) -> None:
    """The loop would spin, because no callback reads it."""
    poller = LoopPoller()
    poller.subscribe(pair[0].fileno(), print, WRITE)
    poller.unsubscribe(pair[0].fileno())
    assert poller._poll.poll(0) == []
