"""Decides when a certificate or an API token is near its end, and announces that to the status.

Each process announces the credentials that it has loaded, once a second, through the node's vitals.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from math import inf
from typing import Final, NamedTuple

from cqueue.server.node import vitals

NOTICE_S: Final = 14 * 86_400
NOTICE_SHARE: Final = 1 / 6
"""A short life is announced only in this last share, because automatic renewals come when a third is left."""


class Expiry(NamedTuple):
    """The end of a credential. name: for messages. ends_s: since the Unix epoch. life_s: its whole lifetime."""

    name: str
    ends_s: float
    life_s: float = inf

    def is_near(self, now_s: float) -> bool:
        """Whether the end is to be announced, or has passed."""
        return self.ends_s - now_s <= min(NOTICE_S, self.life_s * NOTICE_SHARE)

    def text(self, now_s: float) -> str:
        """A clause with the name and the time."""
        verb = "expires" if now_s < self.ends_s else "expired"
        return f"{self.name} {verb} at {datetime.fromtimestamp(self.ends_s, UTC):%Y-%m-%d %H:%M} UTC"


def announce_certificates(chain: Iterable[Expiry], now_s: float) -> None:
    """Announce the certificates that are near their end."""
    for each in chain:
        if each.is_near(now_s):
            code = "certificate_expires" if now_s < each.ends_s else "certificate_expired"
            vitals.of_node.note_expiry(code, each.text(now_s))
