"""Reads and checks certificates and their keys, and issues them for development and tests.

It handles X.509, not TLS. Its library loads slowly, so import this module only when TLS is used.
"""

import ipaddress
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from cqueue.server.node.expiries import Expiry
from cqueue.server.node.tls import CA, CERT, KEY, TlsFiles


class Chain(NamedTuple):
    """The parsed certificates of a TLS endpoint: its `own`, the intermediates `between`, and the CA `authorities`."""

    own: x509.Certificate
    between: list[x509.Certificate]
    authorities: list[x509.Certificate]


def check(files: TlsFiles, now: datetime, uses: Iterable[x509.ObjectIdentifier]) -> Chain:
    """Read the files, and check that they are valid now and for these uses.

    Raises:
        Unusable: a file is invalid; the message names the file and its setting.
    """
    own, *between = _certificates(files, CERT)
    if complaint := _complaint(own, now):
        raise files.wrong(CERT, complaint)
    authorities = _certificates(files, CA) if files.ca else []
    complaints = [_complaint(authority, now) for authority in authorities]
    if authorities and all(complaints):
        raise files.wrong(CA, str(complaints[0]))
    if _key(files).public_key() != own.public_key():
        raise files.wrong(KEY, f"is not the key of the certificate in {files.cert}")
    missing = [use for use in uses if not _is_for_use(own, use)]
    if missing:
        raise files.wrong(
            CERT,
            f"is not valid for {' and '.join(use._name for use in missing)}: check the certificate's extendedKeyUsage",  # noqa: SLF001 - `cryptography` has no public name
        )
    return Chain(own, between, authorities)


def check_serves(files: TlsFiles, now: datetime) -> Chain:
    """Read the TLS files, and check that they are valid now for a server. Raises `Unusable` if they are not."""
    return check(files, now, (ExtendedKeyUsageOID.SERVER_AUTH,))


def _issuers_of(issued: x509.Certificate, candidates: Iterable[x509.Certificate]) -> list[x509.Certificate]:
    return [each for each in candidates if is_issued_by(issued, each)]


def _needed(chain: Chain) -> list[x509.Certificate]:
    """The certificates that connections need: the endpoint's own, its issuers, and the CA of its peers.

    A file may still have an old CA beside its successor, so of several candidates the one that ends last counts.
    """
    path = [chain.own]
    while path[-1] not in chain.authorities:
        unused = [each for each in chain.between if each not in path]
        issuers = _issuers_of(path[-1], chain.authorities) or _issuers_of(path[-1], unused)
        if not issuers:
            break
        path.append(max(issuers, key=_end_s))
    if chain.authorities and path[-1] not in chain.authorities:  # Clients of the HTTP port may have another CA.
        path.append(max(chain.authorities, key=_end_s))
    intermediates = [each for each in chain.authorities if each.subject != each.issuer]
    below = [each for each in intermediates if each.issuer == path[-1].subject]
    if below:  # The file also has the intermediate that signs the peers' certificates.
        path.append(max(below, key=_end_s))
    return path


def expiries_of(files: TlsFiles, chain: Chain) -> list[Expiry]:
    """The ends of the certificates that connections need."""
    found = []
    for each in _needed(chain):
        flag = files.flags[CERT if each == chain.own or each not in chain.authorities else CA]
        name = f"the certificate in {flag}"
        if each != chain.own:
            name = f'the CA "{each.subject.rfc4514_string()}" in {flag}'
        found.append(Expiry(name, _end_s(each), _end_s(each) - each.not_valid_before_utc.timestamp()))
    return found


def _end_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether `authority` signed the certificate, or is the same certificate."""
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return certificate == authority
    return True


def is_for(certificate: x509.Certificate, host: str) -> bool:
    """Whether a certificate is valid for a host: an address, a name, or a wildcard for the first label (RFC 6125)."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return False
    try:
        return ipaddress.ip_address(host) in names.get_values_for_type(x509.IPAddress)
    except ValueError:
        wanted = host.lower().rstrip(".")
        return not {wanted, "*." + wanted.partition(".")[2]}.isdisjoint(
            name.lower() for name in names.get_values_for_type(x509.DNSName)
        )


def _certificates(files: TlsFiles, which: int) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(files.read(which))
    except ValueError as error:
        raise files.wrong(which, f"contains no PEM certificate: {error}") from error


def _key(files: TlsFiles) -> Any:
    try:
        return serialization.load_pem_private_key(files.read(KEY), None)
    except TypeError as error:
        raise files.wrong(KEY, "is encrypted: provide a key without a password") from error
    except ValueError as error:
        raise files.wrong(KEY, f"contains no PEM private key: {error}") from error


def _is_for_use(certificate: x509.Certificate, use: x509.ObjectIdentifier) -> bool:
    try:
        return use in certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True


def _complaint(certificate: x509.Certificate, now: datetime) -> str | None:
    if certificate.not_valid_after_utc < now:
        return f"expired at {certificate.not_valid_after_utc.isoformat()}"
    if certificate.not_valid_before_utc > now:
        return f"is not valid before {certificate.not_valid_before_utc.isoformat()}"
    return None


BOTH_USES: Final = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
_CLOCKS_DIFFER: Final = timedelta(hours=1)
"""New certificates are backdated by this much, because the clocks of machines differ."""


class Issued(NamedTuple):
    """A certificate and its key, both in PEM."""

    cert: bytes
    key: bytes


class Authority:
    """A new CA for development and tests, with its own key, which stays in memory.

    `name` is the CA's common name. The CA is valid for `days` days from `since`, which by default is an hour ago.
    """

    def __init__(self, name: str, *, days: float, since: datetime | None = None) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        usage = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        certificate = (
            self._builder(self._name, self._key.public_key(), days, since)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
            .sign(self._key, hashes.SHA256())
        )
        self.issued = Issued(certificate.public_bytes(serialization.Encoding.PEM), _pem_of(self._key))
        """The CA's own certificate and key."""

    def issue(
        self,
        hosts: Sequence[str],
        *,
        days: float,
        since: datetime | None = None,
        uses: Sequence[x509.ObjectIdentifier] = BOTH_USES,
    ) -> Issued:
        """Issue a certificate and a new key for `hosts`, valid for `days` from `since` (by default an hour ago)."""
        key = ec.generate_private_key(ec.SECP256R1())
        builder = self._builder(x509.Name([]), key.public_key(), days, since).add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
        )
        if hosts:
            names = x509.SubjectAlternativeName([_general_name(host) for host in hosts])
            builder = builder.add_extension(names, critical=True)
        if uses:
            builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        return Issued(certificate.public_bytes(serialization.Encoding.PEM), _pem_of(key))

    def _builder(
        self, subject: x509.Name, key: ec.EllipticCurvePublicKey, days: float, since: datetime | None
    ) -> x509.CertificateBuilder:
        start = since or datetime.now(UTC) - _CLOCKS_DIFFER
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(start)
            .not_valid_after(start + timedelta(days=days))
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        )


def _pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
