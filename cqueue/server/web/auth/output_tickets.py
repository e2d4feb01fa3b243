"""Tickets for the output of one job, which an application hands to the browser of its user.

Such a ticket names no caller, so it grants no role and outlives the JWT that has asked for it. If an API token has
asked for it, the ticket ends with that token. Nothing is stored: any node of the job's cluster verifies the signature.
"""

import time
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from cqueue.errors import Refused
from cqueue.server.web.auth.authenticator import TICKET_CHARS_MAX, Access
from cqueue.server.web.auth.principal import Principal

OutputTicket = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=TICKET_CHARS_MAX,
        description="grants read access to the job's output",
        examples=["q1Zr8Yl0"],
    ),
]

UNCHECKED: Final = Principal("output ticket", frozenset(("viewer",)), queues=())
"""The caller of a request with such a ticket. It may use no queue: only the ticket, once checked, opens one job."""


class _Claims(Struct, array_like=True, frozen=True):
    """credential: that of the API token which has asked for the ticket; "" for a JWT."""

    expires_ms: int
    job_id: int
    created_ms: int
    credential: str


_decode: Final = msgspec.msgpack.Decoder(_Claims).decode


def issue(access: Access, caller: Principal, job_id: int, created_ms: int, expires_ms: int) -> str:
    """Make a ticket for the output of a job that the caller may read."""
    credential = caller.credential if caller.expires_s is None else ""
    return access.output_signer.sign(_Claims(expires_ms, job_id, created_ms, credential))


def check(access: Access, ticket: str, job_id: int) -> int:
    """Return when the ticket's job was created. Raises `Refused` unless the ticket is valid for the job `job_id`."""
    signed = access.output_signer.verify(ticket)
    if signed is None or (claims := _decode(signed)).job_id != job_id:
        raise Refused(f"the ticket is not valid for the output of job {job_id}", code="invalid_token")
    if claims.expires_ms <= time.time() * 1000:
        raise Refused("the ticket has expired: request a new ticket for the job's output", code="invalid_token")
    if claims.credential and not access.has_token(claims.credential):
        raise Refused(
            "the ticket is no longer valid: the API token that requested it was removed, or has expired",
            code="invalid_token",
        )
    return claims.created_ms
