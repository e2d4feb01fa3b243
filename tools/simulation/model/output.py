"""The model's output of jobs: a list of (step, line) for each job, in which every chunk is handled by itself."""

from __future__ import annotations

from itertools import groupby

from cqueue.server.core.state.output import OUTPUT_BYTES, RUN_BYTES
from tools.simulation.model.jobs import FINISHED, Record

Chunks = list[tuple[str, bytes]]


def change(job: Record, **fields: object) -> None:
    """Change the output of a job. passed: the chunks up to where the lease writes. later: those behind that place."""
    job["output"] = output = {**job["output"], **fields}
    chunks = output["passed"] + output["later"]
    runs = [step for step, _ in groupby(step for step, _ in chunks)]
    job["output_bytes"] = OUTPUT_BYTES + size_of(chunks) + sum(RUN_BYTES + len(step) for step in runs)


def size_of(chunks: Chunks) -> int:
    """The bytes of the lines."""
    return sum(len(line) for _, line in chunks)


def of_steps(chunks: Chunks) -> Chunks:
    """The chunks that were written within steps."""
    return [chunk for chunk in chunks if chunk[0]]


def write(job: Record, step: str, lines: list[bytes]) -> None:
    """Add the lines of one part of a report, without regard to limits."""
    passed, later = job["output"]["passed"], job["output"]["later"]
    new = [(step, line) for line in lines]
    if step:
        count = max([at + 1 for at, chunk in enumerate(later) if chunk[0] == step], default=0)
        change(job, passed=passed + of_steps(later[:count]) + new, later=later[count:])
    elif later[: len(new)] == new:
        change(job, passed=passed + new, later=later[len(new) :])
    else:
        change(job, passed=passed + new, later=of_steps(later))


def cut(job: Record, bytes_max: int) -> None:
    """Remove the last chunks until the output fits."""
    while size_of((output := job["output"])["passed"] + output["later"]) > bytes_max:
        which = "later" if output["later"] else "passed"
        change(job, is_cut=True, is_full=True, **{which: output[which][:-1]})


def begin_lease(job: Record) -> None:
    """Keep the output of stored steps, and the output outside of steps unless the job has failed since."""
    if (output := job["output"]) and not job["dead_letter_source"]:
        stored = [name for name, step in job["steps"] if step.attempt and not step.is_error]
        receives = job["attempt"] + job["receives_before"]
        chunks = output["passed"] + output["later"]
        later = [chunk for chunk in chunks if (chunk[0] in stored if chunk[0] else receives == output["receives"])]
        change(job, passed=[], later=later, receives=receives, number=0, due_ms=0)
        change(job, is_cut=output["is_cut"] and bool(stored), is_full=False, is_gone=False)


def conclude(job: Record) -> None:
    """Drop what the last lease has not repeated. After a late conclusion, chunks may be missing."""
    if (output := job["output"]) and not (job["dead_letter_source"] or job["cancel_requested_ms"]):
        change(job, later=of_steps(output["later"]), is_cut=output["is_cut"] or job["status"] != "IN_PROGRESS")


def plan_deletion(job: Record, due_ms: int) -> None:
    """Set when the output of a job that ends is deleted, unless that is known already."""
    if (output := job["output"]) and not (output["due_ms"] or output["is_gone"]):
        change(job, due_ms=due_ms)


def end_of(job: Record) -> str | None:
    """How the job has ended for its readers, or None."""
    return "DEAD" if job["dead_letter_source"] else job["status"] if job["status"] in FINISHED else None


def expire(job: Record) -> None:
    """Delete the chunks of a job that has ended."""
    change(job, due_ms=0)
    if end_of(job):
        change(job, passed=[], later=[], is_cut=True, is_gone=True)


def show(job: Record) -> Record:
    """What a reader gets who begins at the start."""
    output = job["output"] or {"passed": [], "later": [], "is_cut": False, "is_gone": False}
    if output["is_gone"] and end_of(job):
        return {"code": "gone"}
    lines = b"".join(line for _, line in output["passed"] + output["later"])
    return {"lines": lines, "is_cut": output["is_cut"], "status": end_of(job)}
