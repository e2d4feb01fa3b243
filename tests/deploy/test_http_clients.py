"""Ordinary HTTP clients that follow the guide add each job once, and cost no job an attempt, whatever fails.

curl runs the guide's own scripts. `http_clients/` has the same programs for four other languages. Where a library
can repeat a dequeue by itself, it does: curl and Java are told to, and PHP's libcurl does so by default.
"""

import re
import shutil
import signal
import subprocess
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from tests.deploy.proxies import haproxy, nginx, wait_ready
from tests.docs.examples import save_http_scripts
from tests.harness.processes import START_S
from tests.support import do_without, eventually

SOURCES = Path(__file__).with_name("http_clients")
PRODUCE_WITH_CURL = """trap 'stopping=1' TERM
until [ "$stopping" ]; do bash produce.sh $((++number)); sleep 0.3; done"""


@pytest.fixture(scope="module")
def programs(subprocesses, tmp_path_factory):
    """The commands of a producer and a consumer, by their queue."""
    for name in ("curl", "haproxy", "javac", "jq", "nginx", "node", "php", "ruby"):
        if shutil.which(name) is None:
            do_without(f"no {name} (`make tools http-clients` installs it)")
    folder = tmp_path_factory.mktemp("programs")
    save_http_scripts(folder)
    consume = folder / "consume.sh"
    before_dequeue, after_dequeue = consume.read_text().split("--max-time 10")
    consume.write_text(f"{before_dequeue}--max-time 10 --fail --retry 1 --retry-all-errors{after_dequeue}")
    subprocess.run(["javac", "-d", folder, SOURCES / "Client.java"], check=True)
    commands = {
        "ruby": ["ruby", SOURCES / "client.rb"],
        "php": ["php", SOURCES / "client.php"],
        "java": ["java", "-Djdk.httpclient.enableAllMethodRetry=true", "-cp", folder, "Client"],
        "node": ["node", SOURCES / "client.mjs"],
    }
    found = {queue: ([*command, "produce"], [*command, "consume"]) for queue, command in commands.items()}
    bash = ["env", "-C", folder, "bash"]
    return found | {"orders": ([*bash, "-c", PRODUCE_WITH_CURL], [*bash, "consume.sh"])}


def done_by(consumer):
    return [int(number) for number in re.findall(r"^done (\d+)$", consumer.log, re.MULTILINE)]


def added_by(producer):
    return [int(number) for number in re.findall(r'^{"id":(\d+)}$', producer.log, re.MULTILINE)]


def wait_for_more(commands, count, of=done_by):
    goals = {command: len(of(command)) + count for command in commands}
    eventually(lambda: all(len(of(command)) >= goal for command, goal in goals.items()), within_s=START_S)


def stop(commands):
    for command in commands:
        command.send_signal(signal.SIGTERM)
    for command in commands:
        command.wait()


def longest_pause_s(jobs):
    times = [datetime.fromisoformat(job["created_at"]) for job in jobs]
    return max((later - earlier).total_seconds() for earlier, later in pairwise(times))


@pytest.mark.realtime
@pytest.mark.timeout(600)
@pytest.mark.parametrize("proxy", [None, haproxy, nginx], ids=["direct", "haproxy", "nginx"])
def test_each_job_is_added_once_and_needs_one_attempt(
    proxy, *, programs, start_cluster, start_command, ports, tmp_path
):
    cluster = start_cluster(durable=True, patient=False)
    addresses = [f"{node.host}:{node.port}" for node in cluster.nodes]
    if proxy:
        port = ports.reserve()
        start_command(proxy(tmp_path, port, addresses))
        wait_ready(port)
        addresses = [f"127.0.0.1:{port}"]
    producers, consumers = [], []
    for queue, (produce, consume) in programs.items():
        addresses.append(addresses.pop(0))  # so that each fault meets a client
        variables = {"CQUEUE_NODE": ",".join(addresses), "QUEUE": queue}
        producers.append(start_command(produce, variables))
        consumers.append(start_command(consume, variables))
    wait_for_more(consumers, 3)

    for node in cluster.nodes:
        node.stop()
        wait_for_more(consumers, 3)
        node.start_ready()
        wait_for_more(consumers, 3)
    if proxy:
        assert [each.log for each in producers + consumers if "failed" in each.log] == []

    leader = cluster.leader()
    leader.kill()
    wait_for_more(consumers, 5)
    leader.start_ready()
    wait_for_more(producers, 5, added_by)

    first_frozen = [len(added_by(producer)) - 1 for producer in producers]
    for follower in cluster.others(cluster.leader()):
        wait_for_more(producers, 10, added_by)  # until the proxy uses all nodes again
        follower.pause()
        wait_for_more(producers, 10, added_by)
        wait_for_more(consumers, 3)
        follower.resume()
        follower.wait_ready()

    stop(consumers)
    for consumer in consumers:
        consumer.start()
    wait_for_more(consumers, 3)
    stop(producers)
    total = sum(len(added_by(producer)) for producer in producers)
    eventually(lambda: leader.call("GET", "/jobs/stats").body["jobs"]["CONCLUDED"] >= total, within_s=START_S)

    # Consumers that are killed while they wait must not take the next jobs with them.
    for consumer in consumers:
        consumer.close()
    last_ids = leader.call("PUT", "/jobs/enqueue", [{"queue": queue, "payload": 0} for queue in programs]).body["ids"]
    for consumer in consumers:
        consumer.start()
    eventually(lambda: leader.call("GET", "/jobs/stats").body["jobs"]["CONCLUDED"] >= total + len(last_ids))

    for queue, producer, consumer, first in zip(programs, producers, consumers, first_frozen, strict=True):
        jobs = leader.call("GET", f"/jobs?queue={queue}&limit=1000").body["jobs"]
        assert [job["id"] for job in jobs[:-1]] == added_by(producer)
        assert {(job["status"], job["attempt"]) for job in jobs} == {("CONCLUDED", 1)}
        assert sorted(done_by(consumer)) == list(range(len(jobs)))
        pause_s = longest_pause_s(jobs[first:-1])
        print(f"{queue}: {len(jobs)} jobs, at most {pause_s:.1f} s apart with a frozen follower")  # noqa: T201
