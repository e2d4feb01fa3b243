"""Finds the files and sockets that a test leaves open."""

from __future__ import annotations

import os
import threading


def open_descriptors():
    for thread in threading.enumerate():
        if getattr(thread, "_target", None) is os.close:
            thread.join()
    return set(os.listdir("/dev/fd"))  # noqa: PTH208
