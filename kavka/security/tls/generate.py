"""Generates a private CA, and certificates and stores for brokers and clients.

The files have the names used in Kafka guides, so instructions from those guides apply unchanged.
Neither ``keytool`` nor ``openssl`` is needed.
"""

import ipaddress
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kavka.security.tls import jks, pem
from kavka.security.tls.entries import KeyEntry, KeyStoreError, Store, TrustedEntry
from kavka.security.tls.pkcs12 import write_trusted

PUBLIC_TRUST_PASSWORD: Final = "dms@kafka"
"""Password of the clients' trust stores. It is public; these stores hold no secret."""

DAYS: Final = 7305
"""Default validity of certificates: twenty years."""

_RSA_BITS: Final = 2048
_AUTHORITY_RSA_BITS: Final = 3072
_CLOCK_SKEW: Final = timedelta(days=1)
_AUTHORITY_ALIAS: Final = "caroot"

PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey


class Authority(NamedTuple):
    """A certificate authority (CA)."""

    key: PrivateKey
    certificate: x509.Certificate


class IssuedCertificate(NamedTuple):
    """A key with its signing request and certificate."""

    key: PrivateKey
    request: x509.CertificateSigningRequest
    certificate: x509.Certificate


class CertificateSubject(NamedTuple):
    """The subject of a certificate to issue."""

    common_name: str
    hosts: tuple[str, ...] = ()  # host names and IP addresses; empty for a client


class GeneratedFile(NamedTuple):
    """A file to write. Only the owner may read a ``private`` file."""

    name: str
    data: bytes
    private: bool


class CertificateGenerator:
    """Generator of keys, certificates and JKS stores.

    Certificates are valid for ``days`` from ``now``. ``random_bytes`` provides the JKS salts.
    """

    def __init__(self, now: datetime, days: int, random_bytes: Callable[[int], bytes]) -> None:
        self.life = timedelta(days=days)
        self._start = now - _CLOCK_SKEW
        self._end = now + self.life
        self._now_ms = int(now.timestamp() * 1000)
        self._random_bytes = random_bytes

    # -- certificates --------------------------------------------------------------------------

    def authority(self, name: str, *, elliptic: bool = False) -> Authority:
        """Return a new self-signed CA."""
        key: PrivateKey
        if elliptic:
            key = ec.generate_private_key(ec.SECP256R1())
        else:
            key = rsa.generate_private_key(public_exponent=65537, key_size=_AUTHORITY_RSA_BITS)
        subject = x509.Name(
            [
                x509.NameAttribute(NameOID.COMMON_NAME, name),
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Kavka"),
            ]
        )
        key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        builder = (
            self._builder(subject, subject, key)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_usage(signs_certificates=True), critical=True)
            .add_extension(key_id, critical=False)
        )
        return Authority(key, builder.sign(key, hashes.SHA256()))

    def issue(
        self, authority: Authority, purpose: CertificateSubject, *, elliptic: bool
    ) -> IssuedCertificate:
        """Return a new key and certificate. Raises ValueError for an invalid host name."""
        key: PrivateKey
        if elliptic:
            key = ec.generate_private_key(ec.SECP256R1())
        else:
            key = rsa.generate_private_key(public_exponent=65537, key_size=_RSA_BITS)
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, purpose.common_name)])
        request_builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
        names: x509.SubjectAlternativeName | None = None  # clients have none
        if purpose.hosts:
            names = x509.SubjectAlternativeName([_general_name(host) for host in purpose.hosts])
            request_builder = request_builder.add_extension(names, critical=False)
        request = request_builder.sign(key, hashes.SHA256())
        # A broker is a client of other brokers too.
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if names is not None:
            uses.insert(0, ExtendedKeyUsageOID.SERVER_AUTH)
        signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
        builder = (
            self._builder(subject, authority.certificate.subject, key)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(enciphers_keys=not elliptic), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
            .add_extension(signer, critical=False)
        )
        if names is not None:
            builder = builder.add_extension(names, critical=False)
        return IssuedCertificate(key, request, builder.sign(authority.key, hashes.SHA256()))

    def _builder(
        self, subject: x509.Name, issuer: x509.Name, key: PrivateKey
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(self._start)
            .not_valid_after(self._end)
        )

    # -- stores --------------------------------------------------------------------------------

    def trust_jks(self, certificates: Sequence[x509.Certificate], password: str) -> bytes:
        """Return a trust store in JKS format, which every Java version reads."""
        return self._jks(Store(trusted=_trusted(map(_der, certificates))), password)

    def trust_files(self, certificates: Sequence[bytes], password: str) -> list[GeneratedFile]:
        """Return the clients' trust store in each supported format, given DER certificates."""
        entries = _trusted(certificates)
        as_pkcs12 = write_trusted(entries, password, random_bytes=self._random_bytes)
        text = b"".join(pem.encode("CERTIFICATE", each) for each in certificates)
        return [
            GeneratedFile("client.truststore.jks", self._jks(Store((), entries), password), False),
            GeneratedFile("client.truststore.p12", as_pkcs12, False),
            GeneratedFile("client.truststore.pem", text, False),
            GeneratedFile("ca.crt", text, False),
        ]

    def key_jks(
        self, issued: Sequence[tuple[str, IssuedCertificate]], authority: Authority, password: str
    ) -> bytes:
        """Return a JKS key store that also has the CA as a trusted entry."""
        keys = tuple(
            KeyEntry(alias, _pkcs8(each.key), (_der(each.certificate), _der(authority.certificate)))
            for alias, each in issued
        )
        trusted = (TrustedEntry(_AUTHORITY_ALIAS, _der(authority.certificate)),)
        return self._jks(Store(keys, trusted), password)

    def _jks(self, store: Store, password: str) -> bytes:
        return jks.write(store, password, now_ms=self._now_ms, random_bytes=self._random_bytes)


def _trusted(certificates: Iterable[bytes]) -> tuple[TrustedEntry, ...]:
    return tuple(
        TrustedEntry(f"{_AUTHORITY_ALIAS}{number or ''}", each)
        for number, each in enumerate(certificates)
    )


def key_pkcs12(alias: str, issued: IssuedCertificate, authority: Authority, password: str) -> bytes:
    """Return a PKCS12 key store."""
    return pkcs12.serialize_key_and_certificates(
        alias.encode(),
        issued.key,
        issued.certificate,
        [authority.certificate],
        serialization.BestAvailableEncryption(password.encode()),
    )


def certificate_pem(certificate: x509.Certificate) -> bytes:
    """Return a certificate as PEM."""
    return certificate.public_bytes(serialization.Encoding.PEM)


def key_pem(key: PrivateKey) -> bytes:
    """Return a private key as unencrypted PEM."""
    return pem.encode("PRIVATE KEY", _pkcs8(key))


def read_authority(certificate: bytes, key: bytes) -> Authority:
    """Load a CA from its PEM certificate and key. Raises KeyStoreError."""
    try:
        loaded = x509.load_pem_x509_certificate(certificate)
        private = serialization.load_pem_private_key(key, None)
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise KeyStoreError(f"the certificate or key cannot be read: {error}") from None
    if not isinstance(private, PrivateKey):
        raise KeyStoreError("the key is neither RSA nor EC")
    if private.public_key() != loaded.public_key():
        raise KeyStoreError("the key does not match the certificate")
    return Authority(private, loaded)


def server_files(
    maker: CertificateGenerator, authority: Authority, purpose: CertificateSubject, password: str
) -> list[GeneratedFile]:
    """Return the key store, trust store and certificate files for a broker.

    The JKS key store has two keys, and each handshake selects one of the two. The RSA key works
    with every client, while the P-256 key halves the cost of a handshake.
    """
    rsa_issued = maker.issue(authority, purpose, elliptic=False)
    elliptic = maker.issue(authority, purpose, elliptic=True)
    both = (("localhost", rsa_issued), ("localhost-ec", elliptic))
    request = rsa_issued.request.public_bytes(serialization.Encoding.PEM)
    signed = certificate_pem(rsa_issued.certificate)
    return [
        GeneratedFile("server.keystore.jks", maker.key_jks(both, authority, password), True),
        GeneratedFile(
            "server.keystore.p12", key_pkcs12("localhost", rsa_issued, authority, password), True
        ),
        GeneratedFile(
            "server.truststore.jks", maker.trust_jks([authority.certificate], password), False
        ),
        GeneratedFile("server.cert-file", request, False),
        GeneratedFile("server.cert-signed", signed, False),
    ]


def client_files(
    maker: CertificateGenerator,
    authority: Authority,
    purpose: CertificateSubject,
    password: str,
    trust_password: str,
) -> list[GeneratedFile]:
    """Return the files for a client: trust stores, plus the key stores that mutual TLS needs."""
    issued = maker.issue(authority, purpose, elliptic=True)
    root = certificate_pem(authority.certificate)
    combined = key_pem(issued.key) + certificate_pem(issued.certificate) + root
    return [
        *maker.trust_files([_der(authority.certificate)], trust_password),
        GeneratedFile(
            "client.keystore.jks", maker.key_jks((("client", issued),), authority, password), True
        ),
        GeneratedFile(
            "client.keystore.p12", key_pkcs12("client", issued, authority, password), True
        ),
        GeneratedFile("client.pem", combined, True),
    ]


def valid_until(certificate: x509.Certificate) -> datetime:
    """Return a certificate's expiry time in UTC."""
    return certificate.not_valid_after_utc.astimezone(UTC)


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _usage(*, signs_certificates: bool = False, enciphers_keys: bool = False) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=enciphers_keys,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _der(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.DER)


def _pkcs8(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
