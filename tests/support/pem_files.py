"""PEM keys and certificates with a chosen expiry."""

import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kavka.security.tls.generate import CertificateGenerator, CertificateSubject

DAY = 86_400


class Pair(NamedTuple):
    key: str
    certificate: str

    @property
    def text(self) -> str:
        return self.key + self.certificate

    @property
    def der(self) -> bytes:
        return ssl.PEM_cert_to_DER_cert(self.certificate)


def _ending_in(seconds: float) -> CertificateGenerator:
    """Return a generator of certificates that are valid for 1,000 days."""
    start = datetime.now(UTC) + timedelta(days=-1000, seconds=seconds)
    return CertificateGenerator(start, 1000, os.urandom)


class Ca:
    """A CA that expires in ``seconds``."""

    def __init__(self, name: str = "CA", seconds: float = 900 * DAY) -> None:
        self._authority = _ending_in(seconds).authority(name, elliptic=True)
        self.text = self._authority.certificate.public_bytes(Encoding.PEM).decode()

    def intermediate(self) -> "Ca":
        """Return a CA whose certificate this one has signed."""
        made = Ca("Intermediate")
        signed = self._signed(made._authority.certificate, x509.BasicConstraints(True, None))
        made.text = signed.public_bytes(Encoding.PEM).decode()
        return made

    def _signed(self, model: x509.Certificate, changed: x509.ExtensionType) -> x509.Certificate:
        builder = x509.CertificateBuilder(
            self._authority.certificate.subject, model.subject, model.public_key(),
            model.serial_number, model.not_valid_before_utc, model.not_valid_after_utc,
            [each for each in model.extensions if each.oid != changed.oid],
        )  # fmt: skip
        return builder.add_extension(changed, False).sign(self._authority.key, SHA256())

    def issue(
        self,
        seconds: float = 400 * DAY,
        *,
        host: str = "127.0.0.1",
        name: str = "broker",
        only: x509.ObjectIdentifier | None = None,
    ) -> Pair:
        """Return a pair that expires in ``seconds``, optionally with ``only`` one usage."""
        subject = CertificateSubject(name, (host,))
        key, _, certificate = _ending_in(seconds).issue(self._authority, subject, elliptic=True)
        if only is not None:
            certificate = self._signed(certificate, x509.ExtendedKeyUsage([only]))
        return Pair(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
            certificate.public_bytes(Encoding.PEM).decode(),
        )


def served(port: int) -> bytes:
    """Return the certificate that a local port presents."""
    return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", port), timeout=30))
