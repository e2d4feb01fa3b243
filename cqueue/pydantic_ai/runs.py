"""`Run`: one run of an agent in one call of a task. It names the run's steps, and remembers which have failed.

A name such as `shop 2: charge 3.1` has the agent, the number of its run in the job, and a place in that run. Jobs store
these names, so they must never change. They depend neither on the names that pydantic-ai gives its operations, nor on
the ids that a provider gives its tool calls.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final
from uuid import NAMESPACE_OID, uuid5
from weakref import WeakKeyDictionary

from cqueue.tasks.contexts import TaskContext, context
from cqueue.tasks.current_task import current
from cqueue.worker.steps.flow import inside
from cqueue.worker.steps.steps import Steps

NAME_CHARS_MAX: Final = 100
"""A longer name is cut, and gets a hash. The name of a step may have 128 characters."""


@dataclass
class Failure:
    """An error that a step has raised in the agent.

    is_early: whether the step has just run with one try, so that the agent's hooks got the error at once.
    is_followed: whether the run has started another step since, which makes the error final.
    """

    error: Exception
    is_early: bool
    is_followed: bool = False


@dataclass(eq=False)
class Run:
    """The state of a run. Only the event loop that runs the agent writes it.

    name: the agent's name, and the number of this run among those of the agent in the job.
    handles_model_errors, handles_tool_errors: whether a hook of the agent may recover from such errors.
    requests_sent: for each step of a model request, whether it has run, and was not only replayed.
    """

    name: str
    handles_model_errors: bool = False
    handles_tool_errors: bool = False
    failures: list[Failure] = field(default_factory=list)
    requests_sent: list[bool] = field(default_factory=list)
    _counts: Counter[str] = field(default_factory=Counter)

    def numbered(self, label: str) -> str:
        """The name of the next step with this label, such as `shop 1: model 3`."""
        return self.name_of(self.next_place(label))

    def next_place(self, label: str) -> str:
        """As `numbered`, without the name of the run."""
        place = tool_call.get()
        label = f"{place} {label}" if place else label
        return f"{label} {self._count(label)}"

    @property
    def part(self) -> int:
        """How many model requests the run has started."""
        return self._counts["model"]

    @property
    def next_request(self) -> str:
        """The name that the step of the next model request will get."""
        return self.name_of(f"model {self.part + 1}")

    @property
    def next_tool_call(self) -> str:
        """The name that `of_tool_call` will return."""
        place = tool_call.get() or "tool"
        count = self._counts[place] + 1
        return self.name_of(place if count == 1 else f"{place} ({count})")

    def of_tool_call(self) -> str:
        """The name of the step that runs the current tool call. A hook may run a call more than once."""
        name = self.next_tool_call
        self._count(tool_call.get() or "tool")
        return name

    def name_of(self, label: str) -> str:
        """A valid name for the only step with this label."""
        name = f"{self.name}: {label}"
        if len(name) <= NAME_CHARS_MAX and name.isprintable():
            return name
        return f"{_start_of(name)} {digest_of(name)}"

    def note_step(self) -> None:
        """Record that the run starts a step."""
        for failure in self.failures:
            failure.is_followed = True

    def _count(self, label: str) -> int:
        self._counts[label] += 1
        return self._counts[label]


class Runs:
    """Numbers the runs of one call of a task, for each agent in the order in which they start."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._reserved: dict[str, Run] = {}
        self._setups: dict[str, Run] = {}

    def reserve(self, agent: str) -> str:
        """Number a run before its setup, whose I/O could change the order. Returns an id that each replay repeats."""
        run, job = self._next(agent), context().job
        _check_path(agent, run)
        # With the time, the id is also unique among clusters, and after a node without a disk has restarted.
        run_id = str(uuid5(NAMESPACE_OID, f"{job.id} {job.created_at.timestamp():.3f} {run.name!r}"))
        self._reserved[run_id] = run
        return run_id

    def start(self, agent: str, run_id: str | None) -> Run:
        """The run that was reserved under this id, or a new one if the program has chosen the id."""
        return self._reserved.pop(run_id or "", None) or self._next(agent)

    def setup_of(self, agent: str) -> Run:
        """The stand-in for steps that come before their run has started, such as a listing of tools."""
        return self._setups.setdefault(agent, Run(agent))

    def _next(self, agent: str) -> Run:
        self._counts[agent] += 1
        return Run(f"{agent} {self._counts[agent]}")


def _start_of(name: str) -> str:
    """What the name of a step keeps of a text that may be too long, or not printable."""
    return "".join(filter(str.isprintable, name))[:NAME_CHARS_MAX]


def _check_path(agent: str, run: Run) -> None:
    """Park the job if a new run would begin although stored work is skipped, as after the agent was renamed.

    The run's own steps come too late for that check, because pydantic-ai calls them beside other asyncio tasks.
    """
    steps = steps_of_job()
    prefixes = _start_of(f"{run.name}: "), _start_of(f"{agent}: ")
    if any(name.startswith(prefixes) for name in steps.stored.unreached()):
        return
    with steps.flow.guarded(run.next_request):
        steps.flow.check_path(run.next_request)


current_run: Final[ContextVar[Run | None]] = ContextVar("cqueue_agent_run", default=None)
tool_call: Final[ContextVar[str]] = ContextVar("cqueue_agent_tool_call", default="")
"""The place of the tool call that is being validated or run. Parallel calls count their steps separately."""
_runs: Final[WeakKeyDictionary[TaskContext, Runs]] = WeakKeyDictionary()


def runs_of_job() -> Runs:
    """The runs of the task that is running."""
    return _runs.setdefault(context(), Runs())


def run_of(agent: str) -> Run:
    """The run to which the next step of this agent belongs."""
    return current_run.get() or runs_of_job().setup_of(agent)


def steps_of_job() -> Steps:
    """The steps of the task that is running."""
    return context()._own_steps()  # noqa: SLF001 - hidden from users


def is_inside_step() -> bool:
    """Whether the function of one of the job's steps is running, so that no other step may start."""
    return inside.get() is steps_of_job().flow


def may_add_steps() -> bool:
    """Whether a task is running, and is not inside one of its steps."""
    return current.get(None) is not None and not is_inside_step()


def digest_of(text: str) -> str:
    """Twelve printable characters that stand for any text."""
    return sha256(text.encode(errors="backslashreplace")).hexdigest()[:12]


@contextmanager
def setting[T](variable: ContextVar[T], value: T) -> Iterator[None]:
    """Give a context variable a value during the `with` block."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
