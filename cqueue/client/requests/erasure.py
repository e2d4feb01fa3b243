"""Requests that erase jobs with all that derives from them, and that wait for the members; see `Erased`."""

from collections.abc import Iterable
from typing import Annotated, Any, Final, Unpack

from msgspec import Meta, Struct
from msgspec.structs import replace

from cqueue.client.requests.options import Filter, WhichJob, id_of
from cqueue.client.requests.request import Request, RetryMode, encode_fields, path, reader

CONFIRM_S_MAX: Final = 600.0
"""How long a call waits for members that are still rewriting their files. Then its result is not `complete`."""
_ANSWER_S: Final = 60.0
_COUNTS: Final = ("matched", "jobs", "interrupted", "parents", "cancelled_dependents")
_LISTS: Final = ("spared", "parked", "chords")


class ParkedParent(Struct, frozen=True, order=True):
    """A parent that loses a child. It is parked until its `answer` says which value replaces the child's result."""

    id: Annotated[int, Meta(examples=[17])]
    answer: Annotated[str, Meta(examples=["invoices#erased"])]


class Erased(Struct, frozen=True):
    """The result of an erasure, or what a dry run foresees.

    matched: how many jobs were selected. jobs: how many were erased, with the jobs that derive from the selected ones.
    interrupted: how many of the erased jobs a consumer held.
    parents: how many jobs that stay have lost a child whose outcome they need.
    cancelled_dependents: how many jobs that stay are cancelled, because they depend directly on an erased job.
    complete: whether all members have confirmed that their files no longer have the erased jobs.
    pending, unreachable: the members that are still rewriting their files, and those that do not respond.
    done, after: if `done` is false, the search has not ended, and continues with `after` in the next request.
    spared: the ids of the jobs at which an erasure by tags stops, because they belong to other customers.
    parked: the parents that are parked when they ask for the result of an erased child.
    chords: the group ids of the chords of Celery that fail, because they lose a task.
    """

    matched: int = 0
    jobs: int = 0
    interrupted: int = 0
    parents: int = 0
    cancelled_dependents: int = 0
    complete: bool = False
    pending: list[str] = []
    unreachable: list[str] = []
    done: bool = True
    after: Annotated[int, Meta(examples=[4711])] | None = None
    spared: list[int] = []
    parked: list[ParkedParent] = []
    chords: list[str] = []


def combined(earlier: Erased, part: Erased) -> Erased:
    """The result `part` of a later request, with the counts and names of the earlier requests added."""
    lists = {name: sorted({*getattr(earlier, name), *getattr(part, name)}) for name in _LISTS}
    return replace(part, **lists, **{name: getattr(earlier, name) + getattr(part, name) for name in _COUNTS})


def erase(jobs: Iterable[WhichJob], *, dry_run: bool = False) -> Request[Erased]:
    """Erase up to 10,000 jobs by id, like `erase_where`. The id of a deleted job stands for what derives from it."""
    return _first({"ids": [id_of(job) for job in jobs], "dry_run": dry_run})


def erase_where(*, dry_run: bool = False, **which: Unpack[Filter]) -> Request[Erased]:
    """Delete all matching jobs with their descendants, next jobs and clean-ups, also from the members' files.

    Check `complete` in the result: it is false while a member is down. That member erases the jobs when it returns.
    """
    return _first({"filter": which, "dry_run": dry_run})


def check_erasure() -> Request[Erased]:
    """Find out whether all members have completed the earlier erasures, and wait for those that are at work."""
    return _first({"check": True})


def _first(fields: dict[str, Any]) -> Request[Erased]:
    """The first request gives up on an outage as soon as any other call. Later requests wait, to finish the erasure."""
    return _erase(fields, Erased())._replace(is_long_poll=False)


def _erase(fields: dict[str, Any], before: Erased, waited_s: float = 0.0) -> Request[Erased]:
    def read(answer: bytes) -> Erased:
        return combined(before, reader(Erased)(answer))

    def then(erased: Erased, seconds: float) -> Request[Erased] | None:
        if not erased.done:
            return _erase(fields | {"after": erased.after}, erased)
        may_wait = erased.pending and waited_s + seconds < CONFIRM_S_MAX
        return _erase({"check": True}, erased, waited_s + seconds) if may_wait else None

    again = RetryMode.ALWAYS if fields.get("check") or fields["dry_run"] else RetryMode.NEVER
    body = encode_fields(fields)
    return Request("POST", path("jobs", "erase"), read, body, again, wait_s=_ANSWER_S, then=then)
