"""Key stores and trust stores in every format that keytool and OpenSSL write.

The format is detected from the content, and ``ssl.keystore.type`` is ignored. A converted store
therefore keeps working, as does a PKCS12 file named ``.jks``, which keytool writes by default.
"""

import codecs
from typing import Final

from kavka.security.tls import der, jks, pem, pkcs12
from kavka.security.tls.entries import KeyStoreError, Store

_PEM_MARKER: Final = b"-----BEGIN "
_PKCS12_VERSION: Final = b"\x03"


def format_of(data: bytes) -> str:
    """Return ``JKS``, ``JCEKS``, ``PKCS12``, ``PEM``, ``PKCS7`` or ``DER`` (certificates).

    Raises KeyStoreError for anything else.
    """
    if data.startswith(jks.MAGIC):
        return "JKS"
    if data.startswith(jks.JCEKS_MAGIC):
        return "JCEKS"
    reject_utf16(data)
    if _PEM_MARKER in data:
        return "PEM"
    try:
        fields = [(tag, body) for tag, body, _ in der.elements(der.content(data, der.SEQUENCE))]
    except der.DerError:
        fields = []
    match fields:
        case [(der.INTEGER, version), *_] if version == _PKCS12_VERSION:
            return "PKCS12"
        case [(der.INTEGER, _), *_] | [(der.SEQUENCE, _), (der.OCTET_STRING, _)]:
            raise KeyStoreError(
                "the file is a DER private key without a certificate: convert it with "
                "`openssl pkey -inform DER -in KEY` and append the certificate chain"
            )
        case [(der.OBJECT_IDENTIFIER, _), *_]:
            return "PKCS7"
        case [(der.SEQUENCE, _), *_]:
            return "DER"
    if not data:
        raise KeyStoreError("the file is empty")
    raise KeyStoreError(
        "no JKS, PKCS12 or PEM store was found in the file: check that it was copied completely "
        "and as binary, and is not base64-encoded"
    )


def reject_utf16(data: bytes) -> None:
    """Raise KeyStoreError for UTF-16 text, to which Windows PowerShell redirects output."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise KeyStoreError("the file is UTF-16 text: save it as UTF-8")


def read_store(data: bytes, password: str | None, key_password: str | None = None) -> Store:
    """Return all entries of a store. Raises KeyStoreError.

    ``key_password`` defaults to ``password``. As in Java, a JKS store's integrity is not checked
    when there is no password.
    """
    match format_of(data):
        case "JKS" | "JCEKS":
            return jks.read(data, password, key_password)
        case "PKCS12":
            return pkcs12.read(data, password, key_password)
        case "PEM":
            secret = key_password if key_password is not None else password
            return pem.read(data, secret)
        case _:
            return Store(trusted=pem.numbered(read_trusted(data, password)))


def read_trusted(data: bytes, password: str | None) -> list[bytes]:
    """Return the certificates that Kafka trusts when this file is its trust store.

    In a JKS or PKCS12 store these are the trusted entries and the leaf certificate of each key
    entry, but not the rest of a key's chain. In the other formats every certificate is trusted.
    No key password is needed. Raises KeyStoreError.
    """
    try:
        match format_of(data):
            case "JKS" | "JCEKS":
                found = jks.read_trusted(data, password)
            case "PKCS12":
                found = pkcs12.read_trusted(data, password)
            case "PEM":
                found = pem.read_certificates(data)
            case "PKCS7":
                found = der.pkcs7_certificates(data)
            case _:
                found = [der.first_certificate(whole) for _, _, whole in der.elements(data)]
    except der.DerError as error:
        raise KeyStoreError(
            f"the file is DER but not a certificate ({error}): if it is a signing request or a "
            "public key, use the certificate instead"
        ) from None
    return list(dict.fromkeys(found))
