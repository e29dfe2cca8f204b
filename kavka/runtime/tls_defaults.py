"""The TLS context for connections that have no ``ssl.*`` settings, such as HTTPS and mail."""

import ssl


def default_context(authorities: str | None = None) -> ssl.SSLContext:
    """Return a client context that accepts the same certificates on every version of Python.

    It trusts the PEM certificates in ``authorities``. Without them, it trusts the system's CAs, or
    those that ``SSL_CERT_FILE`` and ``SSL_CERT_DIR`` name. *Blocks*. Raises ssl.SSLError.
    """
    context = ssl.create_default_context(cadata=authorities)
    # Python 3.13 changed the default of both flags. These values are those of a trust store: a CA
    # needs no key usage extension, which `openssl req -x509` omits, and need not be a root.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
