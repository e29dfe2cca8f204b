"""Translation of librdkafka's security settings to those of Java's client.

Java's setting wins where both are present. A setting that cannot be honoured is left out with a
warning and not an error, because it may be a leftover in a file that works without it.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from kavka.client.client_file import BROKER_LIST
from kavka.client.settings import ADDITIONAL_AUTHORITIES, has_trust_store
from kavka.config import jaas
from kavka.config.option import ConfigError
from kavka.config.text_files import TextError, read_bytes, read_text

TRANSLATED_LOGIN: Final = "sasl.login.is.translated"
"""The private property that is set if the login needs one of librdkafka's settings."""

_LOGIN: Final = "sasl.jaas.config"
_TRUSTED: Final = "ssl.truststore.certificates"
_KEY_STORES: Final = ("ssl.keystore.location", "ssl.keystore.key")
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
_PRIVATE_CAS_MAX: Final = 20  # a bundle of public CAs, such as certifi's, has over a hundred
_FALSE: Final = ("false", "f", "0")
# The starts of common settings that Java's client lacks.
_OWN_SETTINGS: Final = (
    BROKER_LIST,
    _VERIFICATION,
    "api.version.",
    "batch.num.messages",
    "broker.address.",
    "compression.codec",
    "enable.auto.offset.store",
    "enable.partition.eof",
    "message.send.max.retries",
    "message.timeout.ms",
    "queue.buffering.",
    "request.required.acks",
    "sasl.mechanisms",
    "sasl.username",
    "socket.keepalive.enable",
    "ssl.ca.",
    "ssl.certificate.",
    "statistics.interval.ms",
    "topic.metadata.",
)
# Settings that librdkafka lacks, apart from the login.
_JAVAS_SETTINGS: Final = ("key.serializer", "value.serializer", "ssl.truststore.location")
_KEY_HASHES: Final = {
    "consistent": "crc32",
    "murmur2": "murmur2",
    "fnv1a": "fnv1a",
    "random": "murmur2",  # any partition is right
}

_Warn = Callable[[str], None]


class _Unusable(Exception):
    """A setting that cannot be honoured. The message names it, and says why."""


def as_java(values: Mapping[str, str], warn: _Warn) -> dict[str, str]:
    """Return client properties with Java's equivalent of each of librdkafka's. *Blocks*."""
    added = _login(values)
    is_only_librdkafkas = bool(added) or _skips_name_check_with_own_ca(values)
    if values.get(BROKER_LIST) and not values.get("bootstrap.servers"):
        added["bootstrap.servers"] = values[BROKER_LIST]
    for prefix in ("", _REGISTRY):
        added |= _tls(values, prefix, is_only_librdkafkas, warn)
    return {**values, **added}


def key_hash(values: Mapping[str, str]) -> str:
    """Return the hash by which the application that owns these properties places keys.

    ``values`` are the result of :func:`as_java`. Raises ConfigError if they leave that open.
    """
    if values.get("partitioner.class"):
        return "murmur2"
    if name := _first_set(values, "partitioner", "topic.partitioner"):
        partitioner = values[name].strip().removesuffix("_random")
        if partitioner not in _KEY_HASHES:
            choices = ", ".join(_KEY_HASHES)
            raise ConfigError(name, f"Unknown {name}={values[name]}. Choose from: {choices}")
        return _KEY_HASHES[partitioner]
    if not any(each.startswith(_OWN_SETTINGS) for each in values):
        return "murmur2"
    has_javas_login = _LOGIN in values and TRANSLATED_LOGIN not in values
    if has_javas_login or _first_set(values, *_JAVAS_SETTINGS):
        raise ConfigError(
            "partitioner",
            "The client properties are for both Java's client and librdkafka, which choose "
            "different partitions for a key. Add partitioner=murmur2 to them for Java's choice, or "
            "partitioner=consistent for librdkafka's",
        )
    return "crc32"


def _skips_name_check_with_own_ca(values: Mapping[str, str]) -> bool:
    has_javas_settings = has_trust_store(values) or bool(_first_set(values, _LOGIN, *_KEY_STORES))
    has_ca = bool(_first_set(values, "ssl.ca.pem", "ssl.ca.location"))
    return _skips_name_check(values) and has_ca and not has_javas_settings


def _skips_name_check(values: Mapping[str, str]) -> bool:
    return values.get(_NAME_CHECK, "").lower() == "none"


def _tls(
    properties: Mapping[str, str], prefix: str, is_only_librdkafkas: bool, warn: _Warn
) -> dict[str, str]:
    """Translate the TLS settings whose names start with ``prefix``.

    A file that Java's client can use too must go on trusting the system's CAs, and therefore
    checking names: public CAs certify some name for anyone.
    """
    values = {
        name.removeprefix(prefix): value
        for name, value in properties.items()
        if name.startswith(prefix)
    }

    def ignore(text: str) -> None:
        warn(f"ignoring {prefix}{text}")

    for name in filter(values.get, _UNSUPPORTED):
        ignore(f"{name}, which is not supported")
    if values.get(_VERIFICATION, "").lower() in _FALSE:
        ignore(f"{_VERIFICATION}: certificates are always verified. Set ssl.ca.location")
    added = _cipher_suites(values, ignore)
    for translate in (_trust, _client_certificate):
        try:
            added |= translate(values)
        except _Unusable as error:
            ignore(str(error))
    has_public_cas = added.get(_TRUSTED, "").count("BEGIN CERTIFICATE") > _PRIVATE_CAS_MAX
    if _TRUSTED in added and (has_public_cas or not is_only_librdkafkas):
        added[ADDITIONAL_AUTHORITIES] = added.pop(_TRUSTED)
    if _skips_name_check(values):
        if _TRUSTED in added:
            added[_NAME_CHECK] = ""
        else:
            ignore(f"{_NAME_CHECK}=none, which needs librdkafka's settings with a private CA")
    return {prefix + name: value for name, value in added.items()}


def _cipher_suites(values: Mapping[str, str], ignore: _Warn) -> dict[str, str]:
    """Translate a list in OpenSSL's syntax, whose patterns and operators are not supported."""
    name = "ssl.cipher.suites"
    if ":" not in values.get(name, ""):
        return {}
    from kavka.security.tls.suites import openssl_names

    suites = values[name].split(":")
    try:
        openssl_names(suites)
    except ConfigError:
        ignore(f"{name}, which can only list safe suites by name")
        suites = []
    return {name: ",".join(suites)}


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
    if added:
        added[TRANSLATED_LOGIN] = "true"
    return added


def _trust(values: Mapping[str, str]) -> dict[str, str]:
    authorities = "" if has_trust_store(values) else _authorities(values)
    return {_TRUSTED: authorities} if authorities else {}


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
    if _first_set(values, *_KEY_STORES):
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
