"""Provokes real errors of Python libraries. `comparison` describes the two modes of this program."""

import asyncio
import json
import os
import sqlite3
import subprocess
import sys
import traceback
import urllib.request
from collections import deque
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from enum import Enum
from functools import cache

import aiohttp
import anthropic
import boto3
import django.conf
import grpc
import httpx
import jsonschema
import marshmallow
import openai
import pandas as pd
import psycopg
import psycopg2
import pydantic
import redis
import requests
import sqlalchemy
import stripe
import yaml
from botocore.config import Config

from cqueue.client.values.values import encode
from cqueue.worker.steps.error_records import read_record, record_of
from cqueue.worker.steps.rebuilt_errors import rebuild

django.conf.settings.configure()
django.setup()

from django.core import validators  # noqa: E402 - needs the settings
from django.core.exceptions import ValidationError  # noqa: E402
from django.utils.functional import Promise  # noqa: E402
from rest_framework import serializers  # noqa: E402

SECRET, URL, CLOSED, DATABASE = (os.environ[name] for name in ("SECRET", "URL", "CLOSED", "DATABASE"))
LOGIN = {"user": "ann", "password": SECRET}
SENT = {"headers": {"Authorization": f"Bearer {SECRET}"}, "data": {"pin": SECRET}, "timeout": 60}
NOWHERE = {"host": "127.0.0.1", "port": int(CLOSED.rpartition(":")[2]), "password": SECRET}
TWICE = "CREATE TEMP TABLE t (email text CONSTRAINT one_email UNIQUE); INSERT INTO t VALUES ('a'), ('a')"


@cache
def s3(url):
    keys = {"aws_access_key_id": "shop", "aws_secret_access_key": SECRET}
    return boto3.client("s3", "us-east-1", endpoint_url=url, config=Config(retries={"total_max_attempts": 1}), **keys)


async def with_aiohttp(url):
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.post(url, headers=SENT["headers"], json=LOGIN)


def with_model(kind, url):
    kind(base_url=url, api_key=SECRET, max_retries=0).post("/", body={"prompt": SECRET}, cast_to=object)


def with_stripe(url):
    client = stripe.StripeClient(SECRET, base_addresses={"api": url}, max_network_retries=0)
    client.v1.payment_intents.create({"amount": 1990, "currency": "usd", "description": SECRET})


def with_postgresql(library, statement):
    with closing(library.connect(DATABASE, password=SECRET)) as connection:
        connection.cursor().execute(statement)


def with_sqlalchemy(statement, *parameters, **options):
    sqlalchemy.create_engine("sqlite://", **options).connect().exec_driver_sql(statement, parameters)


@cache
def grpc_server():
    def refuse(_request, call):
        call.set_trailing_metadata([("retry-after", "7"), ("session-token", SECRET)])
        call.abort(grpc.StatusCode.ALREADY_EXISTS, "this customer exists")

    handler = grpc.method_handlers_generic_handler("Shop", {"Add": grpc.unary_unary_rpc_method_handler(refuse)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    return server, f"127.0.0.1:{port}"


def with_grpc(method):
    with grpc.insecure_channel(grpc_server()[1]) as channel:
        channel.unary_unary(method)(SECRET.encode())


async def with_grpc_aio(method):
    async with grpc.aio.insecure_channel(grpc_server()[1]) as channel:
        await channel.unary_unary(method)(SECRET.encode())


class Order(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0)


class OrderSerializer(serializers.Serializer):
    count = serializers.IntegerField(min_value=1)
    password = serializers.CharField(min_length=99)


class OrderSchema(marshmallow.Schema):
    count = marshmallow.fields.Integer(required=True)


def in_fields():
    raise ValidationError({"email": ValidationError("Taken: %(value)s", code="unique", params={"value": "a"})})


OF_GRPC = ["code()", "details()"]
OF_STRIPE = ["error.decline_code", "error.payment_method.card.brand"]
OF_REST = ["get_codes()", "get_full_details()"]
OF_PYDANTIC = ["errors()", "error_count()", "json()"]
# Each case has a function that raises, and the calls to compare beside the attributes.
CASES = {
    "requests: status": (lambda: requests.post(f"{URL}/429", **SENT).raise_for_status(), ["response.json()"]),  # noqa: S113
    "requests: refused": (lambda: requests.post(CLOSED, **SENT), []),  # noqa: S113
    "requests: no JSON": (lambda: requests.get(f"{URL}/xml", timeout=60).json(), []),
    "httpx: status": (lambda: httpx.post(f"{URL}/429", **SENT).raise_for_status(), ["response.json()"]),
    "httpx: refused": (lambda: httpx.post(CLOSED, **SENT), []),
    "aiohttp: status": (lambda: asyncio.run(with_aiohttp(f"{URL}/429")), []),
    "aiohttp: refused": (lambda: asyncio.run(with_aiohttp(CLOSED)), []),
    "urllib: status": (lambda: urllib.request.urlopen(f"{URL}/429", SECRET.encode()), ["getcode()"]),  # noqa: S310
    "urllib: refused": (lambda: urllib.request.urlopen(CLOSED), []),  # noqa: S310
    "openai: status": (lambda: with_model(openai.OpenAI, f"{URL}/429"), []),
    "openai: refused": (lambda: with_model(openai.OpenAI, CLOSED), []),
    "anthropic: status": (lambda: with_model(anthropic.Anthropic, f"{URL}/429"), []),
    "boto3: no key": (lambda: s3(f"{URL}/xml").get_object(Bucket="orders", Key="4711"), []),
    "boto3: refused": (lambda: s3(CLOSED).put_object(Bucket="orders", Key="4711", Body=SECRET), []),
    "boto3: parameters": (lambda: s3(CLOSED).get_object(Bucket="orders"), []),
    "stripe: declined": (lambda: with_stripe(f"{URL}/402"), ["error['decline_code']", *OF_STRIPE]),
    "stripe: rate limit": (lambda: with_stripe(f"{URL}/429"), []),
    "grpc: status": (lambda: with_grpc("/Shop/Add"), [*OF_GRPC, "trailing_metadata()"]),
    "grpc: unknown": (lambda: with_grpc("/Shop/Other"), [*OF_GRPC, "trailing_metadata()"]),
    "grpc: aio": (lambda: asyncio.run(with_grpc_aio("/Shop/Add")), [*OF_GRPC, "debug_error_string()"]),
    "psycopg: unique": (lambda: with_postgresql(psycopg, TWICE), []),
    "psycopg: syntax": (lambda: with_postgresql(psycopg, "selec"), []),
    "psycopg: refused": (lambda: psycopg.connect(**NOWHERE), []),
    "psycopg2: unique": (lambda: with_postgresql(psycopg2, TWICE), []),
    "psycopg2: syntax": (lambda: with_postgresql(psycopg2, "selec"), []),
    "psycopg2: refused": (lambda: psycopg2.connect(**NOWHERE), []),
    "sqlalchemy: shown": (lambda: with_sqlalchemy("select x, ?", 4711), []),
    "sqlalchemy: hidden": (lambda: with_sqlalchemy("select x, ?", SECRET, hide_parameters=True), []),
    "sqlite3: column": (lambda: sqlite3.connect(":memory:").execute("select x"), []),
    "redis: refused": (lambda: redis.Redis(**NOWHERE, retry=None).ping(), []),
    "pydantic: type": (lambda: Order(count="many"), OF_PYDANTIC),
    "pydantic: bound": (lambda: Order(count=0), OF_PYDANTIC),
    "django: email": (lambda: validators.validate_email("ann"), []),
    "django: plural": (lambda: validators.MaxLengthValidator(2)("ann"), []),
    "django: fields": (in_fields, []),
    "rest_framework: one": (lambda: OrderSerializer(data=LOGIN).is_valid(raise_exception=True), OF_REST),
    "rest_framework: many": (lambda: OrderSerializer(data=[LOGIN], many=True).is_valid(raise_exception=True), OF_REST),
    "marshmallow: one": (lambda: OrderSchema().load(LOGIN), ["normalized_messages()"]),
    "marshmallow: many": (lambda: OrderSchema(many=True).load([{"count": "many"}]), ["normalized_messages()"]),
    "jsonschema: type": (lambda: jsonschema.validate({"n": "x"}, {"properties": {"n": {"type": "integer"}}}), []),
    "yaml: syntax": (lambda: yaml.safe_load("a: [1"), []),
    "pandas: date": (lambda: pd.to_datetime("upon delivery"), []),
    "subprocess: status": (lambda: subprocess.check_output(["false"]), []),
    "json: syntax": (lambda: json.loads("{"), []),
    "decimal: syntax": (lambda: Decimal("x"), []),
    "os: no file": (lambda: os.stat("/no/such/file"), []),  # noqa: PTH116
}
PLAIN = (str, bytes, int, float, Enum, type, Promise, type(None))
missed = []


def missing(name):
    missed.append(name)  # A worker parks the job, even if this error is caught.
    raise LookupError(name)


def are_headers(value, path):
    return path.lower().endswith(("headers", "hdrs", "headers']")) and hasattr(value, "items")


def probes_of(path, error, objects=2):
    """The expressions for the leaves below `path`, through up to so many objects."""
    yield path
    try:
        value = eval(path, {"error": error})  # noqa: S307
    except Exception:  # noqa: BLE001
        return
    if path.count("[") > 4 or isinstance(value, PLAIN):
        return
    if isinstance(value, dict) or are_headers(value, path):
        inner = [f"{path}[{key!r}]" for key in value if isinstance(key, str | int)]
    elif isinstance(value, list | tuple | deque):
        inner = [f"{path}[{at}]" for at in range(len(value))]
    else:
        names = [name for name in dir(value) if name[0] != "_" and not callable(getattr(type(value), name, None))]
        inner, objects = [f"{path}.{name}" for name in names if objects], objects - 1
    for each in inner:
        yield from probes_of(each, error, objects)


def shown(value, path):
    """What a handler can tell of a value without reading its parts."""
    if are_headers(value, path):
        return "headers"
    if isinstance(value, Promise):
        return "lazy text"
    if isinstance(value, PLAIN):
        return repr(value)
    if isinstance(value, dict):
        return f"dict of {list(value)}"
    if isinstance(value, list | tuple | deque) and not hasattr(value.__class__, "_fields"):
        return f"{value.__class__.__name__} of {len(value)}"
    return "mapping" if isinstance(value, Mapping) else value.__class__.__name__


def outcome_of(path, error):
    missed.clear()
    try:
        outcome = shown(eval(path, {"error": error}), path)  # noqa: S307
    except Exception as failure:  # noqa: BLE001
        outcome = f"raises {type(failure).__name__}"
    return None if missed else outcome


def store():
    for name, (provoke, calls) in CASES.items():
        try:
            provoke()
        except Exception as error:  # noqa: BLE001
            record = encode(record_of(error)).decode()
            paths = [
                path for root in ["error", *(f"error.{call}" for call in calls)] for path in probes_of(root, error)
            ]
            print(
                json.dumps({"name": name, "record": record, "live": {each: outcome_of(each, error) for each in paths}})
            )


def replay():
    _ = s3(f"{URL}/xml").exceptions  # A client makes its classes.
    grpc.insecure_channel(CLOSED).close()  # The first channel imports the class of its errors.
    for case in map(json.loads, sys.stdin):
        error, _ = rebuild(read_record(json.loads(case["record"])), missing)
        outcomes = {path: outcome_of(path, error) for path in case["live"]}
        missed.clear()
        for show in (str, repr, traceback.format_exception):
            with suppress(LookupError):
                show(error)
        print(json.dumps({"rebuilt": outcomes, "is_printable": not missed}))


{"store": store, "replay": replay}[sys.argv[1]]()
