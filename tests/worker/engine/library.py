"""Stands for an installed library, in the tests of interrupts."""

import subprocess
import threading
from functools import wraps

hooks, lock = [], threading.Lock()


def call(then, notes):
    then()
    notes.append("library")


def _run_hooks():
    for hook in hooks:
        hook()


def send():
    _run_hooks()


def commit():
    _run_hooks()


def retrying(function):
    @wraps(function)
    def retry(*arguments):
        while True:
            try:
                return function(*arguments)
            except Exception:  # noqa: BLE001, S112 - as such decorators do
                continue

    return retry


def parse_for_ever(begun):
    lock.acquire()
    begun()
    while True:
        pass


def parse():
    with lock:
        return "parsed"


def convert(script, path):
    subprocess.run(script, shell=True, check=False)  # noqa: S602 - the test's own script
    path.touch()


def request(begun, path):
    while True:
        try:
            begun()
            threading.Event().wait()
        except Exception:  # noqa: BLE001 - as clients that retry do
            path.touch()


def train(begun, notes):
    try:
        begun()
        threading.Event().wait()
    except KeyboardInterrupt:
        notes.append("stopped early")
