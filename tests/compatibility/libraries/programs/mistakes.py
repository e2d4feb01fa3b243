"""Makes ordinary mistakes inside steps, on settings and API clients that hold a secret. Prints the number of jobs.

The arguments are the address of a node, and the secret. No client makes a request.
"""

import argparse
import configparser
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace

import anthropic
import boto3
import httpx
import openai
import pydantic
import redis
import requests
import sqlalchemy
from django.conf import settings

from cqueue import Client, Worker

NODE, SECRET = sys.argv[1:]
NOWHERE = "http://127.0.0.1:9"


@dataclass(frozen=True)
class Frozen:
    signing: str


class Model(pydantic.BaseModel):
    signing: str


class Mailer:
    def __init__(self):
        self.token = SECRET

    def send(self, to):
        return self.sender, to


settings.configure(SECRET_KEY=SECRET, SLACK_BOT_TOKEN=SECRET, PAYMENTS={"signing": SECRET})
os.environ["SHOP_TOKEN"] = SECRET
parser = configparser.ConfigParser()
parser["shop"] = {"token": SECRET}
session = requests.Session()
session.auth, session.params = ("shop", SECRET), {"key": SECRET}
web = httpx.Client(params={"key": SECRET}, auth=("shop", SECRET))
s3 = boto3.client("s3", "us-east-1", endpoint_url=NOWHERE, aws_access_key_id="shop", aws_secret_access_key=SECRET)
gpt = openai.OpenAI(api_key=SECRET, base_url=NOWHERE)
claude = anthropic.Anthropic(api_key=SECRET, base_url=NOWHERE)
url = sqlalchemy.make_url(f"postgresql://shop:{SECRET}@127.0.0.1/shop?sslkey={SECRET}")


def wrapped():
    try:
        return settings.SUPPORT_ADDRESS
    except AttributeError as error:
        raise RuntimeError("the mail has no sender") from error


MISTAKES = [
    lambda: settings.SUPPORT_ADDRESS,
    lambda: settings.PAYMENTS["singing"],
    lambda: settings.PAYMENTS.signing,
    lambda: settings.SLACK_BOT_TOKEN.decode("ascii"),
    lambda: settings.SLACK_BOT_TOKEN + 1,
    wrapped,
    lambda: os.environ["SHOP_TOKN"],
    lambda: os.environ.SHOP_TOKEN,
    lambda: parser.get("shop", "tokn"),
    lambda: parser["shop"].token,
    lambda: argparse.Namespace(token=SECRET).tokn,
    lambda: SimpleNamespace(token=SECRET).tokn,
    lambda: Frozen(SECRET).singing,
    lambda: setattr(Frozen(SECRET), "signing", ""),
    lambda: Frozen(SECRET, 1),
    lambda: Model(signing=SECRET).singing,
    lambda: Model(signing=SECRET)["signing"],
    lambda: Mailer().send("ann"),
    lambda: Mailer().send(),
    lambda: session.gett(NOWHERE),
    lambda: session.get(NOWHERE, time_out=1),
    lambda: web.pots(NOWHERE),
    lambda: s3.get_objekt(Bucket="orders"),
    lambda: s3.get_object(Bucket="orders"),
    lambda: gpt.chats,
    lambda: gpt.chat.completions.create(model="small"),
    lambda: claude.mesages,
    lambda: redis.Redis(password=SECRET).gett("order"),
    lambda: url.hots,
    lambda: SECRET.split(":")[1],
]
worker = Worker(NODE, fork=False)


@worker.job("uncaught")
def uncaught(job, context):
    context.step("work", MISTAKES[job.payload])


@worker.job("retried")
def retried(job, context):
    context.retrying(2, backoff=0).step("work", MISTAKES[job.payload])


@worker.job("caught")
def caught(job, context):
    with suppress(AttributeError):
        context.retrying(1).step("work", MISTAKES[job.payload])
    context.step("fallback", str)


with Client(NODE) as client:
    options = {"max_attempts": 2, "backoff": {"seconds": 0}}
    kinds = ("uncaught", "retried", "caught")
    jobs = client.enqueue_many(
        {"type": kind, "payload": at, **options} for kind in kinds for at in range(len(MISTAKES))
    )
worker.run(until_empty=True)
print(len(jobs))
