"""Translation of librdkafka's security settings to those of Java's client.

Java's setting wins where both are present. A setting that cannot be honoured is left out with a
warning and not an error, because it may be a leftover in a file that works without it.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from kavka.client.settings import ADDITIONAL_AUTHORITIES, has_trust_store
from kavka.config import jaas
from kavka.config.text_files import TextError, read_bytes, read_text

_LOGIN: Final = "sasl.jaas.config"
_TRUSTED: Final = "ssl.truststore.certificates"
_NAME_CHECK: Final = "ssl.endpoint.identification.algorithm"
_REGISTRY: Final = "schema.registry."
_UNSUPPORTED: Final = (
    "sasl.oauthbearer.config",
    "security.providers",
    "ssl.ca.certificate.stores",
    "ssl.crl.location",
    "ssl.curves.list",
    "ssl.engine.factory.class",
    "ssl.engine.location",
    "ssl.providers",
    "ssl.sigalgs.list",
)
_VERIFICATION: Final = "enable.ssl.certificate.verification"
_FALSE: Final = ("false", "f", "0")

_Warn = Callable[[str], None]


class _Unusable(Exception):
    """A setting that cannot be honoured. The message names it, and says why."""


def as_java(values: Mapping[str, str], warn: _Warn) -> dict[str, str]:
    """Return client properties with Java's equivalent of each of librdkafka's. *Blocks*."""
    of_registry = {
        name.removeprefix(_REGISTRY): value
        for name, value in values.items()
        if name.startswith(_REGISTRY)
    }
    for_brokers = _equivalents(values, lambda text: warn(f"ignoring {text}"))
    for_registry = _equivalents(of_registry, lambda text: warn(f"ignoring {_REGISTRY}{text}"))
    return {
        **values,
        **for_brokers,
        **{_REGISTRY + name: value for name, value in for_registry.items()},
    }


def _equivalents(values: Mapping[str, str], ignore: _Warn) -> dict[str, str]:
    for name in filter(values.get, _UNSUPPORTED):
        ignore(f"{name}, which is not supported")
    if values.get(_VERIFICATION, "").lower() in _FALSE:
        ignore(f"{_VERIFICATION}: certificates are always verified. Set ssl.ca.location")
    added = _login(values)
    for translate in (_trust, _client_certificate):
        try:
            added |= translate(values)
        except _Unusable as error:
            ignore(str(error))
    if ":" in values.get("ssl.cipher.suites", ""):
        added["ssl.cipher.suites"] = values["ssl.cipher.suites"].replace(":", ",")
    if added.keys() == {_TRUSTED}:
        # Java's client can use this file too, and verifies the server with the system's CAs.
        return {ADDITIONAL_AUTHORITIES: added[_TRUSTED]}
    return added


def _login(values: Mapping[str, str]) -> dict[str, str]:
    if not values.get("security.protocol", "").strip().upper().startswith("SASL_"):
        return {}
    added = {}
    if values.get("sasl.mechanisms") and not values.get("sasl.mechanism"):
        added["sasl.mechanism"] = values["sasl.mechanisms"]
    mechanism = {**values, **added}.get("sasl.mechanism", "").strip().upper()
    takes_password = mechanism in jaas.LOGIN_MODULES and mechanism != "OAUTHBEARER"
    user, password = values.get("sasl.username"), values.get("sasl.password")
    if takes_password and user and password and not values.get(_LOGIN):
        options = {"username": user, "password": password}
        entry = jaas.JaasEntry(jaas.LOGIN_MODULES[mechanism], "required", options)
        added[_LOGIN] = jaas.render(entry)
    return added


def _trust(values: Mapping[str, str]) -> dict[str, str]:
    """Translate the CAs, and the name check, which must stay on if the CAs are unusable."""
    added = {}
    if not has_trust_store(values) and (authorities := _authorities(values)):
        added[_TRUSTED] = authorities
    is_for_java = has_trust_store(values) or bool(values.get(_LOGIN))
    if values.get(_NAME_CHECK, "").lower() == "none" and not is_for_java:
        added[_NAME_CHECK] = ""
    return added


def _authorities(values: Mapping[str, str]) -> str:
    """Return the CAs in PEM format, or an empty text for the system's."""
    if text := values.get("ssl.ca.pem"):
        return _certificates("ssl.ca.pem", text.encode())
    location = values.get("ssl.ca.location", "")
    if location in ("", "probe") or _is_systems(location):
        return ""
    setting = f"ssl.ca.location={location}"
    path = Path(location).absolute()
    is_directory = os.path.isdir(path)  # noqa: PTH112 (never raises)
    # OpenSSL finds the certificates of a directory under the hashes of their subjects.
    files = sorted(path.glob("????????.[0-9]")) if is_directory else [path]
    if not files:
        raise _Unusable(f"{setting}: the directory has no hashed names. Run openssl rehash")
    return "".join(_certificates(setting, _read(setting, each)) for each in files)


def _is_systems(location: str) -> bool:
    """Return whether a location has the system's CAs, which do not identify a private server."""
    import ssl

    defaults = ssl.get_default_verify_paths()
    paths = filter(None, (defaults.cafile, defaults.capath))
    return os.path.realpath(location) in map(os.path.realpath, paths)


def _client_certificate(values: Mapping[str, str]) -> dict[str, str]:
    key_name = _first_set(values, "ssl.key.pem", "ssl.key.location")
    chain_name = _first_set(values, "ssl.certificate.pem", "ssl.certificate.location")
    if _first_set(values, "ssl.keystore.location", "ssl.keystore.key"):
        return {}
    if not key_name and not chain_name:
        return {}
    if not key_name or not chain_name:
        missing = "ssl.certificate.location" if key_name else "ssl.key.location"
        raise _Unusable(f"{key_name or chain_name}, which needs {missing}")

    from kavka.security.tls.entries import KeyStoreError
    from kavka.security.tls.stores import read_store

    key = _pem_text(values, key_name)
    chain = _certificates(chain_name, _pem_text(values, chain_name).encode())
    try:
        store = read_store(f"{key}\n{chain}".encode(), None, values.get("ssl.key.password"))
    except KeyStoreError as error:
        raise _Unusable(f"{key_name}: {error}") from None
    if not store.keys:
        raise _Unusable(f"{key_name}: it has no private key")
    return {"ssl.keystore.key": key, "ssl.keystore.certificate.chain": chain}


def _first_set(values: Mapping[str, str], *names: str) -> str:
    return next(filter(values.get, names), "")


def _pem_text(values: Mapping[str, str], name: str) -> str:
    if name.endswith(".pem"):
        return values[name]
    try:
        return read_text(Path(values[name]).absolute())
    except TextError as error:
        raise _Unusable(f"{name}={values[name]}: {error}") from None


def _read(setting: str, path: Path) -> bytes:
    try:
        return read_bytes(path)
    except TextError as error:
        raise _Unusable(f"{setting}: {error}") from None


def _certificates(setting: str, data: bytes) -> str:
    """Return only the certificates in ``data``, in PEM format."""
    from kavka.security.tls import pem
    from kavka.security.tls.entries import KeyStoreError
    from kavka.security.tls.stores import read_trusted

    try:
        found = read_trusted(data, None)
    except KeyStoreError as error:
        raise _Unusable(f"{setting}: {error}") from None
    return b"".join(pem.encode("CERTIFICATE", each) for each in found).decode()
