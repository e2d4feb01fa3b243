"""Builds the signature of a task from an annotation."""

from __future__ import annotations

from typing import Any

from cqueue.tasks.signatures import Signature


def signature_for(kind: Any) -> Signature:
    """The signature of a function with one parameter of this type, which it also returns."""

    def echo(value):
        return value

    echo.__annotations__ = {} if kind is ... else {"value": kind, "return": kind}
    return Signature("echo", echo, is_batch=False)
