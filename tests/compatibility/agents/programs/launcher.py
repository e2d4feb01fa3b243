"""Imports a program once, which takes seconds. Each line of input then forks its worker, or kills that worker."""

import os
import signal
import sys
from importlib import import_module

app = import_module(sys.argv[1]).app
import_module("openai.resources.chat")
if "pydantic_ai" in sys.modules:
    import_module("pydantic_ai.models.openai")
while sys.stdin.readline():
    pid = os.fork()
    if pid == 0:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        app.worker().run()
        sys.exit()
    sys.stdin.readline()
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    print("killed", flush=True)
