"""The name under which programs load the plugin `cqueue.pytest_fixture`.

This file has to stay in cqueue-server: during an upgrade, pip deletes a file that has moved between packages.
"""

from cqueue.pytest_fixture import cqueue_queue

__all__ = ["cqueue_queue"]
