"""`cqueue dev`: a cluster in one terminal."""

from __future__ import annotations

import os
import re
import signal
from contextlib import ExitStack

import pytest

from cqueue import Client as Caller
from cqueue.cli.command import Exit
from cqueue.cli.nodes import dev as commands
from cqueue.cli.nodes.dev_cluster import RAFT_PORTS_ABOVE
from tests.cli.running import run
from tests.harness.client import Client, NotSent, Unreachable
from tests.harness.fixtures import StartCommand
from tests.harness.processes import CQUEUE, HOST, START_S, Command, Ports
from tests.support import eventually

COUNT = 3


class Dev:
    """A running `cqueue dev` and a client for each of its nodes."""

    def __init__(self, command: Command, port: int) -> None:
        self.command = command
        self.clients = [Client(HOST, port + position) for position in range(COUNT)]

    def wait_ready(self) -> None:
        """Wait until `/readyz` returns 200 on every node."""

        def ready() -> bool:
            assert self.command.processes(), self.command.log
            return all(client.ask("GET", "/readyz").status == 200 for client in self.clients)

        eventually(ready, within_s=START_S, ignoring=Unreachable)

    def pids(self) -> list[int]:
        """The pid of each node's supervisor, from its latest log line."""
        return [int(re.findall(rf"node {number} │ .*pid (\d+)", self.command.log)[-1]) for number in (1, 2, 3)]


@pytest.fixture
def dev(start_command: StartCommand, ports: Ports, cleanup: ExitStack) -> Dev:
    """A running `cqueue dev` whose nodes are ready."""
    port = ports.reserve_row(COUNT, RAFT_PORTS_ABOVE)
    running = Dev(start_command([*CQUEUE, "dev", "--nodes", str(COUNT), "--no-demo", "--port", str(port)]), port)
    for client in running.clients:
        cleanup.callback(client.close)
    running.wait_ready()
    return running


@pytest.mark.gate("clusters")
def test_every_node_accepts_every_request(dev: Dev) -> None:
    """A job is enqueued, dequeued and concluded on three different nodes."""
    first, second, third = dev.clients

    assert first.call("PUT", "/jobs/enqueue").body == {"id": 1}
    assert second.call("POST", "/jobs/dequeue").body["id"] == 1
    assert third.call("POST", "/jobs/1/conclude").body["status"] == "CONCLUDED"
    assert len(first.call("GET", "/cluster").body["members"]) == COUNT
    eventually(lambda: " top --node " in dev.command.log)


@pytest.mark.gate("clusters")
def test_a_killed_node_restarts_and_catches_up(dev: Dev) -> None:
    """The other nodes keep serving after SIGKILL, even if it was the leader."""
    first, second, _ = dev.clients
    job_id = first.call("PUT", "/jobs/enqueue").body["id"]
    pid = dev.pids()[0]

    os.kill(pid, signal.SIGKILL)
    assert second.call("POST", "/jobs/dequeue").body["id"] == job_id
    eventually(lambda: dev.pids()[0] != pid, within_s=START_S)
    dev.wait_ready()

    assert first.call("GET", f"/jobs/{job_id}?consistency=stale").body["status"] == "IN_PROGRESS"


@pytest.mark.gate("clusters")
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_one_signal_stops_all_nodes(dev: Dev, name: str) -> None:
    """Ctrl-C reaches every process of the terminal, SIGTERM only the command. Both stop all nodes with exit code 0."""
    if name == "SIGINT":
        dev.command.send_signal_to_group(signal.SIGINT)
    else:
        dev.command.send_signal(signal.SIGTERM)

    assert dev.command.wait() == 0
    dev.command.wait_gone()
    assert "Traceback" not in dev.command.log
    with pytest.raises(NotSent):
        dev.clients[0].ask("GET", "/livez")


@pytest.mark.gate("clusters")
def test_all_nodes_exit_when_the_command_is_killed(dev: Dev) -> None:
    """SIGKILL of `cqueue dev` leaves no process behind."""
    dev.command.kill()

    assert dev.command.processes() == []


@pytest.mark.gate("clusters")
def test_the_clock_of_the_cluster_can_be_moved_forward(dev: Dev, wording) -> None:
    """Delayed jobs become due. It cannot move back or too far ahead, and the port has to be that of the first node."""
    port = int(dev.command.arguments[-1])
    with Caller(*(f"{HOST}:{port + position}" for position in range(COUNT))) as client:
        added = client.enqueue(delay_seconds=6 * 86_400)
        told = run("dev", "clock", "+6d1h", "--port", port, "--json")
        assert (told.exit_code, told.values) == (Exit.DONE, [{"ahead_seconds": 522_000}])
        assert eventually(lambda: client.get(added.id).status == "QUEUED", within_s=START_S)

    back = run("dev", "clock", "--port", port, "--", "-1h")
    assert (back.exit_code, back.stderr) == (Exit.REFUSED, wording)
    assert run("dev", "clock", "+3660d", "--port", port).exit_code == Exit.REFUSED
    assert run("dev", "clock", "+1h", "--port", port + 1).exit_code == Exit.UNAVAILABLE


@pytest.mark.gate("clusters")
def test_the_demo_loses_no_job_when_the_leader_is_killed(
    start_command: StartCommand, ports: Ports, cleanup: ExitStack
) -> None:
    """The test runs the `kill` command that the terminal suggests; the demo keeps processing jobs."""
    port = ports.reserve_row(COUNT, RAFT_PORTS_ABOVE)
    running = start_command([*CQUEUE, "dev", "--port", str(port)])
    eventually(lambda: counted(running) > 10, within_s=START_S)
    (pid,) = re.findall(r"^  kill -9 (\d+)$", running.log, re.MULTILINE)

    before = counted(running)
    os.kill(int(pid), signal.SIGKILL)

    eventually(lambda: counted(running) > before + 20, within_s=START_S)
    assert running.log.rstrip().endswith(" 0 lost")
    running.send_signal_to_group(signal.SIGINT)
    assert running.wait() == 0
    running.wait_gone()


def counted(running: Command) -> int:
    """The number of finished jobs in the latest counts of the demo."""
    found = re.findall(r" enqueued, ([\d,]+) done,", running.log)
    return int(found[-1].replace(",", "")) if found else 0


@pytest.mark.parametrize(
    ("text", "seconds"), [("+7d", 604_800), ("1h30m", 5_400), ("-1h", -3_600), ("+0s", 0), ("+1d2h3m4s", 93_784)]
)
def test_a_duration_is_parsed_with_its_units(text: str, seconds: int) -> None:
    """Seconds, minutes, hours and days, which can be combined."""
    context = commands.clock.make_context("clock", ["--", text])
    assert context.params["by"] == seconds


@pytest.mark.parametrize("text", ["", "7", "+7", "7w", "+-7d", "1.5h"])
def test_an_invalid_duration_is_wrong_usage(text: str) -> None:
    """The message shows a valid one."""
    said = run("dev", "clock", "--", text)
    assert (said.exit_code, "+7d" in said.stderr) == (Exit.USAGE, True)


@pytest.mark.gate("clusters")
def test_a_port_in_use_is_reported_in_one_line(dev: Dev, start_command: StartCommand, wording) -> None:
    """The exit code is 3, and the cluster that uses the port keeps running."""
    port = dev.command.arguments[-1]

    second = start_command([*CQUEUE, "dev", "--port", port])

    assert second.wait(START_S) == 3
    assert [line.replace(port, "<port>") for line in second.log.splitlines()] == wording
    assert dev.clients[0].call("PUT", "/jobs/enqueue").status == 201


@pytest.mark.gate("clusters")
def test_another_address_can_be_chosen(start_command: StartCommand, ports: Ports, cleanup: ExitStack) -> None:
    """Such as that of a container."""
    port = ports.reserve_row(1, RAFT_PORTS_ABOVE)
    start_command([*CQUEUE, "dev", "--nodes", "1", "--no-demo", "--addr", "127.0.0.2", "--port", str(port)])
    client = Client("127.0.0.2", port)
    cleanup.callback(client.close)
    eventually(lambda: client.ask("GET", "/readyz").status == 200, within_s=START_S, ignoring=Unreachable)


@pytest.mark.gate("clusters")
def test_a_single_node_is_not_offered_to_be_killed(start_command: StartCommand, ports: Ports) -> None:
    port = ports.reserve_row(1, RAFT_PORTS_ABOVE)
    running = start_command([*CQUEUE, "dev", "--nodes", "1", "--no-demo", "--port", str(port)])
    eventually(lambda: " top --node " in running.log, within_s=START_S)
    assert "kill" not in running.log
