"""The status announces the end of certificates, and of the API tokens that are in use."""

import signal
import ssl
import time
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from cqueue import Client
from cqueue.server.node import vitals
from cqueue.server.node.certificates import Authority, Chain, expiries_of
from cqueue.server.node.expiries import Expiry, announce_certificates
from cqueue.server.node.tls import TlsFiles
from cqueue.server.web.auth import api_tokens
from tests.support import eventually

DAY_S = 86_400
KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("root", "old", "between", "node")}


def in_days(days):
    return datetime.now(UTC) + timedelta(days)


@pytest.mark.parametrize(
    ("life", "left", "codes"),
    [
        (365, 15, []),
        (365, 13, ["certificate_expires"]),
        (6, 1.1, []),
        (6, 0.9, ["certificate_expires"]),
        (6, 0, ["certificate_expired"]),
    ],
)
def test_the_notice_is_two_weeks_or_a_sixth_of_the_life(monkeypatch, life, left, codes):
    monkeypatch.setattr(vitals, "of_node", vitals.Vitals())
    monkeypatch.setattr(vitals, "EXPIRY_KEPT_S", DAY_S)
    announce_certificates([Expiry("it", left * DAY_S, life * DAY_S)], 0)
    assert list(vitals.of_node.expiries()) == codes


def signed(subject, issuer, days):
    names = [x509.Name.from_rfc4514_string(f"CN={each}") for each in (issuer, subject)]
    builder = x509.CertificateBuilder(*names, KEYS[subject].public_key(), 1, in_days(-365), in_days(days))
    return builder.sign(KEYS[issuer], hashes.SHA256())


@pytest.mark.parametrize(
    ("authorities", "days"),
    [
        ([], [90, 5]),
        ([("root", 3), ("old", 500)], [90, 5, 3]),
        ([("root", 3), ("root", 500), ("old", -1)], [90, 5, 500]),
        ([("old", 7)], [90, 5, 7]),
    ],
)
def test_only_the_certificates_that_a_connection_needs_count(authorities, days):
    roots = [signed(name, name, left) for name, left in authorities]
    chain = Chain(signed("node", "between", 90), [signed("between", "root", 5)], roots)
    assert [round((each.ends_s - time.time()) / DAY_S) for each in expiries_of(TlsFiles("", ""), chain)] == days


def test_the_intermediate_in_the_file_of_the_clients_ca_counts():
    chain = Chain(signed("node", "old", 90), [], [signed("root", "root", 900), signed("between", "root", 3)])
    assert [each.is_near(time.time()) for each in expiries_of(TlsFiles("", ""), chain)] == [False, False, True]


@pytest.mark.parametrize("port", ["http", "raft"])
def test_a_renewal_ends_the_warning(start_node, start_cluster, tmp_path, port):
    authority, own, ca = Authority("ca", days=1_000), tmp_path / "own.pem", tmp_path / "ca.pem"
    ca.write_bytes(authority.issued.cert)
    own.write_bytes(b"".join(authority.issue(["127.0.0.1"], days=90, since=in_days(-80))))
    if port == "http":
        nodes = [start_node(tls=ssl.create_default_context(cafile=ca), tls_cert=str(own), tls_key=str(own))]
    else:
        nodes = start_cluster(raft_tls_cert=str(own), raft_tls_key=str(own), raft_tls_ca=str(ca)).nodes

    def warnings():
        problems = nodes[0].call("GET", "/status").body.get("problems", [])
        return [each["code"] for each in problems].count("certificate_expires")

    eventually(lambda: warnings() == len(nodes))
    own.write_bytes(b"".join(authority.issue(["127.0.0.1"], days=90)))
    eventually(lambda: not warnings())


def test_only_a_token_in_use_is_announced_until_it_is_removed(start_node, tmp_path):
    path = tmp_path / "tokens.toml"
    days = {"lasting": 15, "nightly": 13, "forgotten": 1}
    tokens = {name: api_tokens.new(name, ["admin"], ["*"], in_days(left)) for name, left in days.items()}
    for _, body in tokens.values():
        api_tokens.append(path, body)
    node = start_node(tokens=str(path))
    with Client(node.url, token=tokens["nightly"][0]) as nightly, Client(node.url, token=tokens["lasting"][0]) as admin:

        def messages():
            return [each.message for each in admin.status().problems if each.code == "token_expires"]

        assert not messages()
        nightly.enqueue()
        (message,) = eventually(messages)
        assert [name for name in days if name in message] == ["nightly"]
        path.unlink()
        api_tokens.append(path, tokens["lasting"][1])
        node.send_signal(signal.SIGHUP)
        eventually(lambda: not messages())
