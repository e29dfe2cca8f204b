"""A listener's JAAS entries, and the TLS and SASL settings for connections to other brokers."""

from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config.jaas import LOGIN_MODULES, JaasEntry, JaasError, parse_one
from kavka.config.option import ConfigError
from kavka.wire_client import PLAINTEXT, BrokerClient, ClientSecurity, handshake

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kavka.config.broker import BrokerConfig
    from kavka.security.tls.live_context import ClientContext

JAAS_CONFIG: Final = "sasl.jaas.config"
PASSWORD_ADVICE: Final = (
    "Restore the previous password with kavka users set. To change it without downtime, move the "
    "brokers to a new user"
)


class Credentials(NamedTuple):
    """The user name and password for inter-broker authentication."""

    username: str
    password: str

    def __repr__(self) -> str:
        return f"<Credentials {self.username!r}>"


def jaas_entry(config: "BrokerConfig", listener: str, mechanism: str) -> JaasEntry | None:
    """Return a listener's JAAS entry for a SASL mechanism, or None. Raises ConfigError.

    ``sasl.jaas.config`` is normally set with a prefix that names the listener and the mechanism. A
    setting without the mechanism in its name is used only if its value names the login module of
    ``mechanism``.
    """
    prefixed = f"listener.name.{listener.lower()}.{mechanism.lower()}.{JAAS_CONFIG}"
    own = config.has_value(prefixed)
    text = config.listener_value(listener, JAAS_CONFIG, mechanism)
    if text is None:
        return None
    assert isinstance(text, str)
    name = prefixed if own else JAAS_CONFIG
    try:
        entry = parse_one(text)
    except JaasError as error:
        raise ConfigError(name, f"{name} cannot be parsed: {error}") from None
    if entry.module == LOGIN_MODULES[mechanism]:
        return entry
    if not own:
        return None
    raise ConfigError(
        name,
        f"{name} names the login module {entry.module}, but {mechanism} needs "
        f"{LOGIN_MODULES[mechanism]}",
    )


def credentials(config: "BrokerConfig", listener: str, mechanism: str) -> Credentials:
    """Return the credentials with which this broker logs in to others. Raises ConfigError."""
    entry = jaas_entry(config, listener, mechanism)
    options = {} if entry is None else entry.options
    if not options.get("username") or not options.get("password"):
        name = f"listener.name.{listener.lower()}.{mechanism.lower()}.{JAAS_CONFIG}"
        raise ConfigError(
            name,
            f"{name} must give the username and password for inter-broker connections: copy the "
            "KafkaServer entry of your JAAS file there, or pass --kafka-env to read the JAAS file "
            "named in KAFKA_OPTS",
        )
    return Credentials(options["username"], options["password"])


def inter_broker_login(config: "BrokerConfig") -> tuple[str, Credentials] | None:
    """Return the mechanism and credentials for connections to other brokers, if any are set."""
    if config.embedded:
        return None
    listener = config.inter_broker_listener
    if not config.security_protocols[listener].startswith("SASL_"):
        return None
    mechanism = config.get_str("sasl.mechanism.inter.broker.protocol")
    try:
        return mechanism, credentials(config, listener, mechanism)
    except ConfigError:
        return None


def inter_broker_handshake(
    config: "BrokerConfig",
) -> "Callable[[BrokerClient], Awaitable[None]] | None":
    """Return the SASL handshake for connections to other brokers, or None without SASL.

    Each new connection uses the current credentials. Raises ConfigError if they are missing.
    """
    listener = config.inter_broker_listener
    if not config.security_protocols[listener].startswith("SASL_"):
        return None
    mechanism = config.get_str("sasl.mechanism.inter.broker.protocol")
    credentials(config, listener, mechanism)
    return handshake(mechanism, lambda: credentials(config, listener, mechanism))


def client_security(
    config: "BrokerConfig", tls_of: "Callable[[str], ClientContext]"
) -> ClientSecurity:
    """Return the client settings that the inter-broker listener's security protocol requires.

    ``tls_of`` returns the client TLS context for a listener name. *Blocks* if certificates must be
    read. Raises ConfigError for invalid settings.
    """
    listener = config.inter_broker_listener
    protocol = config.security_protocols[listener]
    security = PLAINTEXT
    if protocol.endswith("SSL"):
        live = tls_of(listener)
        security = security._replace(
            tls=lambda: live.context, check_hostname=live.context.check_hostname
        )
    return security._replace(handshake=inter_broker_handshake(config))
