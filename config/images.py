"""Compatibility with the environment of the Apache, Confluent, Bitnami and wurstmeister images.

Most images map ``KAFKA_<NAME>`` to a setting, Bitnami ``KAFKA_CFG_<NAME>``. Their
entrypoints also derive settings from other variables and from mounted files. Applications often
set ``KAFKA_*`` variables for their clients, so all of this is opt-in.
"""

import os
import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from kavka.config import (
    jaas,
    kafka_defaults,
    kafka_table,
    properties,
    registry_image,
    text_files,
    variables,
)
from kavka.config.broker import BrokerConfig
from kavka.config.broker_table import LOG_LEVELS
from kavka.config.listeners import entries_by_name
from kavka.config.lookups import has_file
from kavka.config.option import ConfigError
from kavka.config.options import LISTENER_PREFIX, Setting, option_of

BITNAMI_FILE: Final = "/bitnami/kafka/config/server.properties"
"""The file with which Bitnami's image ignores its variables."""
MOUNTED_DIRECTORY: Final = "KAFKA_MOUNTED_CONF_DIR"
# Mount points: Apache's and Confluent's first, then Bitnami's.
MOUNTED_FILES: Final = (
    "/mnt/shared/config/server.properties",
    BITNAMI_FILE,
    "/opt/bitnami/kafka/config/server.properties",
)
JAAS_FILES: Final = (
    "/bitnami/kafka/config/kafka_jaas.conf",
    "/opt/bitnami/kafka/config/kafka_jaas.conf",
    "/opt/bitnami/kafka/conf/kafka_jaas.conf",
)
SECRETS_DIR: Final = "/etc/kafka/secrets"
CERTS_DIRS: Final = (
    "/bitnami/kafka/config/certs",
    "/opt/bitnami/kafka/config/certs",
    "/opt/bitnami/kafka/conf/certs",
)
BITNAMI_CLIENT_FILES: Final = (
    "/opt/bitnami/kafka/config/consumer.properties",
    "/opt/bitnami/kafka/config/producer.properties",
)
EMBEDDED_ZOOKEEPER_FILES: Final = ("/zookeeper.properties", "/tmp/zookeeper.properties")
"""Where Testcontainers configures the ZooKeeper that it starts in the broker's container."""

_PREFIX: Final = "KAFKA_"
_BITNAMI_PREFIX: Final = "KAFKA_CFG_"
_JAAS: Final = "sasl.jaas.config"

_RENAMED: Final = {
    "CLUSTER_ID": "cluster.id",
    "KAFKA_KRAFT_CLUSTER_ID": "cluster.id",
    "KAFKA_TLS_CLIENT_AUTH": "ssl.client.auth",
    "KAFKA_CFG_TLS_CLIENT_AUTH": "ssl.client.auth",
}
_LATER_NAMES: Final = {"KAFKA_CFG_TLS_CLIENT_AUTH": "KAFKA_TLS_CLIENT_AUTH"}
_ANY_CLIENT_AUTH: Final = r"KAFKA_(CFG_)?TLS_(.+_)?CLIENT_AUTH"
_LISTENERS_CLIENT_AUTH: Final = r"KAFKA_TLS_(.+)_CLIENT_AUTH"
# These variables name a file in SECRETS_DIR. The setting is its path or its content.
_SECRET_PATHS: Final = {
    "KAFKA_SSL_KEYSTORE_FILENAME": "ssl.keystore.location",
    "KAFKA_SSL_TRUSTSTORE_FILENAME": "ssl.truststore.location",
}
_SECRET_CONTENTS: Final = {
    "KAFKA_SSL_KEY_CREDENTIALS": "ssl.key.password",
    "KAFKA_SSL_KEYSTORE_CREDENTIALS": "ssl.keystore.password",
    "KAFKA_SSL_TRUSTSTORE_CREDENTIALS": "ssl.truststore.password",
}
_CREDENTIAL_VARIABLES: Final = frozenset(
    {
        *("KAFKA_CERTIFICATE_PASSWORD", "KAFKA_TLS_TRUSTSTORE_FILE", "KAFKA_TLS_TYPE"),
        *("KAFKA_CLIENT_USERS", "KAFKA_CLIENT_PASSWORDS"),
        # The names in earlier releases of Bitnami's image
        *("KAFKA_CFG_TLS_TYPE", "KAFKA_CLIENT_USER", "KAFKA_CLIENT_PASSWORD"),
        *("KAFKA_BROKER_USER", "KAFKA_BROKER_PASSWORD"),
        *("KAFKA_INTER_BROKER_USER", "KAFKA_INTER_BROKER_PASSWORD"),
    }
)
_CLIENT_LISTS: Final = ("KAFKA_CLIENT_USERS", "KAFKA_CLIENT_PASSWORDS")
_UNEVEN_LISTS: Final = (
    "KAFKA_CLIENT_PASSWORDS must have one password for each of KAFKA_CLIENT_USERS"
)
_DEFAULT_USER: Final = "user"
# Bitnami's image reads each of these variables from the file that NAME_FILE names.
_SECRET_FILE: Final = (
    r"(JAVA_TOOL_OPTIONS|KAFKA_("
    r"(HEAP_)?OPTS|MOUNTED_CONF_DIR|CERTIFICATE_PASSWORD|CLIENT_(USERS|PASSWORDS|LISTENER_NAME)"
    r"|(CONTROLLER|INTER_BROKER|ZOOKEEPER)_(USER|PASSWORD)|ZOOKEEPER_PROTOCOL"
    r"|(ZOOKEEPER_)?TLS_(TYPE|TRUSTSTORE_FILE)|TLS_CLIENT_AUTH"
    r"|ZOOKEEPER_TLS_((KEY|TRUST)STORE_PASSWORD|VERIFY_HOSTNAME)"
    r"|(KRAFT_)?CLUSTER_ID|KRAFT_VERSION|INITIAL_CONTROLLERS|SKIP_KRAFT_STORAGE_INIT"
    r"|CFG_(SASL_ENABLED_MECHANISMS|CONTROLLER_QUORUM_BOOTSTRAP_SERVERS)"
    r"))_FILE"
)
_CREATE_TOPICS: Final = "KAFKA_CREATE_TOPICS"
_TOPICS_SEPARATOR: Final = "KAFKA_CREATE_TOPICS_SEPARATOR"
# That image pastes the last field into a command line, so people append options to it.
_TOPIC_CONFIG: Final = r"\s+--config[= ]([\w.]+)=(\S+)"
_TOPIC: Final = (
    r"([\w.-]+)(?::(\d{1,9})(?::(\d{1,4})(?::([a-z,]*))?)?)?((?:\s+--config[= ][\w.]+=\S+)*)"
)
# Of the images, only wurstmeister's takes these variables.
_WURSTMEISTER_VARIABLES: Final = frozenset(
    {_CREATE_TOPICS, "KAFKA_ADVERTISED_HOST_NAME", "KAFKA_ADVERTISED_PORT", "HOSTNAME_COMMAND"}
)
# The JVM gets these variables in this order, and the last value of a property wins.
_JAVA_OPTIONS: Final = (
    *("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS"),
    *("KAFKA_GC_LOG_OPTS", "KAFKA_JMX_OPTS", "KAFKA_LOG4J_OPTS", "KAFKA_OPTS", "EXTRA_ARGS"),
    "_JAVA_OPTIONS",
)
_JAVA_PROPERTY: Final = r"""(?<![^\s"'])-D([^\s=]+)=(=?)["']?([^\s"']*)"""
_JAAS_PROPERTY: Final = "java.security.auth.login.config"
_ROOT_LOG_LEVEL: Final = "KAFKA_LOG4J_ROOT_LOGLEVEL"
_JVM_OR_IMAGE_VARIABLE: Final = (
    r"KAFKA_((\w+_)?OPTS|(JMX|LOG4J|TOOLS_LOG4J|REST_|CONTROLLER_(USER|PASSWORD))\w*"
    r"|VERSION|ENABLE_KRAFT|CLIENT_LISTENER_NAME|SKIP_KRAFT_STORAGE_INIT)"
)
# Kubernetes and Docker links inject these for every service whose name starts with "kafka".
_SERVICE_LINK: Final = r"\w+_(SERVICE_(HOST|PORT\w*)|PORT_\d+_(TCP|UDP|SCTP)\w*)"
_EMPTY_MEANS_UNSET: Final = ("listeners", "advertised.listeners", "log.dirs", "cluster.id")

# An environment that was written for Kafka relies on Kafka's defaults where Kavka's are stricter.
_KAFKA_DEFAULTS: Final = {
    name: str(kafka_defaults.DEFAULTS[name])
    for name in (
        "default.replication.factor",
        "num.partitions",
        "log.retention.hours",
        "max.connections.per.ip",
    )
}
# Bitnami and wurstmeister start from Kafka's sample server.properties, which is for one broker.
_SAMPLE_DEFAULTS: Final = {
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
}


class ImageEnvironment(NamedTuple):
    """The configuration that a Kafka image would derive from its environment."""

    settings: tuple[Setting, ...] = ()
    """Settings that override the properties file."""
    defaults: tuple[Setting, ...] = ()
    """Settings that rank below the properties file."""
    advertises_host: bool = False
    """Whether the image would advertise the container's host name rather than localhost."""
    warnings: tuple[str, ...] = ()
    is_enabled: bool = True
    """False if the variables of Kafka's images are not read."""
    is_broker: bool = True
    """False in a container that replaces Confluent's schema registry."""


class InitialTopic(NamedTuple):
    """A topic that the broker creates at startup, unless it exists."""

    name: str
    partitions: int
    replication_factor: int
    configs: Mapping[str, str]


def disabled(environment: Mapping[str, str]) -> ImageEnvironment:
    """Return the result to use when support for the variables of Kafka's images is turned off.

    The result contains no settings. If ``environment`` has variables that :func:`read` would apply,
    the result contains a warning that names them.
    """
    seen = [
        variable
        for variable, _ in _kafka_variables(environment)
        if variable in {*_RENAMED, *_SECRET_PATHS, *_SECRET_CONTENTS, *_CREDENTIAL_VARIABLES}
        or variable.startswith(_BITNAMI_PREFIX)
        or _is_broker_setting(Setting(_setting_name(variable), "", ""))
    ]
    warning = (
        f"Ignoring the environment variables {', '.join(seen)}. To apply them as Kafka's container "
        "images do, pass --kafka-env"
    )
    return ImageEnvironment(warnings=(warning,) if seen else (), is_enabled=False)


def with_secrets(environment: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Replace each of Bitnami's ``NAME_FILE`` variables by ``NAME``, with the file's content.

    Returns the new environment, and the error for each variable that stays because of one.
    """
    result, unreadable = dict(environment), {}
    for variable, path in environment.items():
        match = re.fullmatch(_SECRET_FILE, variable)
        if match is None or not path:
            continue
        try:
            result[match[1]] = read_text(path, variables.origin(variable)).rstrip("\r\n")
            del result[variable]
        except ConfigError as error:
            unreadable[variable] = error.message
    return result, unreadable


def read(environment: Mapping[str, str]) -> ImageEnvironment:
    """Translate the environment into settings. Raises ConfigError for an unreadable secret."""
    settings: list[Setting] = []
    ignored: list[str] = []
    for variable, value in _kafka_variables(environment):
        if variable in (*_CREDENTIAL_VARIABLES, _CREATE_TOPICS, _TOPICS_SEPARATOR):
            continue
        if variable == "KAFKA_HOME" or re.fullmatch(_SECRET_FILE, variable):
            continue  # the image sets the first itself, and with_secrets() reads the others
        if variable in _JAVA_OPTIONS and _JAAS_PROPERTY in value:
            continue
        if variable == "KAFKA_ZOOKEEPER_CONNECT" and is_embedded_zookeeper(value):
            continue
        if not value and re.fullmatch(_ANY_CLIENT_AUTH, variable):
            continue
        if variable == _ROOT_LOG_LEVEL and value.upper() in LOG_LEVELS.words:
            settings.append(Setting("log.level", value.upper(), variables.origin(variable)))
        elif re.fullmatch(_JVM_OR_IMAGE_VARIABLE, variable):
            ignored.append(variable)
        elif value or _setting_name(variable) not in _EMPTY_MEANS_UNSET:
            settings.append(_setting(variable, value))
    keys = {setting.key for setting in settings if _is_broker_setting(setting)}
    warning = f"Ignoring variables for the JVM or Kafka's image: {', '.join(ignored)}"
    if not keys and registry_image.is_replaced(environment):
        defaults, warnings = registry_image.read(environment)
        warnings = (*warnings, warning) if ignored else warnings
        return ImageEnvironment(tuple(settings), defaults, warnings=warnings, is_broker=False)
    return ImageEnvironment(
        settings=tuple(settings),
        defaults=(*(_defaults(environment) if keys else ()), *_bitnami_tls(environment)),
        advertises_host=not keys.isdisjoint(("listeners", "zookeeper.connect")),
        warnings=(warning,) if ignored else (),
    )


def with_kafkas_retention(image: ImageEnvironment) -> ImageEnvironment:
    """Add the default retention on which a settings file for one of Kafka's images relies.

    Kavka's shorter one would delete records that the replaced broker had kept.
    """
    name = "log.retention.hours"
    retention = Setting(name, _KAFKA_DEFAULTS[name], "default of Kafka's image")
    return image._replace(defaults=(*image.defaults, retention))


def mounted_file() -> str | None:
    """Return the first of ``MOUNTED_FILES`` that exists. Raises ConfigError."""
    return next(filter(has_file, MOUNTED_FILES), None)


def initial_topics(environment: Mapping[str, str]) -> list[InitialTopic]:
    """Parse ``KAFKA_CREATE_TOPICS``, as wurstmeister's image defines it. Raises ConfigError."""
    separators = re.escape(environment.get(_TOPICS_SEPARATOR) or ",")
    topics = {}
    for text in map(str.strip, re.split(f"[{separators}]", environment.get(_CREATE_TOPICS, ""))):
        if not text:
            continue
        match = re.fullmatch(_TOPIC, text.strip("\"'"))
        if match is None:
            raise ConfigError(
                "",
                f"Invalid topic {text}: write NAME:PARTITIONS:REPLICAS or "
                f"NAME:PARTITIONS:REPLICAS:CLEANUP_POLICY ({variables.origin(_CREATE_TOPICS)})",
            )
        name, partitions, replicas, policy, options = match.groups()
        configs = {"cleanup.policy": policy} if policy else {}
        configs.update(re.findall(_TOPIC_CONFIG, options))
        topics[name] = InitialTopic(name, int(partitions or -1), int(replicas or -1), configs)
    return list(topics.values())


def embedded_zookeeper_port(path: str) -> int | None:
    """Return the port of the ZooKeeper that Testcontainers configured in ``path``, if it did."""
    if os.path.abspath(path) not in EMBEDDED_ZOOKEEPER_FILES or not os.access(path, os.F_OK):
        return None
    found = re.search(r"^clientPort=(\d+)$", read_text(path, "Testcontainers"), re.MULTILINE)
    return int(found[1]) if found else None


def is_embedded_zookeeper(address: str) -> bool:
    """Return whether ``address`` is a ZooKeeper in this container, which a broker does without."""
    ports = filter(None, map(embedded_zookeeper_port, EMBEDDED_ZOOKEEPER_FILES))
    return address.startswith("localhost:") and any(address == f"localhost:{p}" for p in ports)


def _kafka_variables(environment: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the name and value of each environment variable that is meant for Kafka.

    The ``KAFKA_CFG_*`` variables come last, so that they override the other variables.
    """
    found = (
        (variable, value)
        for variable, value in environment.items()
        if (variable.startswith(_PREFIX) or variable in _RENAMED)
        and not re.fullmatch(_SERVICE_LINK, variable)
        and not (variable.endswith("_PORT") and value.startswith(("tcp://", "udp://", "sctp://")))
    )
    return sorted(found, key=lambda item: _rank(item[0]))


def _rank(variable: str) -> tuple[bool, str, bool]:
    """Return a variable's sort key. An earlier name ranks just below the one that replaced it."""
    name = _LATER_NAMES.get(variable, variable)
    return name.startswith(_BITNAMI_PREFIX), name, name == variable


def _setting_name(variable: str) -> str:
    if match := re.fullmatch(_LISTENERS_CLIENT_AUTH, variable):
        return f"{LISTENER_PREFIX}{match[1].lower()}.ssl.client.auth"
    prefix = _BITNAMI_PREFIX if variable.startswith(_BITNAMI_PREFIX) else _PREFIX
    return _RENAMED.get(variable) or variables.setting_name(variable.removeprefix(prefix))


def _is_broker_setting(setting: Setting) -> bool:
    """Return whether Kavka or Kafka has a setting of this name."""
    return option_of(setting.key) is not None or kafka_table.find(setting.key) is not None


def _setting(variable: str, value: str) -> Setting:
    origin = variables.origin(variable)
    if variable in _SECRET_PATHS:
        return Setting(_SECRET_PATHS[variable], os.path.join(SECRETS_DIR, value), origin)
    if variable in _SECRET_CONTENTS:
        secret = read_text(os.path.join(SECRETS_DIR, value), origin)
        return Setting(_SECRET_CONTENTS[variable], secret.rstrip("\r\n"), origin)
    try:
        # The images paste each value into a properties file, where backslashes are escapes.
        return Setting(_setting_name(variable), properties.unescape(value), origin)
    except ValueError as error:
        raise ConfigError("", f"Invalid escape sequence: {error} ({origin})") from None


def read_text(path: str, origin: str) -> str:
    """Return the text of a file that ``origin`` names. Raises ConfigError."""
    try:
        return text_files.read_text(path)
    except text_files.TextError as error:
        raise ConfigError("", f"Cannot read {path}: {error} ({origin})") from None


def read_ascii_part(path: str, origin: str) -> str:
    """Like :func:`read_text`, for a script or a PEM file, whose comments can have any encoding."""
    try:
        return properties.decode(text_files.read_bytes(path))
    except (text_files.TextError, properties.PropertiesError) as error:
        raise ConfigError("", f"Cannot read {path}: {error} ({origin})") from None


def _defaults(environment: Mapping[str, str]) -> Iterator[Setting]:
    is_bitnami = "ALLOW_PLAINTEXT_LISTENER" in environment or any(
        variable.startswith(_BITNAMI_PREFIX) for variable in environment
    )
    names = {"HOSTNAME_COMMAND"} & environment.keys() | dict(_kafka_variables(environment)).keys()
    from_sample = is_bitnami or not _WURSTMEISTER_VARIABLES.isdisjoint(names)
    for name, value in {**_KAFKA_DEFAULTS, **(_SAMPLE_DEFAULTS if from_sample else {})}.items():
        yield Setting(name, value, "default of Kafka's image")
    if advertised := environment.get("KAFKA_ADVERTISED_LISTENERS"):
        yield Setting(
            "listeners",
            re.sub(r"://[^,]*:", "://0.0.0.0:", advertised),
            "derived from KAFKA_ADVERTISED_LISTENERS",
        )


def _bitnami_tls(environment: Mapping[str, str]) -> list[Setting]:
    """Return the TLS settings for a key store that is mounted where Bitnami's image expects it.

    Returns an empty list if no such key store exists.
    """
    kind = environment.get("KAFKA_TLS_TYPE") or environment.get("KAFKA_CFG_TLS_TYPE", "JKS")
    pem = kind.upper() == "PEM"
    extension = "pem" if pem else "jks"
    directories = (*_in_mounted_directory(environment, "certs"), *CERTS_DIRS)
    candidates = (os.path.join(each, f"kafka.keystore.{extension}") for each in directories)
    key_store = next(filter(has_file, candidates), None)
    if key_store is None:
        return []
    directory = os.path.dirname(key_store)
    origin = f"certificates in {directory}"
    trust_store = environment.get("KAFKA_TLS_TRUSTSTORE_FILE") or f"kafka.truststore.{extension}"
    values = {
        "ssl.client.auth": "required",
        "ssl.truststore.location": os.path.join(directory, trust_store),
    }
    if pem:
        key = os.path.join(directory, "kafka.keystore.key")
        values["ssl.keystore.key"] = read_ascii_part(key, origin)
        values["ssl.keystore.certificate.chain"] = read_ascii_part(key_store, origin)
    else:
        values["ssl.keystore.location"] = key_store
    if password := environment.get("KAFKA_CERTIFICATE_PASSWORD"):
        stores = ("key",) if pem else ("key", "keystore", "truststore")
        values.update({f"ssl.{store}.password": password for store in stores})
    return [Setting(name, value, origin) for name, value in values.items()]


def _in_mounted_directory(environment: Mapping[str, str], name: str) -> list[str]:
    directory = environment.get(MOUNTED_DIRECTORY)
    return [os.path.join(directory, name)] if directory else []


# -- SASL users ----------------------------------------------------------------------------


def with_sasl_users(
    config: BrokerConfig, environment: Mapping[str, str]
) -> tuple[BrokerConfig, list[str]]:
    """Add ``sasl.jaas.config`` for each SASL listener and mechanism that lacks it.

    The entries come from the JAAS file, or from Bitnami's user variables.
    Returns the new configuration and warnings. Raises ConfigError.
    """
    sections = jaas_sections(environment)
    added: dict[str, str] = {}
    listeners = _sasl_mechanisms(config)
    for listener, mechanisms in listeners.items():
        inter_broker = listener == config.inter_broker_listener
        entries = server_entries(sections, listener) or _bitnami_entries(environment, inter_broker)
        for mechanism in mechanisms:
            entry = next((e for e in entries if e.module == jaas.LOGIN_MODULES[mechanism]), None)
            if entry is not None and config.listener_value(listener, _JAAS, mechanism) is None:
                name = f"{LISTENER_PREFIX}{listener}.{mechanism}.{_JAAS}".lower()
                added[name] = jaas.render(entry)
    warnings = _unused_user_warnings(environment, list(sections), listeners)
    return BrokerConfig({**config.static, **added}) if added else config, warnings


def server_entries(
    sections: Mapping[str, list[jaas.JaasEntry]], listener: str
) -> list[jaas.JaasEntry]:
    """Return the entries of a JAAS file that are meant for a listener."""
    return sections.get(f"{listener.lower()}.KafkaServer") or sections.get("KafkaServer", [])


def _sasl_mechanisms(config: BrokerConfig) -> dict[str, tuple[str, ...]]:
    """Return the mechanisms of each SASL listener."""
    found = {}
    for listener in config.listeners:
        if listener.protocol.startswith("SASL_"):
            mechanisms = config.listener_value(listener.name, "sasl.enabled.mechanisms")
            assert isinstance(mechanisms, tuple)
            found[listener.name] = mechanisms
    return found


def _unused_user_warnings(
    environment: Mapping[str, str], sections: list[str], listeners: Mapping[str, tuple[str, ...]]
) -> list[str]:
    """Return warnings for the variables and JAAS sections that the SASL listeners do not use."""
    offered = [each for mechanisms in listeners.values() for each in mechanisms]
    offers_scram = any(each.startswith("SCRAM") for each in offered)
    warnings = []
    if environment.get("KAFKA_CLIENT_USERS") and not listeners:
        warnings.append("WARNING: KAFKA_CLIENT_USERS is NOT applied: no listener uses SASL")
    elif listeners and _client_passwords(environment) is None:
        warnings.append(f"WARNING: KAFKA_CLIENT_USERS is NOT applied: {_UNEVEN_LISTS}")
    elif environment.get("KAFKA_CLIENT_USERS") and offers_scram:
        warnings.append(
            "The users in KAFKA_CLIENT_USERS can only authenticate with PLAIN. For SCRAM, create "
            "them with: kavka users set"
        )
    used = ("KafkaClient", "KafkaServer") if listeners else ("KafkaClient",)
    if unused := [name for name in sections if not name.endswith(used)]:
        warnings.append(f"Ignoring sections of the JAAS file: {', '.join(unused)}")
    return warnings


def client_login(environment: Mapping[str, str]) -> str | None:
    """Return the ``KafkaClient`` section of the JAAS file as a ``sasl.jaas.config``, if any."""
    entries = jaas_sections(with_secrets(environment)[0]).get("KafkaClient")
    return jaas.render(entries[0]) if entries else None


def with_bitnami_client(
    values: Mapping[str, str], environment: Mapping[str, str]
) -> dict[str, str]:
    """Add to a client's ``values`` what Bitnami's image writes into ``BITNAMI_CLIENT_FILES``.

    That is the first user's login if the client listener uses SASL, and the broker's stores.
    Raises ConfigError.
    """
    environment, _ = with_secrets(environment)
    protocol = _client_protocol(environment)
    added = {}
    passwords = _client_passwords(environment)
    if protocol.startswith("SASL_") and passwords and "security.protocol" not in values:
        user, password = next(iter(passwords.items()))
        login = {"username": user, "password": password}
        entry = jaas.JaasEntry(jaas.LOGIN_MODULES["PLAIN"], "required", login)
        added = {
            "security.protocol": protocol,
            "sasl.mechanism": "PLAIN",
            _JAAS: jaas.render(entry),
        }
    uses_tls = {**added, **values}.get("security.protocol", "").upper().endswith("SSL")
    has_stores = any(name.startswith(("ssl.keystore.", "ssl.truststore.")) for name in values)
    if uses_tls and not has_stores:
        added |= {each.name: each.value for each in _bitnami_tls(environment)}
        added.pop("ssl.client.auth", None)
    return {**added, **values}


def _client_protocol(environment: Mapping[str, str]) -> str:
    """Return the security protocol of the listener that Bitnami's image considers the clients'."""
    listener = environment.get("KAFKA_CLIENT_LISTENER_NAME") or "CLIENT"
    name = "LISTENER_SECURITY_PROTOCOL_MAP"
    text = environment.get(_BITNAMI_PREFIX + name) or environment.get(_PREFIX + name, "")
    entry = entries_by_name(text.upper()).get(listener.upper(), "")
    return entry.partition(":")[2].strip()


def java_properties(environment: Mapping[str, str]) -> dict[str, Setting]:
    """Return the system properties that the variables would give to Kafka's JVM."""
    found = {}
    for variable in _JAVA_OPTIONS:
        for name, equals, value in re.findall(_JAVA_PROPERTY, environment.get(variable, "")):
            # A second "=" tells Java to read no other JAAS file.
            text = value if name == _JAAS_PROPERTY else equals + value
            found[name] = Setting(name, text, variables.origin(variable))
    return found


def mounted_jaas_files(environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the places where Bitnami's image looks for a JAAS file."""
    return (*_in_mounted_directory(environment, "kafka_jaas.conf"), *JAAS_FILES)


def jaas_sections(environment: Mapping[str, str]) -> dict[str, list[jaas.JaasEntry]]:
    """Read the JAAS file that the JVM's options name, or else the one mounted for Bitnami."""
    found = java_properties(environment)
    system_properties = {name: each.value for name, each in found.items()}
    path = system_properties.get(_JAAS_PROPERTY)
    origin = found[_JAAS_PROPERTY].origin if path else "mounted for Bitnami's image"
    path = path or next(filter(has_file, mounted_jaas_files(environment)), None)
    if path is None:
        return {}
    path = re.sub(r"^file:(//(?=/))?", "", jaas.expand(path, system_properties))
    try:
        return jaas.parse_file(read_text(path, origin), system_properties)
    except jaas.JaasError as error:
        raise ConfigError(_JAAS, f"Cannot parse the JAAS file {path}: {error} ({origin})") from None


def _bitnami_entries(environment: Mapping[str, str], inter_broker: bool) -> list[jaas.JaasEntry]:
    """Build JAAS entries from the user and password variables of Bitnami's image.

    Unlike that image, Kavka does not fall back to well-known default passwords.
    """
    passwords = _client_passwords(environment)
    has_unreadable_list = any(environment.get(f"{each}_FILE") for each in _CLIENT_LISTS)
    if passwords is None and not has_unreadable_list:  # that file is the error to report
        raise ConfigError(_JAAS, _UNEVEN_LISTS)
    accounts = {f"user_{user}": password for user, password in (passwords or {}).items()}
    entries = []
    if inter_broker and (password := environment.get("KAFKA_INTER_BROKER_PASSWORD")):
        user = environment.get("KAFKA_INTER_BROKER_USER") or _DEFAULT_USER
        login = {"username": user, "password": password}
        accounts.update({**login, f"user_{user}": password})
        entries.append(jaas.JaasEntry(jaas.LOGIN_MODULES["SCRAM-SHA-512"], "required", login))
    if accounts:
        entries.append(jaas.JaasEntry(jaas.LOGIN_MODULES["PLAIN"], "required", accounts))
    return entries


def _client_passwords(environment: Mapping[str, str]) -> dict[str, str] | None:
    """Return the password of each of Bitnami's client users, or None if their numbers differ."""
    users, passwords = (
        re.findall(r"[^,;\s]+", environment.get(each, "")) for each in _CLIENT_LISTS
    )
    if passwords and not users:
        users = [_DEFAULT_USER]
    if len(users) != len(passwords):
        return None
    accounts = dict(zip(users, passwords, strict=True))
    for prefix in ("KAFKA_BROKER_", "KAFKA_CLIENT_"):  # the single user of earlier releases
        if password := environment.get(f"{prefix}PASSWORD"):
            accounts.setdefault(environment.get(f"{prefix}USER") or _DEFAULT_USER, password)
    return accounts
