"""The reference: one Flask route with a fixed answer, on gunicorn as it comes.

Same options and number of workers as cqueue's web part, but gunicorn's own gevent worker: what this
costs, any Flask application under gunicorn costs, and it stays what it is when cqueue's worker gets
faster. `python -m benchmarks.harness.bare PORT` runs it.
"""

from __future__ import annotations

import sys
from typing import Any

from flask import Flask, Response
from gunicorn.app.base import BaseApplication
from gunicorn.arbiter import Arbiter

from cqueue import logs
from cqueue.server.node import supervisor
from cqueue.server.node.config import Settings, load
from cqueue.server.web.serving.gunicorn import gunicorn_options

PATH = "/bare"
ANSWER = b'{"id":1}\n'


class _Application(BaseApplication):  # type: ignore[misc] # gunicorn has no types
    def __init__(self, settings: Settings, listen_fd: int) -> None:
        self._options = gunicorn_options(settings, listen_fd) | {"worker_class": "gevent"}
        super().__init__()

    def load_config(self) -> None:
        for name, value in self._options.items():
            self.cfg.set(name, value)

    def load(self) -> Flask:
        app = Flask("bare", static_folder=None)

        @app.put(PATH)
        def bare() -> Response:
            return Response(ANSWER, mimetype="application/json")

        return app


def main(port: str) -> None:
    """Serve on 127.0.0.1 until SIGTERM."""
    settings = load({"port": port, "log_level": "warning", "data_dir": ":memory:"}, {})
    logs.configure(settings.log_level, settings.log_format)
    listener: Any = supervisor.bind(settings)
    Arbiter(_Application(settings, listener.fileno())).run()


if __name__ == "__main__":
    main(sys.argv[1])
