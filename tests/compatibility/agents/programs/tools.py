"""The tools of the agents. The model server counts their calls, and may let them fail."""

import json
import os
from urllib.request import urlopen

from cqueue import Dead, context


def _call(place: str) -> str:
    try:
        with urlopen(f"{os.environ['PROVIDER']}/tool", json.dumps({"place": place}).encode()):  # noqa: S310
            return "done"
    except OSError as error:
        if getattr(error, "code", None) == 410:
            raise Dead("the card is stolen") from None
        raise ConnectionError("the bank is down") from None


def charge(item: str) -> str:
    """Charge a card."""
    return _call(f"charge {item}")


def refund(item: str) -> str:
    """Refund a card."""
    return _call(f"refund {item}")


def add_chat(app, reply):
    """Add a task that passes three messages to `reply`, which returns the new history."""

    @app.task(name="chat")
    async def chat(question: str) -> None:
        history = []
        for _ in range(3):
            history = await reply(await context().wait_for_async("say"), history)
