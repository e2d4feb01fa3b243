"""Runs `cqueue work` as a supervisor and a worker, so that no job's command survives when either process is killed.

This module needs Unix; `cqueue.system.job_objects` takes its place on Windows.

the supervisor    has the pid that a shell, systemd or a container knows. It handles signals and reaps orphaned
                  processes, as the first process of a container must
the worker        its child, in a separate session, which signals to the process group and Ctrl-Z do not reach

SIGTERM, SIGINT, SIGHUP      the worker stops; SIGHUP stays ignored if it was, as under nohup
a second signal, or SIGQUIT  the worker and its commands are killed
the worker is killed         the supervisor sends SIGTERM to its commands, then SIGKILL
the supervisor is killed     the worker sends SIGTERM to its commands, then SIGKILL, and ends
"""

import math
import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Thread
from typing import Final

from cqueue import logs
from cqueue.forking import fork
from cqueue.system.process_calls import adopt_orphans, outlive_parent
from cqueue.system.sessions import POLL_S, RunningSessions
from cqueue.worker.processes.this_process import SAME_SIGNAL_S, do_nothing

log = logs.of("cqueue.worker.supervisor")

OVERTIME_S: Final = 15.0
"""After the grace period: time for the worker to end commands (`--kill-after`, at most 9 s), release jobs and exit."""
REPORT_S: Final = 5.0
"""How long a worker has to report its jobs after its supervisor has died and its commands were ended."""

_STOP: Final = b"s"


class Supervisor:
    """Runs a worker in a child process, passes stop signals on to it, and ends the commands that it leaves behind.

    work: runs the worker in the child, and returns the exit code.
    stop: stops the worker gracefully. It is called in the child, possibly several times and from any thread.
    running: the record of the worker's running commands.
    kill_after_s: the time between SIGTERM and SIGKILL for a command that must stop.
    grace_s: how long commands may take to finish when the worker stops.
    """

    def __init__(
        self,
        work: Callable[[], int],
        stop: Callable[[], None],
        running: RunningSessions,
        *,
        kill_after_s: float,
        grace_s: float,
    ) -> None:
        self._work, self._stop, self._running = work, stop, running
        self._kill_after_s, self._grace_s = kill_after_s, grace_s
        self._stopped_s = math.inf
        self._killed_by = 0

    def run(self) -> int:
        """Run until the worker has ended.

        Returns:
            The worker's exit code; if it was killed, 128 plus the number of the signal that caused that.
        """
        stops = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT}
        if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
            stops.remove(signal.SIGHUP)
        # If SIGCHLD were ignored, the kernel would discard exit codes. With its default action, macOS discards it.
        signal.signal(signal.SIGCHLD, do_nothing)
        signals = {*stops, signal.SIGCHLD, signal.SIGALRM}
        signal.pthread_sigmask(signal.SIG_BLOCK, signals)
        adopt_orphans()
        reader, writer = os.pipe()

        def body() -> int:
            os.close(writer)
            return self._be_worker(reader)

        worker = fork(body)
        os.close(reader)
        while (code := _reap(worker)) is None:
            number = signal.sigwait(signals)
            if number != signal.SIGCHLD:
                self._obey(number, worker, writer)
        is_accident = code < 0 and not self._killed_by
        if is_accident:
            log.warning("worker_process_ended", pid=worker, code=code)
        # Commands that the worker did not end, because it was killed or gave up waiting.
        self._running.end(self._kill_after_s if is_accident else 0)
        _reap(worker)
        return 128 + (self._killed_by or -code) if code < 0 else code

    def _obey(self, number: int, worker: int, writer: int) -> None:
        now_s = time.monotonic()
        if number == signal.SIGALRM:
            log.warning("process_killed", process="worker")
            number = signal.SIGKILL
        if number in {signal.SIGQUIT, signal.SIGKILL} or now_s - self._stopped_s > SAME_SIGNAL_S:
            self._killed_by = number
            os.kill(worker, signal.SIGKILL)
        elif self._stopped_s == math.inf:
            self._stopped_s = now_s
            with suppress(BrokenPipeError):  # it has just ended
                os.write(writer, _STOP)
            signal.setitimer(signal.ITIMER_REAL, self._grace_s + OVERTIME_S)

    def _be_worker(self, reader: int) -> int:
        # Leave the terminal's process group, which receives its signals.
        os.setsid()
        # Until now the child could safely die with the supervisor. From here on it must survive to end its commands.
        outlive_parent()
        # A signal that is ignored here, such as by a shell for background jobs, would be ignored by every command, and
        # scripts could not trap it. A signal with a handler, even an empty one, has its default action in a command.
        for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
            if signal.getsignal(number) is signal.SIG_IGN:
                signal.signal(number, do_nothing)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda _number, _frame: self._stop())
        Thread(target=self._listen, args=(reader,), daemon=True).start()
        # Signal handlers run in the main thread, so it must stay free.
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self._work).result()

    def _listen(self, reader: int) -> None:
        while os.read(reader, len(_STOP)):
            self._stop()
        # The supervisor has ended. Until the worker has stopped, it may still start commands, so repeat this.
        self._stop()
        until_s = time.monotonic() + self._kill_after_s + REPORT_S
        while time.monotonic() < until_s:
            self._running.end(self._kill_after_s)
            time.sleep(POLL_S)
        os._exit(128 + signal.SIGKILL)


def _reap(child: int) -> int | None:
    """Reap all child processes that have ended. Returns the exit code of `child`, or None if it was not among them."""
    code = None
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == child:
                code = os.waitstatus_to_exitcode(ended[1])
    return code
