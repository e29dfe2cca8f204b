"""PEM keys and certificates with a chosen expiry."""

import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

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

    def issue(self, seconds: float = 400 * DAY) -> Pair:
        """Return a pair for 127.0.0.1 that expires in ``seconds``."""
        subject = CertificateSubject("broker", ("127.0.0.1",))
        key, _, certificate = _ending_in(seconds).issue(self._authority, subject, elliptic=True)
        return Pair(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
            certificate.public_bytes(Encoding.PEM).decode(),
        )


def served(port: int) -> bytes:
    """Return the certificate that a local port presents."""
    return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", port), timeout=30))
