"""Additions to the clients' generated trust stores, which users may have edited."""

import hashlib
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from kavka.runtime.atomic_file import write_file
from kavka.security.tls import jks, pem, pkcs12
from kavka.security.tls.entries import KeyStoreError, TrustedEntry
from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD, GeneratedFile
from kavka.security.tls.stores import format_of, read_store, read_trusted

TRUST_FILES: Final = (
    "client.truststore.jks",
    "client.truststore.p12",
    "client.truststore.pem",
    "ca.crt",
)


def add_authorities(path: Path, authorities: Iterable[bytes]) -> None:
    """Add CAs to a trust store, if it lacks them. *Blocks.* Raises OSError and KeyStoreError."""
    before = path.read_bytes()
    after = _with_authorities(before, authorities)
    if after != before:
        write_file(path, after, path.stat().st_mode & 0o777)


def keeping_authorities(directory: Path, file: GeneratedFile) -> GeneratedFile:
    """Return a generated file. A trust store gets the CAs of its namesake in ``directory``.

    Raises OSError.
    """
    if file.name in TRUST_FILES:
        with suppress(FileNotFoundError, KeyStoreError):  # there is nothing to keep
            earlier = read_trusted((directory / file.name).read_bytes(), PUBLIC_TRUST_PASSWORD)
            return file._replace(data=_with_authorities(file.data, earlier))
    return file


def _with_authorities(data: bytes, authorities: Iterable[bytes]) -> bytes:
    password = PUBLIC_TRUST_PASSWORD
    present = read_trusted(data, password)
    missing = [each for each in authorities if each not in present]
    if not missing:
        return data
    kind = format_of(data)
    if kind == "PEM":
        return data + b"\n" + b"".join(pem.encode("CERTIFICATE", each) for each in missing)
    store = read_store(data, password)
    if store.keys or kind not in ("JKS", "PKCS12"):
        raise KeyStoreError("it is not a plain JKS, PKCS12 or PEM trust store")
    added = (TrustedEntry(f"ca-{hashlib.sha256(each).hexdigest()[:16]}", each) for each in missing)
    store = store._replace(trusted=(*store.trusted, *added))
    if kind == "PKCS12":
        return pkcs12.write_trusted(store.trusted, password, random_bytes=os.urandom)
    return jks.write(store, password, now_ms=int(time.time() * 1000), random_bytes=os.urandom)
