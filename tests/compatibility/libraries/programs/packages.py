"""Ways to do work with popular packages. Clients, engines and exporters are made once, before the worker forks.

`DATABASE` and `SERVER` have the URLs of a PostgreSQL server and of a web server.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final

import aiohttp
import httpx
import numpy as np
import psycopg_pool
import requests
import sqlalchemy
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

LONG_S: Final = 300.0
DATABASE: Final = os.environ["DATABASE"]
SERVER: Final = os.environ["SERVER"]
PACKAGES: Final[dict[str, Callable[[], Any]]] = {}


def way(name: str) -> Callable[[Callable[[], Any]], Callable[[], Any]]:
    """Add a way to do work."""
    return partial(PACKAGES.setdefault, name)


@way("numpy")
def product() -> float:
    """Multiply matrices, which numpy does in threads, also in a process that is forked."""
    matrix = np.ones((500, 500))
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return float((matrix @ matrix).sum() - pool.apply(np.dot, (matrix, matrix)).sum())


session: Final = requests.Session()
way("requests")(lambda: session.get(SERVER, timeout=LONG_S).status_code)
http: Final = httpx.Client()
way("httpx")(lambda: http.get(SERVER).status_code)


@way("httpx and aiohttp, asynchronous")
def asynchronous() -> list[int]:
    """Each in an event loop of its own."""

    async def both() -> list[int]:
        async with httpx.AsyncClient() as one, aiohttp.ClientSession() as other, other.get(SERVER) as answer:
            return [(await one.get(SERVER)).status_code, answer.status]

    return asyncio.run(both())


@cache
def pool_of(_process: int) -> psycopg_pool.ConnectionPool[Any]:
    """The connections of a process."""
    return psycopg_pool.ConnectionPool(DATABASE, min_size=1, open=True)


@way("psycopg_pool")
def pooled() -> int:
    """Take a connection."""
    with pool_of(os.getpid()).connection() as connection:
        return int(connection.execute("SELECT 3").fetchone()[0])


engine: Final = sqlalchemy.create_engine(DATABASE.replace("postgresql:", "postgresql+psycopg:"))


@way("SQLAlchemy")
def query() -> int:
    """Run a query."""
    with engine.connect() as connection:
        return int(connection.execute(sqlalchemy.text("SELECT 3")).scalar_one())


trace.set_tracer_provider(TracerProvider())
trace.get_tracer_provider().add_span_processor(BatchSpanProcessor(OTLPSpanExporter(f"{SERVER}/v1/traces")))  # type: ignore[attr-defined]


@way("OpenTelemetry")
def span() -> str:
    """Record a span. It is sent after some seconds, or at the end of the process."""
    with trace.get_tracer(__name__).start_as_current_span(f"span-of-{os.getpid()}"):
        return "recorded"
