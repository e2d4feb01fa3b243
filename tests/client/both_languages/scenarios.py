"""Reads the scenarios of this folder, and plays them with a client in any language."""

from __future__ import annotations

import json
import re
import signal
import ssl
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import urllib3
import yaml

from tests.client.both_languages.lossy import LossyServer, Request
from tests.harness.processes import HOST, START_S, Node, Ports, environment
from tests.harness.served import leader_of
from tests.javascript.package import installed
from tests.server.raft.authority import Authority
from tests.support import eventually

FOLDER: Final = Path(__file__).parent
SCENARIOS: Final = [each for file in sorted(FOLDER.glob("*.yaml")) for each in yaml.safe_load(file.read_bytes())]
STOP_S: Final = 30
"""Until a worker that is stopped has ended, as Kubernetes wants it."""
SECOND_SIGNAL_S: Final = 1.5
"""Signals within a second count as one."""
STEP_KEYS: Final = {"as", "gives", "raises", "eventually", "types", "fails", "beside", "last"}
_NUMBERS: Final = count(1)


def matches(value: Any, wanted: Any) -> bool:
    """Whether a value has at least what is wanted. Fields that are false may be missing."""
    if isinstance(wanted, dict) and "like" in wanted:
        return bool(re.search(wanted["like"], value if isinstance(value, str) else json.dumps(value), re.DOTALL))
    if isinstance(wanted, dict) and wanted.keys() & {"at_least", "at_most"}:
        return wanted.get("at_least", value) <= value <= wanted.get("at_most", value)
    if isinstance(wanted, dict) and "hours_ahead" in wanted:
        ahead = value and datetime.fromisoformat(str(value)) - datetime.now(UTC)
        return bool(ahead) and round(ahead / timedelta(hours=1)) == wanted["hours_ahead"]
    if isinstance(wanted, dict) and isinstance(value, dict):
        return all(matches(value.get(name, each and None), each) for name, each in wanted.items())
    if isinstance(wanted, list) and isinstance(value, list):
        return len(value) == len(wanted) and all(map(matches, value, wanted, strict=True))
    return bool(value == wanted)


def summary_of(requests: Sequence[Request]) -> dict[str, Any]:
    """The `count` of requests, the `bytes` of the largest, and lists with an entry for each request.

    repeats: how often the same body has come at most.
    keys, sessions, bodies: equal ones have the same number, counted from 1; 0 stands for none. awaited: the header.
    """

    def numbered(values: Sequence[object]) -> list[int]:
        known = list(dict.fromkeys(filter(None, values)))
        return [known.index(value) + 1 if value else 0 for value in values]

    keys = [each.headers.get("Idempotency-Key", "") for each in requests]
    return {
        "count": len(requests),
        "bytes": max((len(each.body) for each in requests), default=0),
        "repeats": max(Counter(each.body for each in requests).values(), default=0),
        "keys": numbered(keys),
        "sessions": numbered([key.partition(".")[0] for key in keys]),
        "bodies": numbered([each.body for each in requests]),
        "awaited": [each.headers.get("Idempotency-Awaited") for each in requests],
    }


def tls_in(folder: Path) -> ssl.SSLContext:
    """The context of a server that requires a certificate. Writes ca.pem, other.pem, client.pem and client.key."""
    authority = Authority(folder)
    Authority(folder, "other")
    authority.given_files("client", name="client")
    files = authority.given_files("127.0.0.1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.path)
    tls.load_cert_chain(files.cert, files.key)
    tls.verify_mode = ssl.CERT_REQUIRED
    return tls


class Driver:
    """The program that uses one client. All scenarios share its process for calls, and each opens a new client."""

    def __init__(self, client: str, folder: Path, cleanup: ExitStack) -> None:
        self.client = client
        if client == "javascript":
            program = installed(folder) / "client.mjs"
            program.write_bytes((FOLDER / "client.mjs").read_bytes())
            self._command = ["node", str(program)]
        else:
            self._command = [sys.executable, "-m", "tests.client.both_languages.client"]
        self._caller = self.start("call", [], cleanup)

    def start(self, mode: str, arguments: list[Any], cleanup: ExitStack) -> subprocess.Popen[str]:
        """Start the program."""
        command = [*self._command, mode, *map(json.dumps, arguments)]
        process = subprocess.Popen(
            command, env=environment(), cwd=FOLDER.parents[2], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        cleanup.callback(process.communicate)
        cleanup.callback(process.kill)
        return process

    def call(self, name: str, arguments: list[Any], target: str = "") -> dict[str, Any]:
        """The outcome of a call."""
        print(json.dumps([name, arguments, target]), file=self._caller.stdin, flush=True)
        return json.loads(self._caller.stdout.readline())


class Scenario:
    """One run of a scenario with one client."""

    def __init__(self, driver: Driver, scenario: dict[str, Any], nodes: Sequence[Node], cleanup: ExitStack) -> None:
        self._driver, self._nodes, self._cleanup = driver, list(nodes), cleanup
        self._known: dict[str, Any] = {}
        self._queue = f"{driver.client}-{next(_NUMBERS)}"
        self._folder = cleanup.enter_context(TemporaryDirectory()) if "tls" in scenario else ""
        self._lossy = LossyServer(nodes[0].url, tls=tls_in(Path(self._folder)) if self._folder else None)
        cleanup.callback(self._lossy.server_close)
        cleanup.callback(self._lossy.shutdown)
        closed = cleanup.enter_context(closing(Ports()))
        urls = ",".join(node.url for node in nodes)
        places = {"node": urls, "cluster": urls, "lossy": self._lossy.url, "closed": f"{HOST}:{closed.reserve()}"}
        places["login"] = self._lossy.url.replace("//", "//ann:se%40cret@")
        self._address = ",".join(places[name] for name in scenario.get("nodes", ["node"]))
        self._names = {"queue": self._queue, "nodes": self._address, "certificates": self._folder}
        self._names |= {name: places[name].rpartition("/")[2] for name in ("lossy", "closed")}
        self._begun: list[list[Any]] = []
        self._worker: subprocess.Popen[str] | None = None
        token = {"token": nodes[0].client.token} if nodes[0].client.token else {}
        assert driver.call("open", [self._address, token | scenario.get("settings", {})]) == {"result": None}

    def run(self, step: dict[str, Any]) -> None:
        """Do one step, and compare its outcome."""
        name = next(iter(step.keys() - STEP_KEYS))
        text = re.sub(rf"\$({'|'.join(self._names)})", lambda found: self._names[found[1]], json.dumps(step))
        step = json.loads(re.sub(r"\$text\((\d+)\)", lambda found: "x" * int(found[1]), text))
        given = step[name]
        match name:
            case "lose" | "proxy" | "seen" | "requests" | "holding" | "let_go":
                self._steer_proxy(name, given, step)
            case "together" | "begin" | "end":
                self._call_together(name, given, step)
            case "send" if "eventually" in step:
                eventually(lambda: matches(self._send(*given), step["gives"]), within_s=START_S)
            case "send":
                self._known[step.get("as", "")] = answer = self._send(*given)
                assert matches(answer, step.get("gives", {})), answer
            case "fill":
                jobs = [{"queue": self._queue, "type": "echo", "max_attempts": 1}] * given
                self._nodes[0].call("PUT", "/jobs/enqueue", jobs)
            case "kill" | "freeze" | "thaw":
                self._steer_nodes(name)
            case "concluded":
                path = f"/jobs/count?status=CONCLUDED&queue={self._queue}"
                eventually(lambda: self._nodes[0].call("GET", path).body["matched"] >= given, within_s=START_S)
            case "work" | "ended" | "stop" | "signal" | "insist" | "hear" | "go":
                self._steer_worker(name, given, step)
            case _:
                self._check_call(name, given, step)

    def _steer_nodes(self, name: str) -> None:
        match name:
            case "kill":
                self._nodes.pop(0).kill()
            case "freeze":
                self._frozen = self._nodes.pop(0)
                self._frozen.pause()
                leader_of(self._nodes)  # until then, the test's own requests would have an unknown outcome
            case "thaw":
                self._frozen.resume()
                self._frozen.wait_ready()

    def _steer_proxy(self, name: str, given: Any, step: dict[str, Any]) -> None:
        lossy = self._lossy
        match name:
            case "lose":
                lossy.losing = given
            case "proxy":
                vars(lossy).update(given)
            case "seen":
                assert {"requests": len(lossy.requests), "connections": lossy.connections} == given
            case "requests":

                def summary() -> dict[str, Any]:
                    return summary_of([each for each in lossy.requests if each.has(given)])

                if step.get("eventually"):
                    eventually(lambda: matches(summary(), step["gives"]), within_s=START_S)
                else:
                    assert matches(summary(), step["gives"]), summary()
            case "holding":
                eventually(lambda: lossy.holding >= given, within_s=START_S)
            case "let_go":
                lossy.let_go.set()

    def _call_together(self, name: str, given: Any, step: dict[str, Any]) -> None:
        if name != "end":
            text = json.dumps(given[1:])
            calls = [json.loads(text.replace('"$n"', str(number))) for number in range(given[0])]
            self._begun.append(calls if '"$n"' in text else [])
            given = self._id(calls + step.get("beside", []))
        outcomes = self._driver.call(name, [given] if name == "end" else given)["result"]
        if name == "begin":
            return
        assert Counter(each.get("code", "done") for each in outcomes) == step["gives"], outcomes
        assert "last" not in step or matches(outcomes[-len(step["last"]) :], step["last"]), outcomes
        numbered = self._begun.pop()
        for number in range(0, len(numbered), len(numbered) // 10 + 1):
            assert self._driver.call("get", [outcomes[number]["result"]["id"]])["result"]["payload"] == number

    def _steer_worker(self, name: str, given: Any, step: dict[str, Any]) -> None:
        match name:
            case "work":
                arguments = [self._address, {"until_empty": True, **given}, step["types"]]
                self._worker = self._driver.start("work", arguments, self._cleanup)
                if given.get("until_empty", True) and "beside" not in step:
                    self._steer_worker("ended", None, step)
            case "ended":
                assert (self._worker.wait(START_S) != 0) == step.get("fails", False)
            case "signal":
                self._worker.send_signal(signal.Signals[given])
            case "stop":
                self._worker.send_signal(signal.SIGTERM)
                printed, _ = self._worker.communicate(timeout=STOP_S)
                assert (printed.split(), self._worker.returncode) == (given, 0)
            case "insist":
                assert eventually(self._signal_again, within_s=START_S, ignoring=subprocess.TimeoutExpired)
            case "hear" if "any_order" in given:
                assert {self._worker.stdout.readline().strip() for _ in given["any_order"]} == {*given["any_order"]}
            case "hear":
                assert [self._worker.stdout.readline().strip() for _ in given] == given
            case "go":
                print(file=self._worker.stdin, flush=True)

    def _signal_again(self) -> int:
        self._worker.terminate()
        return self._worker.wait(SECOND_SIGNAL_S)

    def _check_call(self, name: str, given: list[Any], step: dict[str, Any]) -> None:
        if step.get("eventually"):
            eventually(lambda: matches(self._call(name, given, step), {"result": step["gives"]}), within_s=START_S)
            return
        wanted = step["raises"] if "raises" in step else {"result": step["gives"]} if "gives" in step else {}
        outcome = self._call(name, given, step)
        assert matches(outcome, wanted), f"{name}: {outcome}, not {wanted}"
        assert "raises" in step or "result" in outcome, f"{name}: {outcome}"

    def _call(self, name: str, arguments: list[Any], step: dict[str, Any]) -> dict[str, Any]:
        outcome = self._driver.call(name, self._id(arguments), step.get("as", ""))
        self._known[step.get("as", "")] = outcome.get("result")
        return outcome

    def _id(self, argument: Any) -> Any:
        if isinstance(argument, list):
            return [self._id(each) for each in argument]
        if isinstance(argument, dict):
            return {name: self._id(each) for name, each in argument.items()}
        found = re.fullmatch(r"\$(\w+)\.(id|lease_token)", argument) if isinstance(argument, str) else None
        return self._known[found[1]][found[2]] if found else argument

    def _send(self, method: str, path: str, body: str, headers: dict[str, str] | None = None) -> Any:
        body, path = (
            re.sub(r"\$\w+\.(id|lease_token)", lambda found: str(self._id(found[0])), each) for each in (body, path)
        )
        headers = self._nodes[0].client.authorization() | (headers or {})
        answer = urllib3.request(method, self._nodes[0].url + path, body=body.encode(), headers=headers)
        assert answer.status < 300, answer.data
        return answer.json()
