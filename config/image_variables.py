"""The security settings in the variables of Kafka's images that ``images`` does not translate."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from kavka.config import images, jaas, variables
from kavka.config.broker import BrokerConfig
from kavka.config.image_security import LISTENERS, Unapplied, opaque, overridden
from kavka.config.lookups import has_file, may_exist
from kavka.config.options import Setting

_JAAS: Final = "sasl.jaas.config"
_TRUST_STORE: Final = "ssl.truststore.location"
_ZOOKEEPER_TLS: Final = "zookeeper.ssl.client.enable"

# The setting that depends on the file of each NAME_FILE variable, by the start of its name.
_SECRET_FILES: Final = {
    _JAAS: (
        *("JAVA_TOOL_OPTIONS", "KAFKA_OPTS", "KAFKA_CFG_SASL_", "KAFKA_INTER_BROKER_"),
        *("KAFKA_CLIENT_USERS", "KAFKA_CLIENT_PASSWORDS"),
    ),
    "ssl.keystore.location": ("KAFKA_CERTIFICATE_", "KAFKA_TLS_"),
    _ZOOKEEPER_TLS: ("KAFKA_ZOOKEEPER_PROTOCOL",),
    LISTENERS: (images.MOUNTED_DIRECTORY,),
}
_JAVA_PROPERTIES: Final = {
    "javax.net.ssl.trustStore": _TRUST_STORE,
    "jdk.tls.server.cipherSuites": "ssl.cipher.suites",
    "zookeeper.client.secure": _ZOOKEEPER_TLS,
}
_CHECKS_REVOCATION: Final = "com.sun.net.ssl.checkRevocation"
# No listener uses the last two: one needs GSSAPI, and the other logs in to ZooKeeper.
_KNOWN_MODULES: Final = (
    *jaas.LOGIN_MODULES.values(),
    "com.sun.security.auth.module.Krb5LoginModule",
    "org.apache.zookeeper.server.auth.DigestLoginModule",
)


def unapplied(
    config: BrokerConfig,
    environment: Mapping[str, str],
    settings: Sequence[Setting],
    unreadable: Mapping[str, str],
) -> Iterator[Unapplied]:
    """Yield what the variables ask for beyond their ``settings``. Raises ConfigError.

    ``unreadable`` has the error for each ``NAME_FILE`` variable whose file cannot be read.
    """
    for variable, error in unreadable.items():
        for name, prefixes in _SECRET_FILES.items():
            if variable.startswith(prefixes):
                yield opaque(name, error)
    yield from _overridden_by_bitnamis(settings)
    yield from _of_bitnami(config, environment)
    yield from _of_java(environment)
    yield from _login_modules(config, environment)


def _overridden_by_bitnamis(settings: Sequence[Setting]) -> Iterator[Unapplied]:
    """Yield each ``KAFKA_<NAME>`` that loses here. It can win in every one of Kafka's images."""
    of_bitnami = (variables.origin("KAFKA_CFG_"), variables.origin("KAFKA_TLS_"))
    plain = [each for each in settings if not each.origin.startswith(of_bitnami)]
    keys = {each.key for each in plain}
    return overridden(plain, [each for each in settings if each.key in keys])


def _of_bitnami(config: BrokerConfig, environment: Mapping[str, str]) -> Iterator[Unapplied]:
    if "SSL" in environment.get("KAFKA_ZOOKEEPER_PROTOCOL", "").upper():
        yield _instead(_ZOOKEEPER_TLS, "true", variables.origin("KAFKA_ZOOKEEPER_PROTOCOL"))
    if path := environment.get("KAFKA_TLS_TRUSTSTORE_FILE"):  # it needs Bitnami's key store
        yield _instead(_TRUST_STORE, path, variables.origin("KAFKA_TLS_TRUSTSTORE_FILE"))
    for path in images.mounted_jaas_files(environment):
        if may_exist(path) and not has_file(path):
            yield opaque(_JAAS, f"{path} is not a readable file. Correct or remove its mount")
    allowed = environment.get("ALLOW_PLAINTEXT_LISTENER", "")
    is_all_plaintext = all(each.protocol == "PLAINTEXT" for each in config.listeners)
    if allowed.lower() in ("no", "false", "0") and is_all_plaintext:
        reason = f"ALLOW_PLAINTEXT_LISTENER is {allowed}, but no listener uses TLS or SASL"
        yield opaque(LISTENERS, reason)


def _of_java(environment: Mapping[str, str]) -> Iterator[Unapplied]:
    for name, (_, value, origin) in images.java_properties(environment).items():
        if name in _JAVA_PROPERTIES:
            yield _instead(_JAVA_PROPERTIES[name], value, f"-D{name} in {origin}")
        elif name == _CHECKS_REVOCATION and value.lower() == "true":
            reason = f"-D{name} ({origin}): Kavka does not check whether a certificate is revoked"
            yield opaque(_TRUST_STORE, reason)


def _instead(name: str, value: str, origin: str) -> Unapplied:
    return Unapplied([Setting(name, value, origin)], "Kavka needs the setting itself")


def _login_modules(config: BrokerConfig, environment: Mapping[str, str]) -> Iterator[Unapplied]:
    """Yield the JAAS entries of SASL listeners that name a Java class of the user's own."""
    sections = images.jaas_sections(environment)
    for listener in config.listeners:
        if not listener.protocol.startswith("SASL_"):
            continue
        entries = list(images.server_entries(sections, listener.name))
        if isinstance(text := config.listener_value(listener.name, _JAAS), str):
            with suppress(jaas.JaasError):  # the broker reports it
                entries.append(jaas.parse_one(text))
        for entry in entries:
            if entry.module not in _KNOWN_MODULES:
                reason = f"Kavka cannot load the login module {entry.module} of {listener.name}"
                yield opaque(LISTENERS, reason)
