"""Records who uses the margin beyond the cluster's limits, and who waits for it. `lifecycle.margin` has the rules."""

from msgspec import Struct

from cqueue.server.core.structures.sorted_list import SortedList


class Size(Struct, array_like=True, frozen=True, gc=False):
    """An amount of both limits of the cluster."""

    jobs: int = 0
    bytes: int = 0

    def __add__(self, other: Size) -> Size:
        return Size(self.jobs + other.jobs, self.bytes + other.bytes)

    def __sub__(self, other: Size) -> Size:
        return Size(self.jobs - other.jobs, self.bytes - other.bytes)

    def fits(self, limit: Size) -> bool:
        """Whether neither amount exceeds that of `limit`."""
        return self.jobs <= limit.jobs and self.bytes <= limit.bytes

    def at_most(self, limit: Size) -> Size:
        """This size, with each amount between 0 and that of `limit`."""
        return Size(max(min(self.jobs, limit.jobs), 0), max(min(self.bytes, limit.bytes), 0))


class Loan(Struct, array_like=True, frozen=True, gc=False):
    """What a job holds of the margin until it ends: for its children or, as a next job, for itself.

    family_id: the first job of its family. rank: the same for the whole family, and lower for an older family.
    """

    family_id: int
    rank: int
    size: Size


class Borrower(Struct):
    """The sum of one family's loans, and the jobs that hold them."""

    rank: int
    size: Size = Size()
    holder_ids: set[int] = set()


class Waiter(Struct, array_like=True, frozen=True, gc=False):
    """A job whose new jobs were refused for lack of capacity under the lease `lease_token`.

    growth: what the new jobs would add to the cluster. rank: waiters with a lower rank are woken first.
    weight: how much the job counts towards holding back the other jobs of its `type`; see `structures.gates`.
    steps_ppm: how much its steps count towards the same, in millionths of a part of the margin.
    """

    type: str
    lease_token: int
    growth: Size
    rank: int
    weight: int
    steps_ppm: int = 0


class MarginRecord(Struct, array_like=True, frozen=True):
    """A `Margin` in a snapshot."""

    loans: list[tuple[int, Loan]] = []
    failed: dict[int, int] = {}
    waiters: dict[int, Waiter] = {}


class Margin:
    """The loans and the waiters, by job id.

    families: the families with loans, the oldest first. size: the sum of all loans.
    failed: the bytes that failed parents still keep for their children. failed_bytes: their sum.
    asleep: (rank, id) of the waiters that are SCHEDULED.
    """

    __slots__ = ("asleep", "failed", "failed_bytes", "families", "loans", "size", "waiters")

    def __init__(self, record: MarginRecord | None = None) -> None:
        record = record or MarginRecord()
        self.loans: dict[int, Loan] = {}
        self.families: dict[int, Borrower] = {}
        self.size = Size()
        self.failed = record.failed
        self.failed_bytes = sum(record.failed.values())
        self.waiters: dict[int, Waiter] = {}
        self.asleep: SortedList[tuple[int, int]] = SortedList()
        for job_id, loan in record.loans:
            self.lend(job_id, loan.family_id, loan.rank, loan.size)

    def dump(self) -> MarginRecord:
        """The margin for a snapshot. `State.add_waiter` loads the waiters."""
        loans = sorted(self.loans.items(), key=lambda pair: (pair[1].rank, pair[0]))
        return MarginRecord(loans, self.failed, self.waiters)

    def size_of(self, job_id: int) -> Size:
        """What a job holds."""
        return self.loans[job_id].size if job_id in self.loans else Size()

    def lend(self, job_id: int, family_id: int, rank: int, size: Size) -> None:
        """Add to the loan of a job. `rank` counts only for a family without loans, and is then the highest so far."""
        family = self.families.setdefault(family_id, Borrower(rank))
        self.loans[job_id] = Loan(family_id, family.rank, self.size_of(job_id) + size)
        family.holder_ids.add(job_id)
        family.size += size
        self.size += size

    def repay(self, job_id: int, *, keeps_children: bool) -> None:
        """End the loan of a job that has one. A job that `keeps_children` has failed, and counts in `failed`."""
        loan = self.loans.pop(job_id)
        family = self.families[loan.family_id]
        family.holder_ids.remove(job_id)
        family.size -= loan.size
        self.size -= loan.size
        if not family.holder_ids:
            del self.families[loan.family_id]
        if keeps_children:
            self.failed[job_id] = self.failed.get(job_id, 0) + loan.size.bytes
            self.failed_bytes += loan.size.bytes

    def note_awake(self, job_id: int) -> None:
        """Record that the delay of a waiter has ended, if it had one."""
        entry = self.waiters[job_id].rank, job_id
        if next(self.asleep.since(entry), None) == entry:
            self.asleep.remove(entry)

    def forget_failure(self, job_id: int) -> None:
        """Stop counting the children of a job that is deleted or redriven."""
        self.failed_bytes -= self.failed.pop(job_id, 0)
