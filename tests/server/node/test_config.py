"""Settings: their sources, which source takes precedence, and which values are refused."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import FrozenInstanceError, fields
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue.errors import Unusable
from cqueue.server.node.config import EXIT_CONFIG, EXIT_NOT_YET, SETTINGS_ORIGINAL, Settings, flag_of, load, variable_of

SECRET: Final = "0123456789abcdef" * 3
MEMBER: Final[Mapping[str, Any]] = {"raft_addr": "node1:4000", "peers": "node2:4000", "cluster_secret": SECRET}
HTTPS: Final[Mapping[str, Any]] = {
    "tls_cert": "web.pem",
    "tls_key": "web.key",
    "tls_client_ca": "clients.pem",
    "tls_hsts_s": 300,
}
TLS: Final[Mapping[str, Any]] = {"raft_tls_cert": "node.pem", "raft_tls_key": "node.key", "raft_tls_ca": "ca.pem"}
CLUSTERS: Final = {"clusters": "clusters.toml", "cluster": "south"}
JWT: Final[Mapping[str, Any]] = {
    "jwt_issuer": "https://id.example.org",
    "jwt_audience": "cqueue",
    "jwt_jwks": "jwks.json",
}


def given_file(directory: Path, text: str) -> str:
    """Write a TOML file with this text; returns its path."""
    path = directory / "cqueue.toml"
    path.write_text(text)
    return str(path)


def refusal(flags: Mapping[str, Any], environ: Mapping[str, str] | None = None) -> str:
    """The error message for these settings."""
    with pytest.raises(Unusable) as caught:
        load(flags, environ or {})
    assert caught.value.exit_code == (EXIT_NOT_YET if "cluster_secret_file" in flags else EXIT_CONFIG)
    return caught.value.detail


def test_by_default_a_node_runs_alone_on_port_3000_and_keeps_its_jobs() -> None:
    settings = load({}, {})

    assert settings == Settings(data_dir="./cqueue-data")
    assert (settings.addr, settings.port, settings.mode, settings.is_cluster) == ("127.0.0.1", 3000, "durable", False)


@pytest.mark.parametrize("name", SETTINGS_ORIGINAL)
def test_flags_override_variables_and_variables_override_the_file(tmp_path: Path, name: str) -> None:
    """Removes one source after the other, down to the default. `CQUEUE_` variables override `CFQUEUE_` ones."""
    values: dict[str, list[Any]] = {
        "addr": ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "127.0.0.1"],
        "port": [1001, 1002, 1003, 1004, 3000],
        "log_level": ["debug", "warning", "error", "debug", "info"],
    }
    by_flag, by_variable, by_original, by_file, by_default = values[name]
    flags = {name: str(by_flag), "config": given_file(tmp_path, f"{name} = {by_file!r}\n")}
    environ = {variable_of(name): str(by_variable), f"CFQUEUE_{name.upper()}": str(by_original)}

    found = [getattr(load(flags, environ), name)]
    del flags[name]
    found.append(getattr(load(flags, environ), name))
    del environ[variable_of(name)]
    found.append(getattr(load(flags, environ), name))
    environ.clear()
    found.append(getattr(load(flags, environ), name))
    del flags["config"]
    found.append(getattr(load(flags, environ), name))

    assert found == [by_flag, by_variable, by_original, by_file, by_default]


def test_the_original_prefix_is_accepted_for_the_original_settings_only() -> None:
    """`CFQUEUE_WORKERS` is ignored."""
    assert load({}, {"CFQUEUE_WORKERS": "7"}).workers == Settings().workers


@pytest.mark.parametrize("spec", fields(Settings), ids=lambda spec: spec.name)
def test_every_setting_can_come_from_a_flag_a_variable_or_the_file(tmp_path: Path, spec: Any) -> None:
    """The result is the same, and other settings keep their defaults."""
    values: dict[str, Any] = {
        "addr": "0.0.0.0",
        "port": 4001,
        "log_level": "error",
        "log_format": "json",
        "access_log": True,
        "workers": 3,
        "hold_level": 17,
        "raft_addr": "node1:4000",
        "raft_listen": "0.0.0.0:4001",
        "peers": "node2:4000,node3:4000",
        "cluster_secret": SECRET,
        "cluster_secret_file": given_file(tmp_path, SECRET),
        "cluster_secret_fallback": SECRET,
        "cluster_secret_fallback_file": given_file(tmp_path, SECRET),
        **TLS,
        **HTTPS,
        "tokens": "tokens.toml",
        **JWT,
        **CLUSTERS,
        "jwt_role_claim": "roles",
        "jwt_queues_claim": "queues",
        "jwt_groups_claim": "teams",
        "jwt_name_claim": "email",
        "oidc_client_id": "cqueue-page",
        "oidc_scopes": "email,groups",
        "insecure": True,
        "data_dir": "somewhere",
        "fsync": "never",
        "disk_reserve_bytes": 5_000_000,
        "body_bytes_max": 4096,
        "max_jobs": 7,
        "max_bytes": 4_000_000,
        "events_max": 1_000,
        "metrics_labels_max": 50,
        "stream_silence_s": 30,
        "allowed_origins": "https://app.example,http://localhost:8080",
        "waiting_max": 9,
        "overload_ms": 100,
        "read_timeout_s": 3,
        "keepalive_timeout_s": 900,
        "request_rate": 5,
        "trusted_proxies": "10.0.0.0/8,127.0.0.1,::1",
        "node_urls": "https://node1.example:3000,http://localhost:3001",
        "push_hosts": "hooks.example,*.example.com,10.0.0.0/8",
        "connections_max": 10,
        "request_timeout_s": 5,
        "election_ms_min": 400,
        "election_ms_max": 2000,
        "heartbeat_ms": 50,
    }
    value = values[spec.name]
    is_list = isinstance(spec.default, tuple)
    groups: tuple[Mapping[str, Any], ...] = (TLS, HTTPS, JWT, CLUSTERS, MEMBER if spec.name == "peers" else {})
    groups += ({"jwt_issuer": JWT["jwt_issuer"], "oidc_client_id": value},) if spec.name == "oidc_client_id" else ()
    needed = {name: given for group in groups if spec.name in group for name, given in group.items()}
    rest = {name: given for name, given in needed.items() if name != spec.name}
    config = tmp_path / "one.toml"
    config.write_text(f"{spec.name} = {'true' if value is True else repr(value)}\n")

    by_flag = load({**rest, spec.name: str(value)}, {})
    by_variable = load(rest, {variable_of(spec.name): str(value)})
    by_file = load({**rest, "config": str(config)}, {})
    by_named_file = load(rest, {"CQUEUE_CONFIG": str(config)})

    assert by_flag == by_variable == by_file == by_named_file
    assert getattr(by_flag, spec.name) == (tuple(value.split(",")) if is_list else value)


def test_peers_may_be_a_list_in_the_file(tmp_path: Path) -> None:
    """As a string, they are separated by commas, and blanks around these are ignored."""
    config = given_file(tmp_path, 'peers = ["node2:4000", "node3:4000"]\n')

    in_file = load({"raft_addr": "node1:4000", "cluster_secret": SECRET, "config": config}, {})
    in_flag = load({**MEMBER, "peers": " node2:4000 , node3:4000, "}, {})

    assert in_file.peers == in_flag.peers == ("node2:4000", "node3:4000")


@pytest.mark.parametrize(
    "given",
    [
        "*",
        "https://app.example",
        "http://localhost:8080",
        "https://app.example:80",
        "http://127.0.0.1:443",
        "http://[::1]:3000",
        "https://xn--tda.example",
        "chrome-extension://abcdefgh",
    ],
)
def test_origins_are_accepted_as_browsers_send_them(given: str) -> None:
    """They are compared with the `Origin` header as strings."""
    assert load({"allowed_origins": given}, {}).allowed_origins == (given,)


def test_the_secret_is_read_from_its_file_without_the_line_end(tmp_path: Path) -> None:
    """`openssl rand -hex 32 > secret` ends with a newline, which is not part of the secret."""
    path = given_file(tmp_path, SECRET + "\n")

    settings = load({"raft_addr": "node1:4000", "peers": "node2:4000", "cluster_secret_file": path}, {})

    assert settings.cluster_secret == SECRET


@pytest.mark.parametrize(
    ("settings", "mode"),
    [
        (Settings(), "memory"),
        (Settings(data_dir="data"), "durable"),
        (Settings(raft_addr="node1:4000", peers=("node2:4000",)), "replicated-memory"),
        (Settings(raft_addr="node1:4000", peers=("node2:4000",), data_dir="data"), "durable"),
    ],
)
def test_the_mode_follows_from_the_data_directory_and_the_peers(settings: Settings, mode: str) -> None:
    """A data directory makes a node durable, whether it is in a cluster or not."""
    assert settings.mode == mode


def test_the_node_id_is_the_raft_address() -> None:
    """A single node without one has its HTTP address as id."""
    assert load(MEMBER, {}).node_id == "node1:4000"
    assert load({"port": 3001}, {}).node_id == "127.0.0.1:3001"


def test_ipv6_addresses_are_accepted_in_brackets() -> None:
    """`[::1]:4000` is a host and a port."""
    assert load({**MEMBER, "raft_addr": "[::1]:4000"}, {}).raft_addr == "[::1]:4000"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("port", "http"),
        ("port", "٣٠٠٠"),
        ("port", ""),
        ("port", "3000.5"),
        ("port", "-1"),
        ("port", "65536"),
        ("port", "9" * 13),
        ("workers", "257"),
        ("log_level", "loud"),
        ("fsync", "sometimes"),
        ("raft_addr", "node1"),
        ("raft_addr", "node1:"),
        ("raft_addr", ":4000"),
        ("raft_addr", "node1:0"),
        ("raft_addr", "node1:65536"),
        ("raft_addr", "::1:4000"),
        ("peers", "node2:4000,node3"),
        *(
            ("allowed_origins", value)
            for value in (
                "app.example",
                "null",
                "https://",
                "https://app.example/",
                "https://app.example/path",
                "https://App.example",
                "HTTPS://app.example",
                "https://app.example:443",
                "http://app.example:80",
                "https://app.example:0",
                "https://app.example:08",
                "https://app.example:65536",
                "https://user@app.example",
                "https://*.example",
                "https://\u00fc.example",
                "https://app.example,localhost:8080",
            )
        ),
        ("allowed_origins", "*,https://app.example"),
        *(
            ("node_urls", value)
            for value in ("node1:3000", "*", "https://node1.example/", "http://a.example,ftp://b.example")
        ),
        *(
            ("push_hosts", value)
            for value in ("http://a.example", "a.example:80", "a.*", "**", "10.0.0.1/8", "*,fe80::/200", "a..b")
        ),
        *(("trusted_proxies", value) for value in ("proxy.example", "*", "10.0.0.1/8", "::1,[::1]:80")),
    ],
    ids=lambda value: value.replace("::", ":"),  # syrupy splits the name of a test at `::`
)
def test_the_error_for_a_wrong_value_names_its_flag_or_variable(name: str, value: str, wording) -> None:
    """Whichever of the two the value came from."""
    by_flag = refusal({name: value})

    assert by_flag.startswith(flag_of(name))
    assert by_flag == wording
    if name not in {"raft_addr", "peers", "allowed_origins", "node_urls", "push_hosts", "trusted_proxies"}:
        assert refusal({}, {variable_of(name): value}).startswith(variable_of(name))


@pytest.mark.parametrize(
    "text",
    [
        "prot = 3000\n",
        'port = "3000"\n',
        "port = true\n",
        "port = 3000.0\n",
        "addr = 1\n",
        "peers = [1]\n",
        "[server]\nport = 1\n",
        "port = \n",
    ],
)
def test_the_error_for_a_wrong_file_names_the_file_and_the_cause(tmp_path: Path, text: str, wording) -> None:
    """Numbers may be quoted; all other values must have the right type."""
    path = given_file(tmp_path, text)

    if '"3000"' in text:
        assert load({"config": path}, {}).port == 3000
    else:
        sentence = refusal({"config": path})
        assert sentence.startswith(path)
        assert sentence == wording


def test_a_missing_or_unreadable_settings_file_is_refused(tmp_path: Path, wording) -> None:
    """Also if a variable names it: the node must not start without its settings."""
    binary = tmp_path / "binary.toml"
    binary.write_bytes(b"\xff\xfe")

    assert refusal({"config": str(tmp_path / "nowhere.toml")}) == wording
    assert refusal({}, {"CQUEUE_CONFIG": str(tmp_path)}) == wording
    assert refusal({"config": str(binary)}) == wording


@pytest.mark.parametrize(
    "change",
    [
        {"cluster_secret": ""},
        {"cluster_secret": "x" * 31},
        {"cluster_secret": "", "cluster_secret_file": "nowhere"},
        {"raft_addr": ""},
        {"peers": "node2:4000,node2:4000"},
        {"peers": "node2:4000,node1:4000"},
        {"hold_level": "16"},
    ],
)
def test_invalid_cluster_settings_are_refused(change: Mapping[str, str], wording) -> None:
    """The error message says what to change."""
    assert refusal({**MEMBER, **change}) == wording


@pytest.mark.parametrize(
    "timing",
    [
        {"heartbeat_ms": 167},
        {"election_ms_min": 1000, "election_ms_max": 1000},
        {"election_ms_min": 1001},
        {"election_ms_min": 300},
    ],
)
def test_the_shortest_election_timeout_must_exceed_three_heartbeats(timing: Mapping[str, int]) -> None:
    """And it must be below the longest one, so that the timeouts of the nodes differ."""
    assert "--election-ms-min" in refusal(timing)


@pytest.mark.parametrize("given", [["raft_tls_cert"], ["raft_tls_key", "raft_tls_ca"]])
def test_tls_between_nodes_needs_all_three_files(given: list[str], wording) -> None:
    """The error message names the missing ones."""
    missing = ", ".join(flag_of(name) for name in TLS if name not in given)
    message = refusal({name: TLS[name] for name in given})
    assert message.startswith(f"{missing}: ")
    assert message == wording


@pytest.mark.parametrize("name", HTTPS)
def test_tls_for_clients_needs_a_certificate_and_its_key(name: str, wording) -> None:
    """Each is refused without the other, and so are the other TLS settings without both."""
    sentence = refusal({name: HTTPS[name]})
    assert sentence.startswith({"tls_cert": "--tls-key", "tls_key": "--tls-cert"}.get(name, flag_of(name)))
    assert sentence == wording


def test_a_single_node_does_not_check_the_cluster_secret() -> None:
    """In a cluster, this one would be too short."""
    settings = load({"cluster_secret": "x"}, {})

    assert (settings.is_cluster, len(settings.cluster_secret)) == (False, 1)


def test_settings_cannot_be_changed() -> None:
    """They are read once, at the start."""
    with pytest.raises(FrozenInstanceError):
        Settings().port = 1  # type: ignore[misc]
