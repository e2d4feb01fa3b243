"""Stores real errors in one process, rebuilds them in another, and compares what a handler can read of them.

The programs `errors.py` and `errors.mjs` have two modes. `store` prints each error's record, and the outcome of an
expression for each public attribute, down to the leaves. `replay` reads these lines, and prints the outcomes for the
rebuilt errors, with null where the job would be parked.

    python -m tests.compatibility.libraries.real_errors.comparison [OLDER]

prints the shares of kept and missing attributes, also for the built checkout of an older version.
"""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import threading
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final

from tests.compatibility.libraries.environments import ROOT, SDKS
from tests.harness.processes import environment
from tests.relay.databases import Server
from tests.support import do_without

HERE: Final = Path(__file__).parent
LANGUAGES: Final = ("python", "node")
SECRET: Final = "not-for-the-queue"  # noqa: S105 - planted
REFUSAL: Final = {
    "type": "card_error",
    "code": "card_declined",
    "decline_code": "insufficient_funds",
    "message": "Declined.",
    "payment_method": {"object": "payment_method", "id": "pm_1", "card": {"brand": "visa"}},
}
Case = dict[str, Any]


class Refusing(BaseHTTPRequestHandler):
    """Responds with the status with which the path begins, or for `/xml` as S3 does for an unknown key."""

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        first = self.path.split("/")[1]
        is_xml = first == "xml"
        body = "<Error><Code>NoSuchKey</Code></Error>" if is_xml else json.dumps({"error": REFUSAL})
        self.send_response(404 if is_xml else int(first))
        self.send_header("Content-Type", "application/xml" if is_xml else "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Retry-After", "0")
        self.send_header("Set-Cookie", f"session={SECRET}")
        self.end_headers()
        self.wfile.write(body.encode())

    do_POST = do_GET  # noqa: N815 - the name that the server calls

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


@contextmanager
def servers() -> Iterator[dict[str, str]]:
    """Run what the programs connect to, and yield their variables."""
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), Refusing) as web,
        socket.socket() as closed,
        closing(Server()) as database,
    ):
        closed.bind(("127.0.0.1", 0))
        thread = threading.Thread(target=web.serve_forever)
        thread.start()
        try:
            url, nowhere = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (web.socket, closed))
            yield {"SECRET": SECRET, "URL": url, "CLOSED": nowhere, "DATABASE": database.url}
        finally:
            web.shutdown()
            thread.join()


def run(language: str, mode: str, checkout: Path, variables: dict[str, str], cases: list[Case]) -> list[Case]:
    """Run a program with the cqueue of a checkout."""
    folder = SDKS / ("errors" if language == "python" else "javascript-errors")
    if not folder.exists():
        do_without(f"no {folder} (`make frameworks` creates it)")
    if language == "python":
        command = [folder / "bin" / "python", "-B", "-P", HERE / "errors.py", mode]
        variables = variables | {"PYTHONPATH": str(checkout)}
    else:
        command = ["node", shutil.copy(HERE / "errors.mjs", folder), mode]
        [module] = [each for each in checkout.glob("packages/*/dist/**/step-errors.js") if "cjs" not in each.parts]
        variables = variables | {"STEP_ERRORS": str(module)}
    lines = "".join(f"{json.dumps(case)}\n" for case in cases)
    printed = subprocess.check_output(command, input=lines, env=environment() | variables, text=True)
    return [json.loads(line) for line in printed.splitlines()]


def replayed(language: str, variables: dict[str, str], writer: Path = ROOT, reader: Path = ROOT) -> list[Case]:
    """The errors that one checkout has stored, with what another one makes of them."""
    cases = run(language, "store", writer, variables, [])
    return [case | more for case, more in zip(cases, run(language, "replay", reader, variables, cases), strict=True)]


def verdicts_of(cases: list[Case]) -> dict[tuple[str, str], str]:
    """For each error and expression, whether the value is kept, missing, a placeholder, approximated, or differs."""
    return {(case["name"], path): _verdict(case, path) for case in cases for path in case["live"]}


def _verdict(case: Case, path: str) -> str:
    live, rebuilt = case["live"][path], case["rebuilt"][path]
    if rebuilt is None:
        return "missing"
    if rebuilt == live:
        return "kept"
    if "<not saved>" in rebuilt or rebuilt.startswith("<stored "):
        return "placeholder"
    return "approximated" if live == "lazy text" else "differs"


def has_secret(case: Case) -> bool:
    """Whether the planted secret is in a record, also as the base64 of bytes."""
    shifted = (b64encode(bytes(count) + SECRET.encode()).decode()[4:-4] for count in range(3))
    return any(text in case["record"] for text in (SECRET, *shifted))


def _report(title: str, cases: list[Case]) -> dict[tuple[str, str], str]:
    verdicts = verdicts_of(cases)
    counts = Counter(verdicts.values())
    shares = ", ".join(f"{name} {count} ({count / len(verdicts):.1%})" for name, count in sorted(counts.items()))
    unprintable = sum(not case["is_printable"] for case in cases)
    secrets = sum(map(has_secret, cases))
    print(f"{title}: {len(cases)} errors; {shares}; {secrets} with a secret, {unprintable} unprintable")
    return verdicts


def main(older: Path | None) -> None:
    """Print the shares, and each attribute that the older version has kept, but this one does not."""
    with servers() as variables:
        for language in LANGUAGES:
            new = _report(language, replayed(language, variables))
            if older is None:
                continue
            old = _report(f"{language}, older", replayed(language, variables, older, older))
            mixed = _report(f"{language}, read by the older", replayed(language, variables, ROOT, older))
            _report(f"{language}, stored by the older", replayed(language, variables, older, ROOT))
            for key in [key for key, verdict in old.items() if verdict == "kept"]:
                if (new.get(key), mixed.get(key)) != ("kept", "kept"):
                    print(f"  {key[0]}, {key[1]}: now {new.get(key)}, and {mixed.get(key)} if the older reads it")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else None)
