"""`cqueue work`: runs a program for each job. Turns the options into a `cqueue.worker.Worker`."""

import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from threading import Event
from typing import TYPE_CHECKING

import click

from cqueue import logs, system
from cqueue.cli.client import NodeOptions, connect, nodes_option
from cqueue.cli.command import Command, Exit, log_level_option, number_option
from cqueue.cli.job_selection import queues_option, types_option
from cqueue.client.requests.request import Request, nothing
from cqueue.errors import CqueueError, Refused, Unusable
from cqueue.system.sessions import RunningSessions
from cqueue.worker.options import help_of
from cqueue.worker.processes.supervisor import Supervisor

if TYPE_CHECKING:
    from cqueue.worker.worker import Worker


@click.command(
    cls=Command,
    examples=[
        ("cqueue work --type email.send -- ./send.sh --fast", "run a script for each job of a type"),
        (
            "cqueue work --queue images --concurrency 4 --until-empty -- convert.py",
            "process a queue until it is empty, four jobs at a time",
        ),
        (
            "cqueue work --queue urgent/5 --queue mail/1 -- ./send.sh",
            "take five jobs from `urgent` for each job from `mail`",
        ),
    ],
    ends=(Exit.DONE, Exit.REFUSED, Exit.USAGE, Exit.UNAVAILABLE, Exit.UNKNOWN),
)
@types_option
@queues_option
@number_option("--concurrency", "Maximum number of jobs at a time.", 1, 1, 1000)
@number_option("--lease-seconds", "Length of the lease, which is renewed while COMMAND runs.", 30, 1, 86_400)
@click.option(
    "--timeout",
    type=click.FloatRange(0, min_open=True),
    metavar="SECONDS",
    help="Maximum run time of COMMAND; by default, unlimited.",
)
@number_option(
    "--kill-after", "Time between SIGTERM and SIGKILL when COMMAND has to stop.", 5.0, 0, 9, metavar="SECONDS"
)
@number_option(
    "--grace", "Time for running jobs to finish after SIGTERM, SIGHUP or Ctrl-C.", 18.0, 0, 86_400, metavar="SECONDS"
)
@click.option(
    "--until-empty",
    is_flag=True,
    help="Exit when no job is ready. Jobs held back only by a rate or concurrency limit count as ready.",
)
@click.option(
    "--never-step-back", is_flag=True, help="Keep taking jobs of a type that fails here but not at other workers."
)
@click.option("--heartbeat-file", metavar="FILE", help=help_of("heartbeat_file"))
@log_level_option("info")
@nodes_option
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def work(  # noqa: PLR0917 - click passes them by name
    nodes: NodeOptions,
    types: tuple[str, ...],
    queues: Sequence[str] | Mapping[str, int],
    concurrency: int,
    lease_seconds: int,
    timeout: float | None,
    kill_after: float,
    grace: float,
    heartbeat_file: str | None,
    log_level: str,
    command: tuple[str, ...],
    *,
    until_empty: bool,
    never_step_back: bool,
) -> None:
    """Run COMMAND for each job, until Ctrl-C or SIGTERM.

    COMMAND reads the payload as JSON from stdin, and the job from the environment: CQUEUE_JOB_ID, CQUEUE_TYPE,
    CQUEUE_QUEUE, CQUEUE_ATTEMPT, CQUEUE_MAX_ATTEMPTS, CQUEUE_LEASE_TOKEN, CQUEUE_TAGS and CQUEUE_NODE. Its stdout
    becomes the result of the job, as JSON if it is valid JSON, else as text.

    \b
    exit code 0     the job is concluded
    75              the job is retried after its backoff
    65              the job is DEAD, without a retry
    any other       the attempt failed, with the end of stderr as its error; the job is retried after its backoff

    If a job is cancelled, times out or loses its lease, COMMAND and all processes it started get SIGTERM, then SIGKILL.
    """  # noqa: D301 - \b tells click not to rewrap the lines
    from cqueue.worker.subprocess_handler import Program  # noqa: PLC0415 - only this command loads the worker
    from cqueue.worker.worker import Worker  # noqa: PLC0415

    program = shutil.which(command[0])
    if program is None:
        raise click.BadParameter(f"{command[0]}: command not found", param_hint="COMMAND")
    logs.configure(log_level, "auto")
    try:
        worker = Worker(
            *nodes.urls,
            queues=queues,
            concurrency=concurrency,
            prefetch=0,
            never_step_back=never_step_back,
            lease_seconds=lease_seconds,
            timeout_s=timeout,
            grace_s=grace,
            heartbeat_file=heartbeat_file,
            cleanup_s=kill_after + 1,
            token=nodes.token,
            token_file=nodes.token_file,
            ca_file=nodes.ca,
            cert_file=nodes.cert,
            key_file=nodes.key,
        )
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--node") from error
    if until_empty:
        _expect_node(nodes)
    variables = {"CQUEUE_NODE": nodes.urls[0]}
    if not system.IS_UNIX:
        from cqueue.system.job_objects import JobObjects  # noqa: PLC0415 - only Windows needs it

        # By its name alone, Windows finds only a program that ends in .exe.
        Program((program, *command[1:]), kill_after, variables, JobObjects(), Event()).register(worker, types)
        sys.exit(_run(worker, until_empty=until_empty))
    # Track more programs than `concurrency`, so that new jobs can start while cancelled ones are being stopped.
    running, stopping = RunningSessions(4 * concurrency), Event()
    Program(command, kill_after, variables, running, stopping).register(worker, types)

    def stop() -> None:
        stopping.set()
        worker.stop()

    run = partial(_run, worker, until_empty=until_empty)
    sys.exit(Supervisor(run, stop, running, kill_after_s=kill_after, grace_s=grace).run())


def _run(worker: Worker, *, until_empty: bool) -> int:
    try:
        worker.run(until_empty=until_empty)
    except CqueueError as error:
        raise Unusable(error.detail, exit_code=Exit.of(error)) from error
    except OSError as error:
        raise Unusable(f"a TLS file cannot be used: {error}") from error
    return Exit.DONE


def _expect_node(nodes: NodeOptions) -> None:
    """Check that a node becomes available within `--retry`: with `--until-empty`, the command fails if none does."""
    with connect(nodes) as client, suppress(Refused):  # a proxy may refuse this path
        client.run(Request("GET", "/readyz", nothing))
