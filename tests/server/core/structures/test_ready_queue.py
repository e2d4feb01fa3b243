"""The ready jobs of a queue, compared with a sorted list."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from cqueue.server.core.memory.accounts import Account
from cqueue.server.core.memory.job_memory import TAG_KEY_BYTES
from cqueue.server.core.structures import id_sets, sorted_list
from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.ready_queue import PriorityLists, ReadyJobs
from cqueue.server.core.structures.searches import Search, Tag, tags_of
from cqueue.server.core.types.jobs import Details, Job
from tools.simulation.invariants import places_in
from tools.simulation.mutations import replaced

KINDS = st.sampled_from(["mail", "scan", "fax"])
PRIORITIES = st.sampled_from([0, 500, 1_000])
SOME_TAGS = st.sampled_from([{"to": "ann"}, {"to": "bob"}, {"to": "ann", "tier": "1"}, {"tier": "1"}, {"tier": "2"}])
TAGS = st.just({}) | SOME_TAGS
ASKED = st.none() | st.lists(KINDS | st.just("unknown"), max_size=3).map(tuple)


def job_of(job_id: int, kind: str, priority: int, tags: dict[str, str]) -> Job:
    """A job that is ready."""
    details = Details(tags) if tags else None
    return Job(job_id, kind, "QUEUED", "default", priority, b"", 1, 1, 5, 1_000, details=details)


def best_first(jobs: list[Job]) -> list[Job]:
    """In the order they are handed out."""
    return sorted(jobs, key=lambda job: (job.priority, job.id))


class ReadyAgainstASortedList(RuleBasedStateMachine):
    """`waiting` is the model; `out` are jobs that left and may come back."""

    def __init__(self) -> None:
        super().__init__()
        self.jobs, self.account = Jobs(), Account()
        self.ready = ReadyJobs(self.jobs, self.account)
        self.waiting: list[Job] = []
        self.out: list[Job] = []
        self.next_id = 1
        self.patches = ExitStack()

    @initialize(sizes=st.sampled_from([(1, 0, 2), (3, 1, 4), (id_sets.FEW_MAX, id_sets.OWN_MAX, 1_024)]))
    def have_many_early(self, sizes: tuple[int, int, int]) -> None:
        """Lower the sizes above which jobs, tags and types are stored differently."""
        few, own, part = sizes
        self.patches.enter_context(replaced(id_sets, FEW_MAX=few, OWN_MAX=own))
        self.patches.enter_context(replaced(sorted_list, _PART_MAX=part))

    def teardown(self) -> None:
        """Restore the sizes."""
        self.patches.close()

    @rule(kind=KINDS, priority=PRIORITIES, tags=TAGS, count=st.integers(1, 6))
    def append(self, kind: str, priority: int, tags: dict[str, str], count: int) -> None:
        """New jobs are enqueued."""
        jobs = [job_of(self.next_id + n, kind, priority, tags) for n in range(count)]
        self.next_id += count
        self.jobs.append([job.id for job in jobs], jobs)
        self.ready.append(kind, priority, [job.id for job in jobs])
        for job in jobs:
            self.ready.append_tags(job, [job.id])
        self.waiting += jobs

    @precondition(lambda self: self.out)
    @rule(which=st.integers(0, 30))
    def put_back(self, which: int) -> None:
        """A job returns."""
        job = self.out.pop(which % len(self.out))
        self.ready.put_back(job)
        self.waiting.append(job)

    @precondition(lambda self: self.waiting)
    @rule(which=st.integers(0, 30))
    def discard(self, which: int) -> None:
        """Remove a job from any position."""
        job = self.waiting.pop(which % len(self.waiting))
        self.ready.discard(job)
        self.out.append(job)

    @rule(count=st.integers(1, 7), kinds=ASKED)
    def take(self, count: int, kinds: tuple[str, ...] | None) -> None:
        """The best jobs are handed out, of some types or of all."""
        fitting = [job for job in self.waiting if kinds is None or job.type in kinds]
        best = best_first(fitting)[:count]
        assert self.ready.count(kinds) == len(fitting)
        assert self.ready.take(count, kinds) == [job.id for job in best]
        for job in best:
            self.ready.discard_tags(job)
            self.waiting.remove(job)
            self.out.append(job)

    @precondition(lambda self: self.waiting)
    @rule(which=st.integers(0, 30))
    def ask_how_many_are_ahead(self, which: int) -> None:
        """Compares the number of jobs ahead of a waiting one."""
        job = self.waiting[which % len(self.waiting)]
        alike = [other for other in self.waiting if other.type == job.type]
        assert self.ready.ahead_of(job) == best_first(alike).index(job)

    @rule(tags=SOME_TAGS)
    def look_for_tags(self, tags: dict[str, str]) -> None:
        """Finds all jobs that have all the tags, best first."""
        search = Search(tuple([Tag(*tag) for tag in tags.items()]), None)
        meant = [(job.priority, job.id) for job in best_first(self.waiting) if tags.items() <= job.tags.items()]
        assert list(self.ready.found_by(search)) == meant

    @invariant()
    def they_agree(self) -> None:
        """Both have the same jobs in the same order, and reading removes none."""
        assert len(self.ready) == len(self.waiting)
        assert list(self.ready.ids()) == sorted(job.id for job in self.waiting)
        for lists in (*self.ready.lists(), *self.ready.tags.values()):
            if isinstance(lists, PriorityLists):
                assert list(lists) == sorted(lists)
                assert len(lists) == len(list(lists))
        meant = [(job.type, None, (job.priority, job.id)) for job in self.waiting]
        meant += [(tag, None, (job.priority, job.id)) for job in self.waiting for tag in tags_of(job)]
        assert sorted(places_in(self.ready), key=str) == sorted(meant, key=str)
        assert self.account.bytes == len(self.ready.tags) * TAG_KEY_BYTES
        assert len(self.ready.tags) == len({tag for job in self.waiting for tag in tags_of(job)})
        for kinds in (None, ("mail", "unknown")):
            best = best_first([job for job in self.waiting if kinds is None or job.type in kinds])[:1]
            assert [self.ready.first(kinds)] == ([(job.priority, job.id) for job in best] or [None])


TestReadyAgainstASortedList = ReadyAgainstASortedList.TestCase
TestReadyAgainstASortedList.settings = settings(max_examples=50, stateful_step_count=60)


@pytest.mark.parametrize(("asked", "taken", "left"), [(("mail",), [1, 3], [2]), (("mail", "scan"), [1, 2, 3], [])])
def test_jobs_are_found_by_type_even_if_there_are_few(asked, taken, left) -> None:
    """Types with few jobs have no separate list."""
    jobs = Jobs()
    ready = ReadyJobs(jobs, Account())
    new = [job_of(number, kind, 500, {}) for number, kind in enumerate(["mail", "scan", "mail"], 1)]
    jobs.append([job.id for job in new], new)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(id_sets, "OWN_MAX", 0)
        for job in new:
            ready.append(job.type, job.priority, [job.id])
    assert ready.types == {}
    assert ready.take(5, asked) == taken
    assert ready.take(5, None) == left
