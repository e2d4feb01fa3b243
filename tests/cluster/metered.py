"""A worker whose jobs call a provider with limits. `test_provider` runs it with `cqueue worker`."""

from __future__ import annotations

import os
from urllib.error import HTTPError
from urllib.request import urlopen

from cqueue import App, Throttled, context

app = App()


@app.task
def ask(customer: str, tokens: int) -> None:
    """Call the provider, and report the tokens unless `PROVIDER_CORRECTS` is 0."""
    try:
        urlopen(f"{os.environ['PROVIDER_URL']}/{customer}/{tokens}", timeout=30).close()  # noqa: S310 - the test's own server
    except HTTPError as error:
        raise Throttled(error.headers["Retry-After"], whole_queue=error.headers["Limit"] == "all") from None
    if os.environ.get("PROVIDER_CORRECTS") != "0":
        context().used(tokens)
