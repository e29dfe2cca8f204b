"""Selection of the certificates whose expiry would make handshakes fail."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from kavka.security.tls import der
from kavka.security.tls.principal import distinguished_name

WARN_BEFORE_DAYS: Final = 30
_FAIL_BEFORE_MAX: Final = timedelta(days=7)
_FAIL_BEFORE_MIN: Final = timedelta(minutes=10)
_FAIL_SHARE: Final = 0.2  # of the lifetime; tools renew short-lived certificates at about a third


class Validity(NamedTuple):
    """A certificate with its validity period."""

    since: datetime
    until: datetime
    subject: str
    certificate: bytes

    @property
    def is_overdue(self) -> bool:
        """Whether the certificate has expired, or should have been renewed by now."""
        margin = min(_FAIL_BEFORE_MAX, (self.until - self.since) * _FAIL_SHARE)
        return self.until - datetime.now(UTC) < max(margin, _FAIL_BEFORE_MIN)


def validities(certificates: Iterable[bytes]) -> list[Validity]:
    """Parse DER certificates, and sort them by expiry. Malformed ones are left to OpenSSL."""
    found = []
    for each in dict.fromkeys(certificates):
        with suppress(ValueError):
            period = der.not_before(each), der.not_after(each)
            found.append(Validity(*period, distinguished_name(each), each))
    return sorted(found, key=lambda each: each.until)


def required(
    chains: Iterable[Sequence[bytes]], trusted: Sequence[bytes], *, verifies_clients: bool
) -> tuple[Validity, ...]:
    """Return the certificates that handshakes depend on, in order of expiry.

    These are each key's certificate and its issuers. Of the other trusted certificates, a listener
    that ``verifies_clients`` depends on those that are still valid. Trust stores often hold CAs
    that expired long ago, which count only if no other is left.
    """
    anchors = validities(trusted)
    # Later entries win, so a renewed CA replaces its earlier certificate.
    by_key = {_identity(each.certificate): each.certificate for each in anchors}
    by_name = {der.subject(each.certificate): each.certificate for each in anchors}
    found = []
    for leaf, *issuers in chains:
        found.append(leaf)
        for each in issuers:
            found.append(by_key.get(_identity(each), each))
            if _identity(each) in by_key:
                break
        else:
            issuer = der.issuer(found[-1])
            if issuer != der.subject(found[-1]) and issuer in by_name:
                found.append(by_name[issuer])
    if verifies_clients:
        now = datetime.now(UTC)
        found += [each for each in by_key.values() if der.not_after(each) > now] or by_key.values()
    return tuple(validities(found))


def _identity(certificate: bytes) -> tuple[bytes, bytes]:
    return der.subject(certificate), der.public_key_info(certificate)
