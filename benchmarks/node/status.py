"""`python -m benchmarks.node.status`: how much of the replica's CPU time the list of problems takes.

A single node in memory holds a million jobs in a thousand queues. The status is read while a job runs in each queue,
then with dead jobs in all queues, and then while another job dies before each read.
"""

from __future__ import annotations

import click

from benchmarks.harness import servers
from cqueue import Client


@click.command()
@click.option("--jobs", default=1_000_000, show_default=True, help="How many.")
@click.option("--queues", default=1_000, show_default=True, help="In how many queues.")
@click.option("--reads", default=40, show_default=True, help="How often the status is read in each situation.")
def main(*, jobs: int, queues: int, reads: int) -> None:
    """Read the status of a node with many queues and jobs."""
    names = [f"queue-{number}" for number in range(queues)]
    with (
        servers.running(servers.start_nodes(1, None, more=["--workers", "1"])) as nodes,
        Client("{}:{}".format(*nodes[0].address)) as client,
    ):

        def kill(queue: str, count: int) -> None:
            for job in client.dequeue_many(count, queue=queue):
                client.fail(job, error="the bank is down", retryable=False)

        def measure(situation: str, count: int, *, is_failing: bool = False) -> None:
            before = servers.cpu_of(nodes)
            for _ in range(count):
                if is_failing:
                    kill(names[0], 1)
                problems = len(client.status().problems)
            used = servers.cpu_of(nodes) - before
            replica_ms, web_ms = used.replica_s * 1000 / count, used.web_s * 1000 / count
            click.echo(f"{situation}: {problems} problems, replica {replica_ms:.1f} ms, web {web_ms:.1f} ms")

        for name in names:
            client.enqueue_many([{"queue": name}] * (jobs // queues))
            client.dequeue(queue=name, lease_seconds=3600)
        measure("no failures", reads)
        for name in names:
            kill(name, 10)
        measure("the first read after 10 jobs of each queue have died", 1)
        while client.status().is_partial:
            pass
        measure("later reads", reads)
        measure("a job dies before each read", reads, is_failing=True)


if __name__ == "__main__":
    main()
