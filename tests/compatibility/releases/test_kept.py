"""This version reads the journals and backups of every older one."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST
from cqueue.server.core.types.queries import GetHistory, GetJob, GetQueue
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from cqueue.server.raft.pysyncobj_base import REGULAR
from cqueue.server.replica import backups
from cqueue.server.web.schemas import job, queues
from tests.compatibility.releases.write import KEPT
from tests.harness.fixtures import StartNode
from tests.server.raft import images
from tools.simulation import invariants

each_level = pytest.mark.parametrize("level", range(LEVEL_FIRST, LEVEL))


def from_journal(directory: Path) -> StateMachine:
    """The state after each entry of the journal was applied."""
    store = FileStore(directory, ANY_NODE, "never", SystemClock())
    machine = StateMachine()
    for command, index, _ in store.load():
        if command[:1] == REGULAR:
            machine.apply(index, command[1:])
    store.close()
    return machine


def from_backup(directory: Path) -> StateMachine:
    """The state in the backup."""
    _, _, state = images.decode((directory / "backup").read_bytes())
    return StateMachine.restore(state)


def includes(now: Any, then: Any) -> bool:
    """Whether `now` has all values of `then`; it may have more."""
    if isinstance(then, dict) and isinstance(now, dict):
        return all(name in now and includes(now[name], value) for name, value in then.items())
    if isinstance(then, list) and isinstance(now, list):
        return len(now) == len(then) and all(map(includes, now, then, strict=True))
    return bool(now == then)


def shown(machine: StateMachine, path: str) -> Any:
    """The body of the answer to `GET path` from a node with this state."""
    _, kind, name, *rest = path.split("/")
    if kind == "queues":
        return json.loads(queues.queue_json(machine.query(GetQueue(name))))
    if rest:
        return json.loads(job.history_json(int(name), machine.query(GetHistory(int(name)))))
    return json.loads(job.found_json(machine.query(GetJob(int(name))).job))


@each_level
@pytest.mark.parametrize("read", [from_journal, from_backup])
def test_journals_and_backups_of_an_older_version_are_read(
    level: int, read: Callable[[Path], StateMachine], tmp_path: Path
) -> None:
    """Answers about jobs, histories and queues have all that the older version returned; they may have more."""
    machine = read(Path(shutil.copytree(KEPT / str(level), tmp_path / "kept")))
    told = json.loads((KEPT / str(level) / "told.json").read_text())

    now = {path: shown(machine, path) for path in told}

    assert {path: (now[path], then) for path, then in told.items() if not includes(now[path], then)} == {}
    assert invariants.check(machine) == []


@each_level
def test_a_node_starts_with_a_backup_of_an_older_version(level: int, start_node: StartNode, tmp_path: Path) -> None:
    """It hands out the jobs that were waiting."""
    backups.restore(*images.decode((KEPT / str(level) / "backup").read_bytes()), tmp_path / "data", force=False)

    node = start_node(data_dir=str(tmp_path / "data"))

    jobs = node.call("POST", "/jobs/dequeue", {"count": 10}).body["jobs"]
    assert {5, 7} <= {job["id"] for job in jobs}
