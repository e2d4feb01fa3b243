"""Provokes the common errors of libraries, and prints what a handler sees of each, at first and on a replay."""

import asyncio
import json
import socket
import sqlite3
import subprocess
import threading
import urllib.request
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from operator import attrgetter

import aiohttp
import anthropic
import boto3
import httpx
import openai
import psycopg
import psycopg2
import redis
import requests
import sqlalchemy
import tenacity

from cqueue.client.values.values import encode
from cqueue.worker.steps.error_records import read_record, record_of
from cqueue.worker.steps.rebuilt_errors import rebuild

KEY = "not-for-the-queue"
HEADERS = {"Authorization": f"Bearer {KEY}"}


class NotFound(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()

    def do_GET(self):
        self.send_response(404)
        self.end_headers()
        self.wfile.write(b"<Error><Code>NoSuchKey</Code></Error>")


server = ThreadingHTTPServer(("127.0.0.1", 0), NotFound)
threading.Thread(target=server.serve_forever, daemon=True).start()
silent, closed = socket.create_server(("127.0.0.1", 0)), socket.socket()
closed.bind(("127.0.0.1", 0))
URL, SILENT, CLOSED = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (server.socket, silent, closed))
NOWHERE = {"host": "127.0.0.1", "port": closed.getsockname()[1], "password": KEY}
S3 = boto3.client("s3", "us-east-1", endpoint_url=URL, aws_access_key_id=KEY, aws_secret_access_key=KEY)


async def with_aiohttp(url, seconds=60):
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(seconds), raise_for_status=True) as session:
        await session.get(url, headers=HEADERS)


def models(kind, url, seconds=60):
    return kind(base_url=url, api_key=KEY, max_retries=0, timeout=seconds).models.list()


def with_hidden_parameters():
    sqlalchemy.create_engine("sqlite://", hide_parameters=True).connect().exec_driver_sql("select x, ?", (KEY,))


CASES = [
    (lambda: requests.post(URL, data={"client_secret": KEY}, timeout=60).raise_for_status(), "request.method"),
    (lambda: requests.post(CLOSED, data=f"pin={KEY}", timeout=60), "request.method"),
    (with_hidden_parameters, "statement"),
    (lambda: requests.get(URL, headers=HEADERS, timeout=60).raise_for_status(), "response.status_code"),
    (lambda: requests.get(URL, timeout=60).json(), "pos"),
    (lambda: requests.get(SILENT, headers=HEADERS, timeout=0.01), "request.method"),
    (lambda: requests.get(CLOSED, headers=HEADERS, timeout=60), "response"),
    (lambda: httpx.get(URL, headers=HEADERS, timeout=60).raise_for_status(), "response.status_code"),
    (lambda: httpx.get(SILENT, headers=HEADERS, timeout=0.01), "request.method"),
    (lambda: asyncio.run(httpx.AsyncClient().get(SILENT, timeout=0.05)), "request.method"),
    (lambda: asyncio.run(httpx.AsyncClient().get(CLOSED)), "args"),
    (lambda: asyncio.run(with_aiohttp(URL)), "status"),
    (lambda: asyncio.run(with_aiohttp(SILENT, 0.01)), "args"),
    (lambda: asyncio.run(with_aiohttp(CLOSED)), "errno"),
    (lambda: urllib.request.urlopen(URL), "code"),  # noqa: S310
    (lambda: urllib.request.urlopen(CLOSED), "reason.errno"),  # noqa: S310
    (lambda: models(openai.OpenAI, URL), "status_code"),
    (lambda: models(openai.OpenAI, SILENT, 0.01), "message"),
    (lambda: models(anthropic.Anthropic, URL), "response.status_code"),
    (lambda: S3.get_object(Bucket="orders", Key="4711"), "operation_name"),
    (lambda: psycopg.connect(**NOWHERE), "sqlstate"),
    (lambda: psycopg2.connect(**NOWHERE), "pgcode"),
    (lambda: redis.Redis(**NOWHERE, retry=None).ping(), "args"),
    (lambda: sqlite3.connect(":memory:").execute("select nothing"), "sqlite_errorname"),
    (lambda: sqlalchemy.create_engine("sqlite://").connect().exec_driver_sql("select x"), "orig.sqlite_errorname"),
    (lambda: tenacity.Retrying(stop=tenacity.stop_after_attempt(1))(int, "x"), "last_attempt.attempt_number"),
    (lambda: subprocess.check_output(["false"]), "returncode"),
    (lambda: json.loads("x" * 20_000), "lineno"),
    (lambda: (b"\xff" * 20_000).decode("ascii"), "reason"),
    (lambda: Decimal("x"), "__cause__"),
]


missed = []


def missing(name):
    missed.append(name)  # A worker parks the job, even if this error is caught.
    raise LookupError(name)


def seen(error, attribute):
    classes = [f"{type(each).__module__}.{type(each).__name__}" for each in (error, error.__cause__)]
    return [*classes, str(error)[:2_000], attrgetter(attribute)(error)]


for provoke, attribute in CASES:
    try:
        provoke()
    except Exception as error:  # noqa: BLE001
        stored = encode(record_of(error)).decode()
        rebuilt, flaw = rebuild(read_record(json.loads(stored)), missing)
        print(json.dumps([seen(error, attribute), seen(rebuilt, attribute), flaw, KEY in stored, missed]))
