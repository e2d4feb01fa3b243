"""The guide's chat. The file `clients` appears if the worker builds another of OpenAI's clients."""

from pathlib import Path
from unittest.mock import patch

from openai import AsyncOpenAI
from shop import app

__all__ = ["app"]

build = AsyncOpenAI.__init__


def build_and_note(*arguments, **options):
    Path("clients").touch()
    build(*arguments, **options)


patch.object(AsyncOpenAI, "__init__", build_and_note).start()
