"""`cqueue cluster rejoin`: a member gives up its own data, and gets that of the other members.

The command only leaves a request in the data directory, which the node carries out at its next start. So the command
works whether the node runs or not, and a node that is interrupted continues at the start after that.
"""

import shutil
from contextlib import closing
from pathlib import Path

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.server.raft import data_directory
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.data_directory import (
    EXIT_DATA,
    JOURNAL,
    LOCK_NAME,
    PREPARED_PART,
    REJOIN,
    DirectoryLock,
    unusable,
)
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from cqueue.server.raft.raft_log import NotWritten
from cqueue.system.files import sync_directory

log = logs.of(__name__)


def request(directory: Path) -> None:
    """Ask the node of this data directory to set its data aside at its next start.

    Raises:
        Unusable: this is not a data directory, or it cannot be written.
    """
    try:
        if not any((directory / name).exists() for name in (LOCK_NAME, JOURNAL)):
            raise Unusable(f"--data-dir: {directory}: not the data directory of a node", exit_code=EXIT_DATA)
        (directory / REJOIN).touch()
        sync_directory(directory)
    except OSError as error:
        raise unusable(directory, error) from error


def carry_out(directory: Path, clock: Clock, *, is_cluster: bool) -> None:
    """At the start of a node: set its data aside, if an operator has asked for that.

    Raises:
        Unusable: the node has no peers, or the directory is in use or cannot be written.
    """
    try:
        if not (directory / REJOIN).exists():
            return
        if not is_cluster:
            raise Unusable(
                f"--data-dir: {directory}: `cqueue cluster rejoin` was run here, but this node has no --peers to "
                f"get data from. Add --peers, or delete the file {directory / REJOIN} to keep the current data",
                exit_code=EXIT_DATA,
            )
        with closing(DirectoryLock(directory)):
            shutil.rmtree(directory / PREPARED_PART, ignore_errors=True)
            data_directory.finish_replacement(directory)
            if kept := data_directory.set_aside(directory):
                log.warning("data_set_aside", path=str(kept))
        with closing(FileStore(directory, ANY_NODE, "always", clock)) as store:
            # Only nodes without a term begin an empty cluster, which must not happen if all members rejoin.
            store.meta.term = 1
            store.commit()
            (directory / REJOIN).unlink(missing_ok=True)
            sync_directory(directory)
    except (OSError, NotWritten) as error:
        raise unusable(directory, error.cause if isinstance(error, NotWritten) else error) from error
