"""An application as users write it: each library is set up at module level, used during the import, and used in tasks.

Each function in `USES` gets a text, sends it through its library, and returns what comes back. A server takes `seconds`
for its response. The file `events` has a line for each import and for each exit.
"""

import atexit
import io
import json
import os
import signal
from http.server import ThreadingHTTPServer
from itertools import count
from pathlib import Path
from threading import Thread

import boto3
import django
import httpx
import numpy as np
import openai
import polars as pl
import prometheus_client
import redis
import sentry_sdk
import sqlalchemy
import tenacity
from django.conf import settings
from django.db import connection as django_connection
from django.db import transaction
from prometheus_client.multiprocess import MultiProcessCollector
from psycopg.conninfo import conninfo_to_dict
from psycopg2.pool import ThreadedConnectionPool
from psycopg_pool import ConnectionPool
from tqdm import tqdm

from cqueue import App, context

DATABASE, SERVER = os.environ["DATABASE"], os.environ["SERVER"]
PATIENCE_S = 600
QUERY = "SELECT %s::text, pg_sleep(%s)"
USES = {}

app = App()

sentry_sdk.init(os.environ["DSN"], http_proxy="", shutdown_timeout=PATIENCE_S, auto_enabling_integrations=False)
old_pool = ThreadedConnectionPool(1, 40, DATABASE)
pool = ConnectionPool(DATABASE, min_size=1, max_size=8, open=True, timeout=PATIENCE_S)
atexit.register(pool.close)
engine = sqlalchemy.create_engine("postgresql+psycopg://", connect_args=conninfo_to_dict(DATABASE))
database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "OPTIONS": conninfo_to_dict(DATABASE)}
settings.configure(DATABASES={"default": database})
django.setup()
cache = redis.Redis(unix_socket_path=os.environ["REDIS"], decode_responses=True, socket_timeout=PATIENCE_S)
web = httpx.Client(base_url=SERVER, timeout=PATIENCE_S, trust_env=False)
model = openai.OpenAI(base_url=SERVER, api_key="none")
storage = boto3.client("s3", "us-east-1", endpoint_url=SERVER)
rates = pl.read_csv(io.StringIO("country,rate\nde,19\nfr,20\n"))
generator = np.random.default_rng()
uses = prometheus_client.Counter("uses", "Calls, by their text.", ["text"])


class MetricsServer(ThreadingHTTPServer):
    allow_reuse_port = True


registry = prometheus_client.CollectorRegistry()
MultiProcessCollector(registry)
handler = prometheus_client.MetricsHandler.factory(registry)
Thread(target=MetricsServer(("127.0.0.1", int(os.environ["METRICS_PORT"])), handler).serve_forever, daemon=True).start()


def note(event):
    with Path("events").open("a") as events:
        events.write(f"{event} {os.getpid()}\n")


def used(function):
    USES[function.__name__.removeprefix("with_")] = function
    assert function("import", 0) == "import"
    return function


@used
def with_psycopg2(text, seconds):
    connection = old_pool.getconn()
    try:
        with connection, connection.cursor() as cursor:
            cursor.execute(QUERY, [text, seconds])
            return cursor.fetchone()[0]
    finally:
        old_pool.putconn(connection)


@used
def with_psycopg(text, seconds):
    with pool.connection() as connection:
        return connection.execute(QUERY, [text, seconds]).fetchone()[0]


@used
def with_sqlalchemy(text, seconds):
    with engine.begin() as connection:
        return connection.exec_driver_sql(QUERY, (text, seconds)).scalar()


@used
def with_django(text, seconds):
    with django_connection.cursor() as cursor:
        cursor.execute(QUERY, [text, seconds])
        return cursor.fetchone()[0]


@used
def with_redis(text, seconds):
    if seconds:
        cache.blpop("empty", seconds)
    return cache.echo(text)


@used
def with_httpx(text, seconds):
    return web.get(f"/echo/{seconds}/{text}").json()["id"]


@used
def with_openai(text, seconds):
    return model.with_options(base_url=f"{SERVER}/echo/{seconds}").models.retrieve(text).id


@used
def with_boto3(text, seconds):
    return json.load(storage.get_object(Bucket="echo", Key=f"{seconds}/{text}")["Body"])["id"]


@used
def with_polars(text, _seconds):
    return rates.with_columns(text=pl.lit(text)).group_by("text").agg(pl.col("rate").sum())["text"][0]


@used
def with_numpy(text, _seconds):
    codes = np.resize(list(text.encode()), (200, 200)) @ np.identity(200)
    return bytes(codes.astype(np.uint8)[0, : len(text)]).decode()


@used
def with_tqdm(text, _seconds):
    return "".join(tqdm(text, file=io.StringIO()))


@used
def with_prometheus(text, _seconds):
    uses.labels(text).inc()
    return text


@used
def with_sentry(text, _seconds):
    sentry_sdk.capture_message(text)
    return text


@app.task
def use(library: str, text: str, seconds: float) -> list:
    """Returns the library's response, and a random number."""
    return [USES[library](text, seconds), generator.random()]


@app.task
def crash() -> None:
    note("crash")
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(timeout_s=0.5)
def hang() -> None:
    """Leaves a query unanswered on the connection that the import has opened."""
    with_psycopg2("the row of the job that hangs", PATIENCE_S)


@app.task(timeout_s=0.5)
def stall(library: str) -> None:
    USES[library](f"stall-{context().job.id}", 8)


@tenacity.retry
def crawl_page(library, text):
    with cache.lock(f"lock-{text}"), transaction.atomic():
        django_connection.cursor().execute("INSERT INTO pages VALUES (%s)", [text])
        transaction.on_commit(lambda: announce(text))
        USES[library](text, 0)


def announce(text):
    cache.ping()
    cache.sadd("announced", text)


@app.task
def crawl(library: str) -> None:
    """Uses a library within a lock and a transaction, until it is interrupted."""
    job = context().job
    for page in count():
        crawl_page(library, f"{job.id}-{page}")
        if page == 0:
            note(f"crawls-{job.id}")


app.task(name="crawl_briefly", timeout_s=0.3)(crawl._function)


@app.task
def audit() -> dict:
    """Counts what the interrupts have left behind."""
    with pool.connection() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS pages (text text)")
        pages = {text for (text,) in connection.execute("SELECT text FROM pages")}
    return {"locks": len(cache.keys("lock-*")), "unannounced": len(pages ^ cache.smembers("announced"))}


atexit.register(note, "exit")
note("import")
