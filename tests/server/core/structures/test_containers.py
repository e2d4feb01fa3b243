"""Containers for millions of items, compared with simple ones."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from msgspec.structs import replace

from cqueue.server.core.state import state
from cqueue.server.core.state_machine import Applied, StateMachine
from cqueue.server.core.structures import id_sets, sorted_list
from cqueue.server.core.structures import sharded as shards
from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.structures.timers import NEVER_MS, TimerWheel
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import IN_PROGRESS, QUEUED, DependsOn, GroupKeys, Job
from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Held,
    NewJob,
    Operation,
    Options,
    Purge,
    Release,
    SetQueue,
)
from cqueue.server.core.types.queries import Explain, GetGraph, GetStats
from cqueue.server.core.types.results import QueueState
from tests.server.core.driver import START_MS, Driver, batch, encode
from tools.simulation.invariants import check

# The sorted list, which consists of small parts, compared with a plain list.


NUMBERS = st.integers(0, 60)
STEPS = st.tuples(st.sampled_from(["add", "remove", "extend", "take", "below", "replace"]), NUMBERS, NUMBERS)


@given(steps=st.lists(STEPS, max_size=60))
def test_it_behaves_like_a_sorted_plain_list(steps: list[tuple[str, int, int]]) -> None:
    """With many parts, each of up to four items."""
    items, plain = SortedList[int](), list[int]()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_list, "_PART_MAX", 4)
        for step, number, count in steps:
            if step == "add" and number not in plain:
                items.add(number)
                plain = sorted([*plain, number])
            elif step == "remove" and number in plain:
                items.remove(number)
                plain.remove(number)
            elif step == "extend":
                more = list(range(max([number, *plain]) + 1, max([number, *plain]) + 1 + count % 9))
                items.extend(more)
                plain += more
            elif step in {"take", "below"}:
                end = min(count, len(plain))
                if step == "below" and end:
                    end = max(min(end, bisect_left(plain, number)), 1)
                assert items.take(count, number if step == "below" else None) == plain[:end]
                del plain[:end]
            elif step == "replace" and plain and number not in plain:
                assert items.replace_first(number) == (number < min([*plain[1:], 99]))
                plain = sorted([number, *plain[1:]])
            assert list(items) == plain
            assert (len(items), bool(items)) == (len(plain), bool(plain))
            assert items.below(number) == bisect_left(plain, number)
            assert items.after(number) == next(iter(plain[bisect_right(plain, number) :]), None)
            front = items.front(count)
            assert front == plain[: len(front)]
            assert len(front) >= min(count, len(plain), 2)
            if plain:
                assert (items.first, items.last) == (plain[0], plain[-1])


def test_the_next_item_is_found_within_a_part_and_in_the_next_part(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after an item that the list does not have."""
    monkeypatch.setattr(sorted_list, "_PART_MAX", 4)
    items = SortedList[int]()
    items.extend(list(range(2, 22, 2)))
    assert len(items._parts) > 1
    assert [items.after(item) for item in range(22)] == [*(item // 2 * 2 + 2 for item in range(20)), None, None]


def test_a_bound_ends_a_take_at_the_start_of_a_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_list, "_PART_MAX", 4)
    items = SortedList[int]()
    items.extend(list(range(10)))
    bound = items._parts[1][0]
    assert (items.take(10, bound), items.first) == (list(range(bound)), bound)


def test_a_change_in_the_middle_replaces_only_one_part() -> None:
    """However many items there are."""
    items = SortedList[int]()
    items.extend(list(range(0, 100_000, 2)))
    parts = list(items._parts)
    items.add(50_001)
    items.remove(50_000)
    assert len({*map(id, items._parts)} - {*map(id, parts)}) == 1
    assert max(map(len, parts)) <= sorted_list._PART_MAX


# Small sets of ids are stored differently from large ones, with the same results.


GROUP_KEYS = (
    None,
    None,
    GroupKeys("ann"),
    GroupKeys("bob"),
    GroupKeys("ann", "smtp"),
    GroupKeys(limit="smtp"),
    GroupKeys("eve", "ftp"),
)
TAGS = (None, None, {"to": "ann"}, {"to": "ann", "tier": "1"}, {"tier": "2"})
SETTINGS = (
    {"ageing_ms": 10},
    {"ageing_ms": 0},
    {"key_max_in_progress": 1},
    {"key_max_in_progress": 0},
    {"key_rate_milli": 20_000},
    {"fairness_weights": {"ann": 3}},
)


def some_jobs(random: Random) -> Operation:
    """Enqueue jobs of one type or of several, with and without keys."""
    is_alike = random.random() < 0.3
    options = Options(priority=random.choice((None, 1)), group_keys=random.choice(GROUP_KEYS[:3]))
    news = []
    for _ in range(random.randint(1, 6)):
        if not is_alike:
            depends_on = DependsOn((random.choice((0, 1)),), "run") if news and random.random() < 0.3 else None
            group_keys, tags = random.choice(GROUP_KEYS), random.choice(TAGS)
            options = Options(random.choice((None, 1)), tags=tags, group_keys=group_keys, depends_on=depends_on)
        news.append(NewJob("a" if is_alike else random.choice("abc"), b"1", options=options))
    return Enqueue(news)


def some_operation(random: Random, machine: StateMachine) -> Operation:
    """An operation on existing jobs, or by type and tag."""
    held = [job.id for job in machine.state.jobs if job.status == IN_PROGRESS] or [1]
    ready = [job.id for job in machine.state.jobs if job.status == QUEUED] or [1]
    some_held, some_ready = random.sample(held, min(len(held), 3)), random.sample(ready, min(len(ready), 3))
    types, tags = random.choice((None, ("a",), ("b", "c", "x"))), random.choice((None, None, {"to": "ann"}))
    return random.choice(
        (
            some_jobs(random),
            some_jobs(random),
            Dequeue(random.choice((1, 3, 9)), types=types, tags=tags),
            Dequeue(random.choice((1, 3, 9)), types=types),
            Dequeue(random.choice((1, 3, 9))),
            Conclude([Conclusion(job_id) for job_id in some_held]),
            Release([Held(job_id) for job_id in some_held]),
            Cancel(some_ready),
            Purge(some_ready),
            SetQueue("default", **random.choice(SETTINGS)),
        )
    )


def without_bytes(applied: Applied) -> bytes:
    """Encode the results of an entry without the memory of queues, in which a large set does count for more."""
    return encode([replace(each, bytes=0) if isinstance(each, QueueState) else each for each in applied.results])


@settings(max_examples=15)
@given(random=st.randoms(use_true_random=False), sizes=st.sampled_from([(1, 0), (2, 1), (3, 0)]))
def test_small_and_large_sets_give_the_same_results(random: Random, sizes: tuple[int, int]) -> None:
    """One of two state machines uses large sets even for few jobs. Their answers and their snapshots are equal."""
    usual, other = StateMachine(), StateMachine()
    now_ms = START_MS
    for index in range(1, 40):
        now_ms += random.choice((0, 1, 20, 100))
        data = log_entry.stamp(batch(index, some_operation(random, usual)), now_ms, LEVEL)
        queries = (GetStats(), Explain(random.randint(1, 40)), GetGraph(random.randint(1, 40)))
        asked = [Dequeue(1, types=types, tags=tags) for types in (None, ("a", "b")) for tags in (None, {"to": "ann"})]
        answers = without_bytes(usual.apply(index, data)), [encode(usual.query(query)) for query in queries]
        available = [usual.available(operation, 99) > 0 for operation in asked]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(id_sets, "FEW_MAX", sizes[0])
            patch.setattr(id_sets, "OWN_MAX", sizes[1])
            patch.setattr(state, "_TYPE_NAMES_MAX", 2)
            assert (
                without_bytes(other.apply(index, data)),
                [encode(other.query(query)) for query in queries],
            ) == answers
            assert [other.available(operation, 99) > 0 for operation in asked] == available
            assert check(other) == []
        assert other.snapshot() == usual.snapshot()


def test_the_keys_of_a_type_with_few_jobs_take_turns(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """A cancelled job is skipped."""
    monkeypatch.setattr(id_sets, "OWN_MAX", 0)
    queue.enqueue("mail", "mail", group_keys=GroupKeys("ann"))
    queue.enqueue("mail", "mail", group_keys=GroupKeys("bob"))
    queue.cancel(3)
    assert queue.dequeue_ids(2) == [1, 4]
    assert check(queue.machine) == []
    assert queue.dequeue_ids(2) == [2]
    assert check(queue.machine) == []


def test_ageing_applies_to_many_jobs_with_one_tag(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """An urgent job comes first, unless others have waited long enough."""
    monkeypatch.setattr(id_sets, "FEW_MAX", 1)
    queue.set_queue(ageing_ms=1_000)
    queue.enqueue("mail", "mail", tags={"to": "ann"}, priority=2)
    queue.now_ms += 1_500
    queue.enqueue("mail", tags={"to": "ann"}, priority=0)
    queue.enqueue("mail", tags={"to": "ann"}, priority=1)
    assert queue.dequeue_ids(9, tags={"to": "ann"}) == [3, 1, 2, 4]


@pytest.mark.parametrize("group_keys", [None, GroupKeys("ann")], ids=["without keys", "with keys"])
def test_a_type_that_outgrows_the_shared_list_keeps_the_order_of_its_jobs(
    queue: Driver, monkeypatch: pytest.MonkeyPatch, group_keys: GroupKeys | None
) -> None:
    """Its jobs move into a list of their own. Before that, a job is released and another one is cancelled."""
    monkeypatch.setattr(id_sets, "OWN_MAX", 0)
    monkeypatch.setattr(id_sets, "FEW_MAX", 3)
    queue.enqueue("mail", "scan", "mail", "mail", group_keys=group_keys)
    assert queue.dequeue_ids() == [1]
    queue.release(1)
    queue.cancel(3)
    assert queue.machine.available(Dequeue(9, types=("mail",)), 99) == 2
    assert check(queue.machine) == []
    queue.enqueue("mail", "mail", group_keys=group_keys)
    assert check(queue.machine) == []
    assert queue.dequeue_ids(9) == [1, 2, 4, 5, 6]


def test_the_names_of_types_are_forgotten_when_there_are_too_many(
    queue: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The jobs keep their types."""
    monkeypatch.setattr(state, "_TYPE_NAMES_MAX", 2)
    for kind in "abc":
        queue.enqueue(kind)
    assert len(queue.machine.state.type_names) <= 2
    assert [job.type for job in queue.dequeue(3)] == ["a", "b", "c"]


# Sharded maps behave like a single dict.


def test_a_map_splits_its_parts_as_it_grows_and_joins_them_as_it_shrinks(monkeypatch: pytest.MonkeyPatch) -> None:
    """At each size, it finds the keys that it has, and no others."""
    monkeypatch.setattr(shards, "_PART_KEYS", 4)
    values = Sharded[int, str]()
    for key in range(40):
        values.put(key, str(key))
    assert len(values._parts) == 10
    for removed in range(40):
        assert [values.get(key) for key in range(40)] == [None] * removed + [str(key) for key in range(removed, 40)]
        values.remove(removed)
    assert len(values) == 0
    assert len(values._parts) < 10
    while len(values._parts) > 1:  # each removal joins one part at most
        values.put(0, "0")
        values.remove(0)
    assert values._mask == 0


def test_a_map_postpones_its_splits_beside_a_forked_process_and_then_catches_up_slowly(monkeypatch) -> None:
    values = Sharded[int, None]()

    def parts_with(count):
        for key in range(len(values), count):
            values.put(key, None)
        return len(values._parts)

    assert parts_with(10_240) == 10
    monkeypatch.setattr(Sharded, "forks", ["snapshot"])
    assert [parts_with(20_480), parts_with(22_528)] == [10, 11]
    monkeypatch.setattr(Sharded, "forks", [])
    assert [parts_with(23_552), parts_with(30_720)] == [15, 30]


def job_of(job_id: int) -> Job:
    """A job with this id."""
    return Job(job_id, "mail", "QUEUED", "default", 500, b"", 1, 1, 5, 1_000)


@given(steps=st.lists(st.integers(1, 9_000), max_size=4), removed=st.sets(st.integers(0, 40_000), max_size=40))
def test_jobs_are_found_by_id_in_all_blocks(steps: list[int], removed: set[int]) -> None:
    """Added in batches with gaps between them, and removed in random places."""
    jobs, plain = Jobs(), dict[int, Job]()
    first = 1
    for step in steps:
        batch = [job_of(job_id) for job_id in range(first, first + step)]
        jobs.append([job.id for job in batch], batch)
        plain.update((job.id, job) for job in batch)
        first += 2 * step
    for job_id in removed & plain.keys():
        assert jobs.take([job_id])
        del plain[job_id]
    assert len(jobs) == len(plain)
    assert [job.id for job in jobs] == sorted(plain)
    for job_id, job in plain.items():
        assert jobs[job_id] is jobs.get(job_id) is job
    for job_id in removed:
        assert jobs.get(job_id) is None
    looked = list(jobs.ids(5_000, 20_000))
    assert looked == sorted(set(looked))
    assert {job_id for job_id in plain if 5_000 <= job_id < 20_000} <= set(looked) <= set(range(5_000, 20_000))


def test_ids_of_deleted_blocks_are_omitted() -> None:
    """So a list of jobs does not examine them."""
    jobs = Jobs()
    for job_id in (1, 4_096, 8_191, 100_000):
        jobs.append([job_id], [job_of(job_id)])
    jobs.take([4_096])
    jobs.take([8_191])
    assert list(jobs.ids(4_000, 8_300)) == list(range(4_000, 4_096))
    assert list(jobs.ids(5_000, 99_999)) == list(range(98_304, 99_999))
    assert list(jobs.ids(200_000, 300_000)) == []


def test_jobs_with_scattered_ids_are_removed_together() -> None:
    """From several blocks, in any order."""
    jobs = Jobs()
    jobs.append(list(range(1, 9_001)), [job_of(job_id) for job_id in range(1, 9_001)])
    assert [job.id for job in jobs.take([8_999, 7, 5_000])] == [8_999, 7, 5_000]
    assert jobs.find([7, 8, 5_000]) == [None, jobs[8], None]
    assert len(jobs) == 8_997


def test_jobs_with_consecutive_ids_are_removed_together() -> None:
    """From several blocks, each of which is deleted with its last job."""
    jobs = Jobs()
    jobs.append(list(range(1, 9_001)), [job_of(job_id) for job_id in range(1, 9_001)])
    assert [job.id for job in jobs.take(list(range(4_000, 8_500)))] == list(range(4_000, 8_500))
    assert jobs.find(list(range(3_990, 4_010))) == [*map(jobs.get, range(3_990, 4_000)), *[None] * 10]
    assert len(jobs) == 4_500
    jobs.take(list(range(1, 4_000)))
    assert [job.id for job in jobs] == list(range(8_500, 9_001))


def test_a_job_can_be_replaced_by_another_with_its_id() -> None:
    """The order of the jobs does not change."""
    jobs = Jobs()
    jobs.append([1, 2], [job_of(1), job_of(2)])
    another = job_of(1)
    jobs.put(another)
    assert jobs[1] is another
    assert [job.id for job in jobs] == [1, 2]


@given(st.dictionaries(st.text(max_size=3), st.integers()), st.lists(st.text(max_size=3)))
def test_values_are_found_by_key_for_any_number_of_keys(plain: dict[str, int], others: list[str]) -> None:
    """While parts are split, and while they are joined again."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shards, "_PART_KEYS", 2)
        sharded = Sharded[str, int]()
        for key, value in plain.items():
            assert sharded.add(key, 0) is None
            assert sharded.add(key, value) == 0
            sharded.put(key, value)
        assert len(sharded._parts) == max(-(-len(plain) // 2), 1)
        assert sorted(sharded.items()) == sorted(plain.items())
        assert sorted(sharded) == sorted(plain)
        assert sorted(sharded.values()) == sorted(plain.values())
        for key in (*plain, *others):
            assert sharded.get(key) == plain.get(key)
            assert (key in sharded) == (key in plain)
        for left, key in enumerate(reversed(plain)):
            assert sharded[key] == plain[key]
            sharded.remove(key)
            assert len(sharded) == len(plain) - left - 1
            assert all(sharded.get(other) == plain[other] for other in [*plain][: len(sharded)])
        assert len(sharded._parts) <= 1 + len(plain) // 3


def test_the_number_of_keys_in_one_part_is_limited() -> None:
    """So a part that grows is copied quickly."""
    sharded = Sharded[int, None]()
    for key in range(100_000):
        sharded.put(key, None)
    assert max(map(len, sharded._parts)) <= 2 * shards._PART_KEYS


# The timer wheel, compared with a plain list.


TIMES_MS = st.integers(0, 6) | st.sampled_from([63, 64, 65, 65_535, 65_536, 200_000, 9_000_000])


class DeadlinesAgainstAList(RuleBasedStateMachine):
    """`due` is the model. There are few times and ids, so that they often coincide; some times are hours apart."""

    def __init__(self) -> None:
        super().__init__()
        self.deadlines: TimerWheel[int] = TimerWheel()
        self.due: list[tuple[int, int]] = []

    @rule(due_ms=TIMES_MS, job_id=st.integers(1, 30))
    def add(self, due_ms: int, job_id: int) -> None:
        """A deadline is added. Each job has at most one."""
        if job_id not in [known for _, known in self.due]:
            self.deadlines.add(due_ms, [job_id])
            self.due.append((due_ms, job_id))

    @precondition(lambda self: self.due)
    @rule(data=st.data())
    def discard(self, data: st.DataObject) -> None:
        """A deadline is removed before it is due, as most are."""
        deadline = data.draw(st.sampled_from(self.due))
        self.due.remove(deadline)
        self.deadlines.discard(*deadline)

    @rule(now_ms=TIMES_MS, count_max=st.integers(0, 4))
    def take_due(self, now_ms: int, count_max: int) -> None:
        """A slice of those that are due is taken: the earliest first, then by id."""
        due = sorted(deadline for deadline in self.due if deadline[0] <= now_ms)[:count_max]
        assert self.deadlines.take_due(now_ms, count_max) == [job_id for _, job_id in due]
        self.due = [deadline for deadline in self.due if deadline not in due]

    @rule()
    def look(self) -> None:
        """`next_ms` makes `from_ms` exact, which it stays until a key is removed."""
        first_ms = min((due_ms for due_ms, _ in self.due), default=None)
        assert self.deadlines.next_ms() == first_ms
        assert self.deadlines.from_ms == (NEVER_MS if first_ms is None else first_ms)

    @invariant()
    def they_agree(self) -> None:
        """Both have the same deadlines, and reading removes none."""
        assert sorted(self.deadlines) == sorted(self.deadlines) == sorted(self.due)
        assert self.deadlines.from_ms <= min((due_ms for due_ms, _ in self.due), default=NEVER_MS)


TestDeadlinesAgainstAList = DeadlinesAgainstAList.TestCase
TestDeadlinesAgainstAList.settings = settings(max_examples=50, stateful_step_count=60)


def test_removed_deadlines_use_no_memory() -> None:
    """Thousands of jobs are concluded before their leases end, while one deadline stays."""
    deadlines: TimerWheel[int] = TimerWheel()
    deadlines.add(1, [1])
    for n in range(10_000):
        deadlines.add(86_400_000 + n, [2])
        deadlines.discard(86_400_000 + n, 2)
        assert deadlines.next_ms() == 1
    assert list(deadlines) == [(1, 1)]
    assert len(deadlines._order) == len(deadlines.spans) == 2
    deadlines.discard(1, 1)
    assert deadlines.next_ms() is None
    assert len(deadlines._order) == len(deadlines.spans) == 0


def test_discarding_an_unknown_deadline_does_nothing() -> None:
    """It was taken before, or the job has another deadline."""
    deadlines: TimerWheel[int] = TimerWheel()
    deadlines.discard(5, 1)
    deadlines.add(5, [1])
    for due_ms, key in ((6, 1), (5, 2), (70_000, 1)):
        deadlines.discard(due_ms, key)
    assert list(deadlines) == [(5, 1)]


def test_deadlines_of_one_millisecond_stay_in_order_across_slices() -> None:
    """Also if one is added for that millisecond between two slices."""
    deadlines: TimerWheel[int] = TimerWheel()
    for job_id in (5, 3, 9, 1):
        deadlines.add(100, [job_id])
    assert deadlines.take_due(99, 2) == []
    assert deadlines.take_due(100, 2) == [1, 3]
    deadlines.add(100, [2])
    assert deadlines.take_due(100, 2) == [2, 5]
    assert deadlines.take_due(100, 2) == [9]
    assert deadlines.take_due(100, 2) == []


@pytest.mark.parametrize("is_sorted", [False, True])
@pytest.mark.parametrize("due_ms", [641, 642, 650, 9_000])
def test_a_postponed_timer_is_due_at_its_new_time(due_ms: int, *, is_sorted: bool) -> None:
    wheel: TimerWheel[str] = TimerWheel()
    wheel.add(642, ["a"])
    if is_sorted:
        wheel.next_ms()
    wheel.postpone("a", 642, due_ms)
    assert [wheel.take_due(now_ms, 9) for now_ms in (due_ms - 1, due_ms)] == [[], ["a"]]


def test_a_large_slot_stays_in_order_while_timers_come_and_go(monkeypatch):
    monkeypatch.setattr("cqueue.server.core.structures.timers._UNSORTED_MAX", 2)
    wheel = TimerWheel()
    for due_ms, keys in ((641, [9, 5]), (640, [7]), (641, [3, 8, 6]), (642, [1, 2])):
        wheel.add(due_ms, keys)
    for due_ms, absent in ((641, 1), (641, 7), (643, 9)):
        wheel.discard(due_ms, absent)
    wheel.discard_all(641, [8, 5])
    wheel.discard_all(642, [2, 1])
    assert wheel.count_due(1_000) == 4
    assert wheel.take_due(1_000, 9) == [7, 3, 6, 9]
