"""The settings of a node: their declarations, and how they are read and validated.

Each field of `Settings` defines the flag (`--raft-addr`), the environment variable (`CQUEUE_RAFT_ADDR`), the key of
the TOML file (`raft_addr`) and the documentation. Flags override the environment, which overrides the file, which
overrides the default.
"""

import os
import re
from collections.abc import Callable, Mapping
from dataclasses import Field, dataclass, field, fields, replace
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final

from cqueue.errors import Unusable
from cqueue.logs import LOG_LEVELS
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN
from cqueue.server.node.metrics import LABELS_MAX_DEFAULT
from cqueue.text.addresses import PORT_MAX, is_address
from cqueue.text.decoding import UnreadableText, parse_toml, to_text

ENV_PREFIX: Final = "CQUEUE_"
LOG_FORMATS: Final = ("auto", "console", "json")
FSYNC_MODES: Final = ("always", "interval", "never")
SECRET_CHARS_MIN: Final = 32

ENV_PREFIX_ORIGINAL: Final = "CFQUEUE_"
"""The variable prefix of cqueue's predecessor. Accepted only for `SETTINGS_ORIGINAL`; `CQUEUE_` overrides it."""
SETTINGS_ORIGINAL: Final = ("addr", "port", "log_level")
IN_MEMORY: Final = ":memory:"
DATA_DIR_DEFAULT: Final = "./cqueue-data"
DATA_DIR_DEFAULT_VARIABLE: Final = "CQUEUE_DEFAULT_DATA_DIR"
"""The image sets this variable. Unlike `CQUEUE_DATA_DIR`, it does not override a settings file."""

ANY_ORIGIN: Final = "*"
EXIT_CONFIG: Final = 2
"""Exit code for an invalid setting, as for an invalid flag."""
EXIT_PORT_TAKEN: Final = 3
EXIT_NOT_YET: Final = 69
"""Exit code when a file named by a setting cannot be used. The file may be replaced, so a later start may succeed."""

_ORIGIN = re.compile(r"(?P<scheme>[a-z][a-z0-9+.-]*)://(?:\[[0-9a-f:.]+\]|[a-z0-9._-]+)(?::(?P<port>[1-9][0-9]{0,4}))?")
_HOST = re.compile(r"\*|(?:\*\.)?[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]+)*")
_PROTECTED_URL = re.compile(
    r"(?:https://(?:\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+)|http://(?:localhost|127\.0\.0\.1|\[::1\]))"
    r"(?::[0-9]{1,5})?(?:/[!-~]*)?"
)
_PORT_DEFAULTS: Final = {"http": 80, "https": 443}
_SWITCH: Final = {"1": True, "true": True, "yes": True, "0": False, "false": False, "no": False, "": False}


def _setting(
    default: Any,
    text: str,
    *,
    low: int | None = None,
    high: int | None = None,
    choices: tuple[str, ...] = (),
    metavar: str = "",
    see: str = "",
    shown_default: str = "",
) -> Any:
    """Define a field of `Settings`.

    `text` is its help, and `see` the page in docs/ that docs/reference/settings.md links to. `shown_default` is
    the default for operators, if `load` replaces that of the field.
    """
    spec = {"help": text, "low": low, "high": high, "choices": choices, "metavar": metavar, "see": see}
    return field(default=default, metadata={**spec, "shown_default": shown_default})


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings of one node.

    Names end with their unit; `make manual` writes docs/reference/settings.md from this class.
    """

    addr: str = _setting("127.0.0.1", "Address the HTTP API listens on.", metavar="HOST")
    port: int = _setting(3000, "Port the HTTP API listens on; 0 picks a free one.", low=0, high=PORT_MAX)
    log_level: str = _setting("info", "Minimum severity of log messages.", choices=LOG_LEVELS)
    log_format: str = _setting(
        "auto",
        "Format of log lines: console, json or auto (console in a terminal, otherwise json).",
        choices=LOG_FORMATS,
        see="reference/operations.md#the-log",
    )
    access_log: bool = _setting(default=False, text="Log each request, which lowers the throughput.")
    workers: int = _setting(
        0, "Number of web processes; 0 means the number of cores minus one, but at least one.", low=0, high=256
    )
    clusters: str = _setting(
        "",
        "TOML file that assigns queues to the clusters of a multi-cluster setup. It must be the same on every "
        "node, and requires --cluster.",
        metavar="FILE",
        see="production/several-clusters.md",
    )
    cluster: str = _setting("", "Name of this node's cluster in the --clusters file.", metavar="NAME")
    raft_addr: str = _setting(
        "",
        "The host:port at which the other nodes reach this node.",
        metavar="HOST:PORT",
        see="reference/operations.md#members",
    )
    raft_listen: str = _setting(
        "",
        "The host:port on which this node listens for the other nodes, if that is not --raft-addr, as behind NAT.",
        metavar="HOST:PORT",
        see="production/docker.md#run-a-cluster-on-several-machines",
    )
    peers: tuple[str, ...] = _setting(
        (), "The other nodes' host:port, comma-separated; omit for a single node.", metavar="HOST:PORT,..."
    )
    hold_level: int = _setting(
        0,
        "Keep the cluster's feature level from rising above this level, so that you can go back to the previous "
        "version; 0 holds no level.",
        low=0,
        high=LEVEL,
        see="production/upgrading.md#try-a-version",
    )
    cluster_secret: str = _setting(
        "",
        f"Secret shared by all nodes, at least {SECRET_CHARS_MIN} characters; required with --peers. Prefer "
        "--cluster-secret-file.",
        metavar="SECRET",
        see="contributing/links.md",
    )
    cluster_secret_file: str = _setting("", "File with the cluster secret.", metavar="FILE")
    cluster_secret_fallback: str = _setting(
        "",
        "A second secret that this node accepts while the cluster secret is rotated. Prefer "
        "--cluster-secret-fallback-file.",
        metavar="SECRET",
        see="production/authentication.md#change-the-cluster-secret",
    )
    cluster_secret_fallback_file: str = _setting("", "File with the fallback cluster secret.", metavar="FILE")
    raft_tls_cert: str = _setting(
        "",
        "PEM file with this node's certificate, for TLS between nodes; requires --raft-tls-key and --raft-tls-ca.",
        metavar="FILE",
        see="production/tls.md#tls-between-nodes",
    )
    raft_tls_key: str = _setting("", "PEM file with the key of --raft-tls-cert.", metavar="FILE")
    raft_tls_ca: str = _setting("", "PEM file with the CA that signed the certificates of all nodes.", metavar="FILE")
    tls_cert: str = _setting(
        "",
        "PEM file with the certificate that enables TLS on the HTTP port; requires --tls-key.",
        metavar="FILE",
        see="production/tls.md",
    )
    tls_key: str = _setting("", "PEM file with the key of --tls-cert.", metavar="FILE")
    tls_client_ca: str = _setting(
        "",
        "PEM file with the CA for verifying HTTP client certificates; if unset, clients need no certificate.",
        metavar="FILE",
        see="production/tls.md#require-client-certificates",
    )
    tls_hsts_s: int = _setting(
        0,
        "Seconds for which browsers must use TLS for this host (Strict-Transport-Security); 0: no header.",
        low=0,
        high=63_072_000,
    )
    tokens: str = _setting(
        "",
        "TOML file with the API tokens. Tokens or JWTs are required if --addr is reachable from other machines.",
        metavar="FILE",
        see="production/authentication.md#the-tokens-file",
    )
    jwt_issuer: str = _setting(
        "",
        "Issuer of JWTs, from which the node downloads the keys. Also set --jwt-audience or --oidc-client-id.",
        metavar="URL",
        see="production/single-sign-on.md#use-jwts-in-your-applications",
    )
    jwt_audience: str = _setting("", "Required audience of JWTs.", metavar="TEXT")
    jwt_jwks: str = _setting("", "JWKS file with the keys that verify JWTs, instead of downloads.", metavar="FILE")
    jwt_role_claim: str = _setting("cqueue_roles", "JWT claim that lists the caller's roles.", metavar="NAME")
    jwt_queues_claim: str = _setting("cqueue_queues", "JWT claim that lists the caller's queues.", metavar="NAME")
    jwt_groups_claim: str = _setting(
        "groups", "JWT claims that list the caller's groups, comma-separated; a.b is nested.", metavar="NAME,..."
    )
    jwt_name_claim: str = _setting("sub", "JWT claim that names the caller in the audit log.", metavar="NAME")
    oidc_client_id: str = _setting(
        "",
        "Client id with which the page at /ui signs users in at --jwt-issuer.",
        metavar="TEXT",
        see="production/single-sign-on.md",
    )
    oidc_scopes: tuple[str, ...] = _setting(
        ("profile",), "Scopes that the page asks for in addition to openid, comma-separated.", metavar="SCOPE,..."
    )
    insecure: bool = _setting(
        default=False,
        text="Serve without authentication on an address that others can reach: every caller may do everything.",
        see="production/authentication.md#turn-authentication-on",
    )
    data_dir: str = _setting(
        "",
        f"Directory for journal and snapshots, created if missing. With {IN_MEMORY}, the node keeps nothing on disk.",
        shown_default=DATA_DIR_DEFAULT,
        metavar="DIR",
        see="help/guarantees.md#what-a-job-survives",
    )
    fsync: str = _setting(
        "always",
        "When to sync the journal to disk: always (before each response), interval (once a second), or never.",
        choices=FSYNC_MODES,
        see="help/guarantees.md#what-a-job-survives",
    )
    disk_reserve_bytes: int = _setting(
        0,
        "Bytes to keep free on the disk of --data-dir, in addition to space for the next snapshot; below that, "
        "enqueue gets 503. 0 means 5% of the disk, between 16 MiB and 1 GiB.",
        low=0,
        high=999_999_999_999,
        see="reference/operations.md#full-disks",
    )
    body_bytes_max: int = _setting(
        1024 * 1024, "Largest request body in bytes; larger ones get 413.", low=1024, high=32 * 1024 * 1024
    )
    max_jobs: int = _setting(
        constants.JOBS_MAX_DEFAULT,
        "Maximum number of unfinished jobs; beyond it, enqueue gets 503. The leader's setting applies.",
        low=1,
        high=1_000_000_000,
    )
    max_bytes: int = _setting(
        0,
        "Memory limit for all jobs, in bytes; beyond it, finished jobs are evicted, then enqueue gets 503. 0 means "
        "what fits into the nodes' memory, up to 8 GiB. The leader's setting applies.",
        low=0,
        high=512 * 1024 * 1024 * 1024,
        see="production/sizing.md#memory-and-disk",
    )
    events_max: int = _setting(
        100_000,
        "Number of recent job events that this node keeps for GET /events; 0 disables events.",
        low=0,
        high=10_000_000,
    )
    metrics_labels_max: int = _setting(
        LABELS_MAX_DEFAULT,
        "Maximum number of queues and queue/type pairs with their own metric labels; the rest are labelled `other`.",
        low=1,
        high=100_000,
    )
    allowed_origins: tuple[str, ...] = _setting(
        (),
        "Origins whose pages may call this node from a browser, such as https://app.example, comma-separated; *: all.",
        metavar="ORIGIN,...",
        see="reference/api/conventions.md#from-a-browser",
    )
    waiting_max: int = _setting(
        10_000,
        "Maximum number of requests waiting on this node for a job or a result; further requests get 503.",
        low=1,
        high=1_000_000,
    )
    overload_ms: int = _setting(
        250,
        "Maximum processing lag of this node, in ms, before it refuses new work with 503; 0 means no limit.",
        low=0,
        high=60_000,
        see="reference/operations.md#overload",
    )
    read_timeout_s: int = _setting(
        10,
        "Seconds a client may take to send a request's headers. The body has a separate timeout of the same length, "
        "which is extended while data arrives.",
        low=1,
        high=300,
    )
    keepalive_timeout_s: int = _setting(
        75,
        "Seconds a connection may be idle between two requests; set a shorter idle timeout in any reverse proxy.",
        low=1,
        high=86_400,
    )
    request_rate: int = _setting(
        0,
        "Maximum requests per second that each web process accepts from one caller (identified by token name, or else "
        "by IP address); 0 means no limit.",
        low=0,
        high=1_000_000,
        see="production/authentication.md#limit-the-request-rate",
    )
    trusted_proxies: tuple[str, ...] = _setting(
        (),
        "Addresses or networks of reverse proxies whose X-Forwarded-For header is trusted, such as 10.0.0.0/8, "
        "comma-separated. If unset, the header is ignored.",
        metavar="ADDRESS,...",
        see="production/authentication.md#behind-a-proxy",
    )
    node_urls: tuple[str, ...] = _setting(
        (),
        "URLs at which browsers reach the nodes, such as https://node1.example:3000, comma-separated and identical "
        "on every node. The page at /ui uses them for failover, and they are allowed as origins.",
        metavar="URL,...",
        see="production/dashboard.md",
    )
    push_hosts: tuple[str, ...] = _setting(
        (),
        "Hosts that queues may push jobs to, comma-separated: names, *.example.com, or * for all. Private "
        "addresses must be listed explicitly, such as 10.0.0.0/8. If unset, pushing is disabled.",
        metavar="HOST,...",
        see="production/authentication.md#restrict-outgoing-connections",
    )
    connections_max: int = _setting(
        10_000, "Maximum number of open HTTP connections per web process.", low=1, high=1_000_000
    )
    stream_silence_s: int = _setting(
        20, "Seconds without traffic after which the node checks whether a WebSocket is alive.", low=1, high=3600
    )
    request_timeout_s: int = _setting(10, "Seconds after which a request times out with 503 or 504.", low=1, high=300)
    election_ms_min: int = _setting(500, "Minimum election timeout, in ms.", low=100, high=60_000)
    election_ms_max: int = _setting(1000, "Maximum election timeout, in ms.", low=150, high=120_000)
    heartbeat_ms: int = _setting(100, "Interval of the leader's heartbeats, in ms.", low=10, high=10_000)

    @property
    def is_cluster(self) -> bool:
        """Whether this node has peers."""
        return bool(self.peers)

    @property
    def requires_authentication(self) -> bool:
        """Whether callers must authenticate."""
        return bool(self.tokens or self.jwt_issuer)

    @property
    def node_id(self) -> str:
        """The name of this node in `/cluster` and in the membership recorded in the log."""
        return self.raft_addr or f"{self.addr}:{self.port}"

    @property
    def mode(self) -> str:
        """Durability of the queue: "memory", "replicated-memory" or "durable"."""
        if self.data_dir:
            return "durable"
        return "replicated-memory" if self.is_cluster else "memory"


def flag_of(name: str) -> str:
    """`raft_addr` → `--raft-addr`."""
    return "--" + name.replace("_", "-")


def variable_of(name: str) -> str:
    """`raft_addr` → `CQUEUE_RAFT_ADDR`."""
    return ENV_PREFIX + name.upper()


def default_of(spec: Field[Any]) -> str:
    """The default of a setting, as an operator would write it; "off" or "none" if it is not set."""
    if spec.default is False:
        return "off"
    if isinstance(spec.default, tuple):
        return ",".join(spec.default) or "none"
    return spec.metadata["shown_default"] or str(spec.default) or "none"


def load(flags: Mapping[str, Any], environ: Mapping[str, str] = os.environ) -> Settings:
    """Combine flags, environment and file, and validate the result.

    `flags` maps field names to values, or to None for omitted flags. Its key `config` has the path of the TOML file.

    Raises:
        Unusable: a value is invalid; the message names its flag, variable or key.
    """
    values: dict[str, Any] = {}
    path = flags.get("config") or environ.get(ENV_PREFIX + "CONFIG")
    from_file = _read_file(Path(path)) if path else {}
    known = {f.name: f for f in fields(Settings)}
    for key in from_file:
        if key not in known:
            raise _wrong(f"{path}: {key!r} is not a setting; the settings are {', '.join(sorted(known))}")
    for name, spec in known.items():
        for source, value in _candidates(name, flags, environ, from_file, str(path)):
            if value is not None:
                values[name] = _parse(spec.metadata, type(spec.default), source, value)
                break
    values["data_dir"] = _data_dir_of(values.get("data_dir"), environ)
    return _check(Settings(**values))


def _data_dir_of(given: str | None, environ: Mapping[str, str]) -> str:
    """The value for `Settings.data_dir`, which is empty if the node keeps nothing on disk."""
    if given is None:
        given = environ.get(DATA_DIR_DEFAULT_VARIABLE) or DATA_DIR_DEFAULT
    if not given:
        raise _wrong(
            f"--data-dir, {variable_of('data_dir')} or data_dir: the value is empty, perhaps because a variable is not "
            f"set. Name a directory, or {IN_MEMORY} to keep jobs only in memory"
        )
    return "" if given == IN_MEMORY else given


def _candidates(
    name: str, flags: Mapping[str, Any], environ: Mapping[str, str], from_file: Mapping[str, Any], path: str
) -> list[tuple[str, Any]]:
    found = [(flag_of(name), flags.get(name)), (variable_of(name), environ.get(variable_of(name)))]
    if name in SETTINGS_ORIGINAL:
        original = ENV_PREFIX_ORIGINAL + name.upper()
        found.append((original, environ.get(original)))
    return [*found, (f"{path}: {name}", from_file.get(name))]


def _read_file(path: Path) -> dict[str, Any]:
    try:
        return parse_toml(path.read_bytes())
    except OSError as error:
        raise _wrong(f"{path}: cannot be read: {error.strerror}") from error
    except UnreadableText as error:
        raise _wrong(f"{path} {error}") from error


def _parse(spec: Mapping[str, Any], kind: type, source: str, value: Any) -> Any:
    if kind is bool:
        return _parse_switch(source, value)
    if kind is int:
        if isinstance(value, bool) or not re.fullmatch(r"-?[0-9]{1,12}", str(value).strip()):
            raise _wrong(f"{source}: {value!r} is not a whole number")
        number = int(value)
        if not spec["low"] <= number <= spec["high"]:
            raise _wrong(f"{source}: {number} is not between {spec['low']} and {spec['high']}")
        return number
    if kind is tuple:
        items = value.split(",") if isinstance(value, str) else value
        if not isinstance(items, list | tuple) or not all(isinstance(item, str) for item in items):
            raise _wrong(f"{source}: {value!r} is not {spec['metavar']}")
        return tuple(item.strip() for item in items if item.strip())
    if not isinstance(value, str):
        raise _wrong(f"{source}: {value!r} is not a string")
    text = value.strip()
    if spec["choices"]:
        text = text.lower()
        if text not in spec["choices"]:
            raise _wrong(f"{source}: {value!r} is not one of {', '.join(spec['choices'])}")
    return text


def _parse_switch(source: str, value: Any) -> bool:
    word = str(value).strip().lower()
    if word not in _SWITCH:
        raise _wrong(f"{source}: {value!r} is not one of {', '.join(word for word in _SWITCH if word)}")
    return _SWITCH[word]


def is_origin(text: str) -> bool:
    """Whether the text is an origin as browsers send it: lower case, without default port, path or final slash."""
    match = _ORIGIN.fullmatch(text)
    if match is None or match["port"] is None:
        return match is not None
    return int(match["port"]) <= PORT_MAX and int(match["port"]) != _PORT_DEFAULTS.get(match["scheme"])


def is_host(text: str) -> bool:
    """Whether `--push-hosts` accepts the text: a name, `*.name`, `*`, an address or a network."""
    if "/" not in text and ":" not in text:
        return _HOST.fullmatch(text) is not None
    return _is_network(text)


def _is_network(text: str) -> bool:
    try:
        ip_network(text)
    except ValueError:
        return False
    return True


_PLAIN_ORIGIN: Final = "use lower case, and omit the path, trailing slash and default port"

_FORMS: Final[Mapping[str, tuple[Callable[[str], bool], str]]] = {
    "raft_addr": (is_address, "is not host:port"),
    "raft_listen": (is_address, "is not host:port, such as 0.0.0.0:4000"),
    "peers": (is_address, "is not host:port"),
    "allowed_origins": (
        lambda text: text == ANY_ORIGIN or is_origin(text),
        f"is not a valid origin, such as https://app.example or http://localhost:8080: {_PLAIN_ORIGIN}",
    ),
    "node_urls": (
        lambda text: is_origin(text) and text.startswith(("http://", "https://")),
        f"is not a valid node URL, such as https://node1.example:3000: {_PLAIN_ORIGIN}",
    ),
    "push_hosts": (
        is_host,
        "is not a host name, a wildcard (*.example.com or *), an IP address or a network such as 10.0.0.0/8",
    ),
    "trusted_proxies": (_is_network, "is neither an address nor a network such as 10.0.0.0/8"),
}
"""For each setting with a fixed format: the function that checks one value, and the message if the check fails."""


def _check(settings: Settings) -> Settings:
    for name, (is_valid, why) in _FORMS.items():
        given = getattr(settings, name)
        texts = (given,) if isinstance(given, str) else given
        for text in texts:
            if text and not is_valid(text):
                raise _wrong(f"{flag_of(name)}: {text!r} {why}")
    if ANY_ORIGIN in settings.allowed_origins and len(settings.allowed_origins) > 1:
        raise _wrong(f"--allowed-origins: {ANY_ORIGIN} allows all origins, and cannot be combined with other values")
    if len(set(settings.peers)) != len(settings.peers) or settings.raft_addr in settings.peers:
        raise _wrong("--peers: contains a duplicate, or this node's own address; list each of the other nodes once")
    if settings.heartbeat_ms * 3 >= settings.election_ms_min or settings.election_ms_min >= settings.election_ms_max:
        raise _wrong("--election-ms-min must be more than three times --heartbeat-ms, and less than --election-ms-max")
    if 0 < settings.hold_level < LEVEL_MIN:
        raise _wrong(f"--hold-level: must be {LEVEL_MIN} or higher, because you can go back only to version 2.0")
    _check_tls(settings)
    _check_together(settings, ("clusters", "cluster"), "a multi-cluster setup requires both --clusters and --cluster")
    _check_jwts(settings)
    return _with_secrets(settings)


def _check_jwts(settings: Settings) -> None:
    if not any((settings.jwt_issuer, settings.jwt_audience, settings.jwt_jwks, settings.oidc_client_id)):
        return
    if not settings.jwt_issuer:
        raise _wrong("--jwt-issuer: missing; JWTs require an issuer")
    if not (settings.jwt_audience or settings.oidc_client_id):
        raise _wrong("--jwt-audience: missing; JWTs require an audience, or --oidc-client-id for the page's sign-in")
    if settings.jwt_jwks and settings.oidc_client_id:
        raise _wrong("--oidc-client-id: the sign-in needs a node that contacts the provider, so remove --jwt-jwks")
    if not settings.jwt_jwks and not is_protected_url(settings.jwt_issuer):
        raise _wrong(
            f"--jwt-issuer: {settings.jwt_issuer!r} is not an https:// URL, so the node cannot download keys from it "
            "safely: correct the URL, or set --jwt-jwks"
        )


def is_protected_url(text: str) -> bool:
    """Whether a download from this URL is safe from tampering: it uses TLS, or stays on this machine."""
    return _PROTECTED_URL.fullmatch(text) is not None


def _with_secrets(settings: Settings) -> Settings:
    secret, fallback = _secret(settings, "cluster_secret"), _secret(settings, "cluster_secret_fallback")
    if (fallback or settings.cluster_secret_fallback_file) and len(fallback) < SECRET_CHARS_MIN:
        raise _wrong(
            f"--cluster-secret-fallback: the secret is too short; it needs at least {SECRET_CHARS_MIN} characters"
        )
    if settings.is_cluster:
        if not settings.raft_addr:
            raise _wrong(
                "--raft-addr is needed with --peers: set it to the host:port at which the other nodes reach this node"
            )
        if len(secret) < SECRET_CHARS_MIN:
            raise Unusable(
                f"a cluster needs a secret of at least {SECRET_CHARS_MIN} characters, the same on every node: "
                "copy the secret file from a running member or, for a new cluster, make one with `openssl rand "
                "-hex 32`. Then pass the file's path in --cluster-secret-file",
                # The file may still be being written.
                exit_code=EXIT_NOT_YET if settings.cluster_secret_file else EXIT_CONFIG,
            )
    return replace(settings, cluster_secret=secret, cluster_secret_fallback=fallback)


def _check_tls(settings: Settings) -> None:
    _check_together(
        settings,
        ("raft_tls_cert", "raft_tls_key", "raft_tls_ca"),
        "TLS between nodes requires a certificate, its key and the CA",
    )
    _check_together(settings, ("tls_cert", "tls_key"), "TLS requires a certificate and its key")
    for name in ("tls_client_ca", "tls_hsts_s"):
        if getattr(settings, name) and not settings.tls_cert:
            raise _wrong(f"{flag_of(name)}: requires --tls-cert and --tls-key")


def _check_together(settings: Settings, names: tuple[str, ...], why: str) -> None:
    missing = [flag_of(name) for name in names if not getattr(settings, name)]
    if 0 < len(missing) < len(names):
        raise _wrong(f"{', '.join(missing)}: missing; {why}")


def _secret(settings: Settings, name: str) -> str:
    """The secret in the setting `name`, or else in the file that the setting `<name>_file` names."""
    given, path = getattr(settings, name), getattr(settings, f"{name}_file")
    if given or not path:
        return str(given)
    try:
        return to_text(Path(path).read_bytes()).strip()
    except (OSError, UnreadableText) as error:
        why = f"{flag_of(name)}-file: {path}: cannot be read: {error}"
        raise Unusable(why, exit_code=EXIT_NOT_YET) from error


def _wrong(sentence: str) -> Unusable:
    return Unusable(sentence, exit_code=EXIT_CONFIG)
