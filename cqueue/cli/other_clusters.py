"""Says which commands cover only one of several clusters, and words the note that names the other clusters."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from cqueue.client.clusters import Homes

Options = Mapping[str, Any]


def queue_of(options: Options) -> str | None:
    """The queue to whose home the nodes send the requests of a command."""
    queue: str | None = options.get("queue") or options.get("dead_letter_source")
    names: tuple[str, ...] = options.get("names", ())
    return names[0] if len(names) == 1 else queue


def _is_bulk_without_queue(options: Options) -> bool:
    return not options["ids"] and not queue_of(options)


_OF_ONE_CLUSTER: Final[dict[str, Callable[[Options], bool]]] = {
    **dict.fromkeys(("list", "stats", "history", "failures", "consumers", "top", "export", "keys"), lambda _: True),
    **dict.fromkeys(("schedule list", "limit list", "quota list", "quota set", "quota delete"), lambda _: True),
    **dict.fromkeys(("update", "cancel", "redrive", "purge", "answer"), _is_bulk_without_queue),
    "apply": lambda options: options["prune"],
    "backup": lambda options: not options["data_dir"],
    "events": lambda options: not options["job"],
    "queues": lambda options: len(options["names"]) <= 1,
}
"""{command: whether it covers only one cluster with these options}."""


def covers_one_cluster(command: str, options: Options) -> bool:
    """Whether a command, such as `quota set`, leaves out clusters although its user has not chosen one."""
    return not options.get("cluster") and command in _OF_ONE_CLUSTER and _OF_ONE_CLUSTER[command](options)


def note_for(command: str, found: Homes) -> str:
    """The note for such a command, or "" if there is only one cluster. `found` has the home of the command's queue."""
    covered = next(iter(found.homes.values()), found.cluster)
    others = ", and with ".join([f"--cluster {name}" for name in found.numbers if name != covered])
    if not others:
        return ""
    what = "--prune" if command == "apply" else "this command"
    how = "with another FILE and" if command in {"apply", "backup"} else "with"
    return f"note: {what} covers only the cluster {covered}; for the rest, run the command {how} {others}"
