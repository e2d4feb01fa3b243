"""The nodes and options of a connection, from its URL and from Celery's transport options."""

import re
from functools import cache
from typing import Annotated, Any, Final, Literal
from urllib.parse import parse_qsl, unquote, urlencode

import msgspec
from msgspec import Meta, Struct

from cqueue import logs
from cqueue.client.transport.retry import TIMEOUT_S_MAX
from cqueue.client.values.decoders import convert
from cqueue.worker.settings import absolute

log = logs.of(__package__)

NEEDLESS: Final = frozenset(
    (
        "ack_emulation",
        "body_encoding",
        "client_name",
        "fanout_patterns",
        "fanout_prefix",
        "health_check_interval",
        "master_name",
        "max_connections",
        "min_other_sentinels",
        "polling_interval",
        "priority_steps",
        "result_chord_ordered",
        "retry_on_timeout",
        "retry_policy",
        "sentinel_kwargs",
        "sep",
        "socket_connect_timeout",
        "socket_keepalive",
        "socket_keepalive_options",
        "socket_timeout",
        "unacked_index_key",
        "unacked_key",
        "unacked_mutex_expire",
        "unacked_mutex_key",
        "unacked_restore_interval",
        "unacked_restore_limit",
        "unacked_restore_throttle",
    )
)
"""The options that only tune how Celery uses Redis. They have no effect, and cause no warning."""
OF_KOMBU: Final = frozenset(
    (
        "callback",
        "connect_retries_timeout",
        "deadletter_queue",
        "errback",
        "interval_max",
        "interval_start",
        "interval_step",
        "max_retries",
    )
)
"""The options that kombu reads itself, whatever the transport."""
_URL: Final = re.compile(r"(cqueues?)://(?:(?:[^:]*:)?(.*)@)?([^/?]*)/*([^/?]*)/*(?:\?(.*))?")


class Settings(Struct, frozen=True):
    """The `broker_transport_options`, of which docs/migrate/celery.md has a table."""

    token: str | None = None
    token_file: str | None = None
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    queue_name_prefix: str = ""
    global_keyprefix: str | None = None
    queue_order_strategy: Literal["round_robin", "priority", "sorted"] = "round_robin"
    high_priority_first: bool = False
    conclude_expected_errors: bool = False
    lease_seconds: Annotated[int, Meta(ge=1, le=86_400)] = 30
    timeout_s: Annotated[float, Meta(gt=0, le=TIMEOUT_S_MAX)] = 5.0
    visibility_timeout: float | None = None


def settings_of(connection: Any) -> tuple[tuple[str, ...], Settings]:
    """Return the nodes and settings of a connection of kombu. Its token becomes its password, which Celery hides.

    Raises:
        ValueError: the URL or an option is invalid.
    """
    url = _URL.fullmatch(connection.hostname or "")
    if url is None or connection.alt:
        raise ValueError("invalid URL: expected cqueue://HOST:PORT,HOST:PORT/NAME?OPTION=VALUE, or cqueues:// for TLS")
    scheme, token, nodes, path, parameters = url.groups()
    in_url = dict(parse_qsl(parameters or ""))
    if unknown := sorted(in_url.keys() - Settings.__struct_fields__):
        raise ValueError(f"unknown URL option {unknown[0]!r}; expected one of {', '.join(Settings.__struct_fields__)}")
    token = in_url.pop("token", None) or unquote(token or "")
    if connection.ssl and scheme == "cqueue":
        raise ValueError("broker_use_ssl is not supported; for TLS, use a cqueues:// URL and the ca_file option")
    options = dict(connection.transport_options)
    connection.password = options.pop("token", None) or token or connection.password
    connection.hostname = f"{scheme}://{nodes}" + (path and f"/{path}") + (f"?{urlencode(in_url)}" if in_url else "")
    connection.transport_options, options = options, options | in_url
    for name in sorted(options.keys() - {*Settings.__struct_fields__, *NEEDLESS, *OF_KOMBU}):
        _warn_once(name)
    if path not in {"", "0"}:  # As with Redis, /0 is the same as no path.
        options["queue_name_prefix"] = f"{unquote(path)}-{options.get('queue_name_prefix', '')}"
    files = {name: absolute(path) for name, path in options.items() if name.endswith("_file")}
    try:
        settings = convert({**options, **files, "token": connection.password}, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(f"an option in the URL or in the transport options is invalid: {error}") from None
    protocol = "https" if scheme == "cqueues" else "http"
    return tuple(f"{protocol}://{node.strip()}" for node in nodes.split(",") if node), settings


@cache
def _warn_once(option: str) -> None:
    log.warning("unknown_transport_option", option=option, known=", ".join(Settings.__struct_fields__))
