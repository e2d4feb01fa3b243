"""State that belongs to one process: connections, idempotency sessions, dequeue keys, batches and their locks.

If a parent and its fork shared a connection, each could receive the other's responses. If they shared a session, they
would send the same idempotency keys. So such state is looked up by the process id whenever it is used. Python's hooks
for forks would not do, because servers such as uWSGI fork without running them.
"""

import os
from collections.abc import Callable


class PerProcess[T]:
    """Holds one value for each process. `make` creates the value: at once, and in a fork when it is first needed.

    A fork keeps the values of its ancestors without using them, because their finalizers might shut down a connection
    that an ancestor still uses. The class needs no lock, which a fork could copy while another thread holds it.
    """

    __slots__ = ("_make", "_values")

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values = {os.getpid(): make()}

    def get(self) -> T:
        """The value of the calling process."""
        try:
            return self._values[os.getpid()]
        except KeyError:
            return self._values.setdefault(os.getpid(), self._make())
