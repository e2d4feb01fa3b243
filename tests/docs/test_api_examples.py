"""Runs the examples in the reference of the HTTP API, each page with an empty queue.

A shell example has to print the JSON below it as its last value. It has to fail if that is an error, and to succeed
otherwise.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue import testing
from tests.docs.api_pages import PAGES
from tests.docs.examples import FENCE, pattern_of
from tests.harness.fixtures import StartCluster
from tests.harness.processes import START_S, Cluster, environment
from tests.server.web.stream.client import StreamClient
from tests.support import eventually
from tools.pages import anchor_of, part_of

LANGUAGES: Final = {"sh", "json", ""}
OF_THE_MOMENT: Final = {
    "index",
    "term",
    "commit_index",
    "applied_index",
    "last_index",
    "last_term",
    "per_second",
    "clock_offset_seconds",
    "request_id",
}
"""Fields whose value differs from run to run."""
TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z")
EXAMPLES: Final = PAGES | {
    f"{page}#{anchor_of(heading)}": part_of(page, heading)
    for page, heading in (
        ("other-languages/consumers.md", "Dequeue-Key"),
        ("other-languages/consumers.md", "Sessions"),
        ("reference/api/sqs.md", "Messages and routes"),
    )
}
"""The reference, and the sections of guides whose requests test_examples.py does not run."""
OF_ONE_NODE: Final = [place for place in EXAMPLES if place != "reference/api/cluster.md"]


def blocks_of(text: str) -> list[tuple[str, str]]:
    """(language, content) of each fenced block."""
    parts = FENCE.split(text)
    return list(zip(parts[1::3], parts[2::3], strict=True))


def is_like(shown: Any, real: Any) -> bool:
    """Whether an answer matches the one on a page, except for times and `OF_THE_MOMENT`; `…` matches any string."""
    if isinstance(shown, dict) and isinstance(real, dict):
        return shown.keys() == real.keys() and all(
            name in OF_THE_MOMENT or is_like(value, real[name]) for name, value in shown.items()
        )
    if isinstance(shown, list) and isinstance(real, list):
        return len(shown) == len(real) and all(map(is_like, shown, real, strict=True))
    if isinstance(shown, str) and isinstance(real, str):
        return shown in {real, "…"} or bool(TIME.fullmatch(shown) and TIME.fullmatch(real))
    return bool(shown == real)


def last_json_in(text: str) -> Any:
    """The last of several consecutive JSON values."""
    decoder, value = json.JSONDecoder(), None
    while text := text.lstrip():
        value, end = decoder.raw_decode(text)
        text = text[end:]
    return value


def run_examples(text: str, directory: Path, places: Mapping[str, str]) -> None:
    """Run the shell examples of `text` in their order, and compare their output with the block below each.

    places: parts of the examples, such as addresses, and what to replace them with.
    """
    (directory / ".curlrc").write_text("silent\nshow-error\nfail-with-body\n")
    for name, real in places.items():
        text = text.replace(name, real)
    blocks = blocks_of(text)
    for (language, program), (below, shown) in zip(blocks, [*blocks[1:], ("", "")], strict=True):
        if language != "sh":
            continue
        done = subprocess.run(
            ["sh", "-ec", program],
            cwd=directory,
            env={**environment(ID="2", QUEUE="mail"), "CURL_HOME": str(directory)},
            capture_output=True,
            text=True,
            check=False,
            timeout=START_S,
        )
        is_problem = below == "json" and '"urn:cqueue:problem:' in shown
        assert (done.returncode != 0) == is_problem, f"{program}\n{done.stdout}\n{done.stderr}"
        if below == "json":
            assert is_like(json.loads(shown), last_json_in(done.stdout)), f"{program}\n{done.stdout}"
        elif below == "":
            assert re.search(pattern_of(shown), done.stdout), f"{program}\n{done.stdout}"


@pytest.mark.parametrize("page", EXAMPLES)
def test_every_example_is_a_command_or_json(page: str) -> None:
    """JSON has to be valid. Plain text may only follow a command, as its output."""
    blocks = blocks_of(EXAMPLES[page])
    for above, (language, content) in zip([("", ""), *blocks], blocks, strict=False):
        assert language in LANGUAGES
        if language == "json":
            json.loads(content)
        assert language or above[0] == "sh"


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("page", OF_ONE_NODE)
def test_the_examples_print_what_the_page_shows(page: str, tmp_path: Path) -> None:
    """On a single node with an empty queue."""
    with testing.queue() as q:
        run_examples(EXAMPLES[page], tmp_path, {"localhost:3000": q.address})


def test_the_example_of_a_stream_is_answered_as_shown() -> None:
    """The first frame is sent by the client, the second one has the messages that it receives."""
    frames = [json.loads(content) for language, content in blocks_of(given_stream()) if language == "json"]
    with testing.queue() as q, StreamClient(int(q.address.partition(":")[2])) as client:
        client.send(frames[0])
        received: list[Any] = []
        while len(received) < len(frames[1]):
            received += client.frame()
    for message in frames[1]:
        assert any(is_like(message, real) for real in received), f"{message}\n{received}"


def given_stream() -> str:
    """The section about `GET /stream`, with its examples."""
    return PAGES["reference/api/events.md"].partition("\n## GET /stream\n")[2]


@pytest.fixture
def cluster(start_cluster: StartCluster) -> Cluster:
    """Three nodes in the order of their names, led by the second."""
    three = start_cluster()
    three.nodes.sort(key=lambda node: str(node.settings["raft_addr"]))
    assert three.nodes[0].ask("POST", "/cluster/transfer", {"to": three.nodes[1].settings["raft_addr"]}).status == 200
    assert three.leader() is three.nodes[1]
    # A majority elects the leader, so the link between the followers may open later.
    eventually(lambda: all(member["version"] for member in three.nodes[0].status()["members"]))
    return three


def test_the_examples_for_clusters_print_what_the_page_shows(cluster: Cluster, tmp_path: Path) -> None:
    """On the first of three nodes. The others are killed before the examples of `POST /cluster/bootstrap`."""
    first, *others = cluster.nodes
    places = {f"127.0.0.1:400{number}": str(node.settings["raft_addr"]) for number, node in enumerate(cluster.nodes, 1)}
    places["localhost:3001"] = f"127.0.0.1:{first.port}"
    before, heading, after = PAGES["reference/api/cluster.md"].partition("\n## POST /cluster/bootstrap\n")
    run_examples(before, tmp_path, places)
    for node in others:
        node.kill()
    eventually(lambda: first.status()["leader"] is None)
    run_examples(heading + after, tmp_path, places)
