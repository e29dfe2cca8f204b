"""Startup warnings about ignored or risky settings, and errors for those unsafe to ignore."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kavka.config import kafka_table
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.config.options import (
    DYNAMIC_ONLY_OPTIONS,
    LISTENER_PREFIX,
    Setting,
    base_name,
    option_of,
    synonyms_of,
)
from kavka.config.profiles import DEFAULT, SASL_REQUIRED, profile_of
from kavka.config.spelling import suggestion

# Ignoring a setting with one of these prefixes can weaken security or durability.
_CRITICAL_PREFIXES: Final = (
    *("allow", "authorizer.", "connections.max.reauth.", "default.replication.", "delegation."),
    *("inter.broker.listener.", "listener", "log.cleanup.", "log.dir", "log.flush."),
    *("log.retention.", "min.insync.", "offsets.retention.", "offsets.topic.replication."),
    *("password.", "sasl.", "security.", "source.", "ssl.", "super.", "tls."),
    *("transaction.state.log.", "unclean.", "zookeeper."),
)
_OVERRIDDEN_BY: Final = {
    "log.dir": ("log.dirs",),
    "port": ("listeners",),
    "advertised.host.name": ("advertised.listeners", "listeners"),
    "advertised.port": ("advertised.listeners", "listeners"),
}
_ZOOKEEPER: Final = "zookeeper.connect"
# From this release on, Kafka skips the records of unknown group types in __consumer_offsets.
_SKIPS_UNKNOWN_GROUPS: Final = (3, 5)


def fatal_errors(settings: Iterable[Setting], all_keys: Mapping[str, Setting]) -> list[ConfigError]:
    """Return an error for each unsupported setting that is unsafe to ignore.

    A misspelling of ``zookeeper.connect`` also gets an error. If the misspelled setting were
    ignored, a broker that is meant to join a cluster would silently run standalone. (Kafka would
    fail to start.)
    """
    errors = []
    for setting in settings:
        name = _unprefixed(setting)
        known = kafka_table.find(name)
        if known is not None and known.rejects(setting.value):
            message = f"{setting.name}={setting.value.strip()} cannot be ignored: {known.reason}"
        elif known is None and _ZOOKEEPER not in all_keys and suggestion(name) == _ZOOKEEPER:
            message = f"Unknown setting {setting.name}; did you mean {_ZOOKEEPER}?"
        else:
            continue
        errors.append(ConfigError(setting.name, f"{message} ({setting.origin})"))
    return errors


def unsupported(settings: Iterable[Setting]) -> list[str]:
    """Return warnings about ``settings``, whose names are unknown or not implemented in Kavka."""
    of_kafka: list[str] = []
    unknown: list[str] = []
    critical: list[str] = []
    for setting in settings:
        name = _unprefixed(setting)
        if kafka_table.find(name) is not None:
            of_kafka.append(setting.name)
            continue
        intended = suggestion(name)
        if name in DYNAMIC_ONLY_OPTIONS:
            advice = f"it can only be set dynamically: kavka configs --alter --add-config {name}=…"
        else:
            advice = "" if intended is None else f"did you mean {intended}?"
        per_listener = setting.key.startswith(LISTENER_PREFIX)
        is_critical = per_listener or (intended or name).startswith(_CRITICAL_PREFIXES)
        (critical if is_critical else unknown).append(_line(setting, advice))
    return [
        *_section(
            "WARNING: these unknown settings are NOT applied and may affect security or durability",
            critical,
        ),
        *_section("Ignoring unknown settings", unknown),
        *_name_list("Ignoring Kafka settings that Kavka does not use", of_kafka),
    ]


def unused(config: BrokerConfig, settings: Iterable[Setting]) -> list[str]:
    """Warn about valid settings that have no effect or apply to no listener."""
    ineffective: list[str] = []
    unmatched: list[str] = []
    for setting in settings:
        option = option_of(setting.key)
        if option is not None and not option.effective:
            ineffective.append(setting.name)
        elif reason := config.why_unused(setting.key):
            unmatched.append(_line(setting, reason))
    return [
        *_section("WARNING: these settings are NOT applied to any listener", unmatched),
        *_name_list("These settings have no effect in Kavka", ineffective),
    ]


def wrong_case(settings: Iterable[Setting]) -> list[str]:
    """Return a warning about settings whose listener prefix contains capital letters.

    Kavka applies such settings, but Kafka would ignore them.
    """
    return _section(
        "Reading these settings in lower case (Kafka would ignore them)",
        [
            _line(setting, setting.key)
            for setting in settings
            if setting.key.startswith(LISTENER_PREFIX) and setting.name != setting.key
        ],
    )


def overridden(config: BrokerConfig, explicit: Mapping[str, Setting]) -> list[str]:
    """Return a warning about settings that are ignored because another setting takes precedence.

    For example, ``port`` is ignored if ``listeners`` is set.
    """
    lines = []
    for key, setting in explicit.items():
        synonyms = synonyms_of(key)
        stronger = _OVERRIDDEN_BY.get(key, synonyms[: synonyms.index(key)])
        if winner := next(filter(config.is_set, stronger), None):
            lines.append(_line(setting, f"{winner} takes precedence"))
    return _section("Ignoring overridden settings", lines)


def file_in_use(
    path: str, settings: Iterable[Setting], stronger: Iterable[Setting]
) -> tuple[str, ...]:
    """Name a container's settings file, and those of its settings that ``stronger`` ones change."""
    winners = {each.key: each for each in stronger}
    lines = [
        _line(setting, f"{winners[key].origin} takes precedence")
        for key, setting in {each.key: each for each in settings}.items()
        if key in winners and winners[key].value.strip() != setting.value.strip()
    ]
    return f"Reading the settings in {path}", *_section("These are NOT applied", lines)


def replication_factor(config: BrokerConfig) -> list[str]:
    """Warn if new topics need several brokers because ``default.replication.factor`` is unset.

    Kavka's default is higher than Kafka's, so topic creation would fail with a configuration file
    that was written for a single Kafka broker.
    """
    name = "default.replication.factor"
    replicas = config.get_int(name)
    if config.is_set(name) or replicas == 1:
        return []
    return [
        f"New topics need {replicas} brokers, because {name} defaults to {replicas} in Kavka and "
        f"to 1 in Kafka. For a single broker, set {name}=1"
    ]


def open_listeners(config: BrokerConfig) -> list[str]:
    """Warn if a managed profile requires SASL on some ports, and nothing on others.

    The managed service has only one kind or the other, so its users do not expect that.
    """
    has_sasl = any(each.protocol.startswith("SASL_") for each in config.listeners)
    if profile_of(config) is DEFAULT or config.is_set(SASL_REQUIRED) or not has_sasl:
        return []
    return _section(
        f"WARNING: these listeners accept clients without authentication. Set {SASL_REQUIRED}=true "
        "to require it on every port, or false to keep them",
        [str(each) for each in config.listeners if each.protocol == "PLAINTEXT"],
    )


def unreachable_address(config: BrokerConfig) -> list[str]:
    """Warn if the broker binds loopback by default, but advertises another host.

    Kafka binds all interfaces by default, so its files often name only the advertised address.
    """
    if config.is_set("listeners") or config.is_set("host.name"):
        return []
    bound = config.get_str("host.name")
    advertised = config.advertised_listeners
    unreachable = [str(each) for each in advertised if each.host not in (bound, "localhost")]
    if not unreachable:
        return []
    if profile_of(config) is DEFAULT:
        remedy = f"listeners=PLAINTEXT://:{config.get_int('port')}"
    else:
        remedy = "host.name=0.0.0.0"  # keeps the profile's listeners
    return [
        f"WARNING: clients cannot reach the advertised {', '.join(unreachable)}, because the "
        f"broker listens only on {bound}. To listen on all interfaces, as Kafka does, set "
        f"{remedy}. If that address leads to {bound}, as through a proxy or a tunnel, set "
        f"host.name={bound}"
    ]


def new_group_types(config: BrokerConfig) -> list[str]:
    """Warn if clients can create groups that the Kafka release of the fixed protocol cannot load.

    Such a release stops loading a partition of ``__consumer_offsets`` at the first unknown record,
    so the classic groups of that partition lose their later offsets too.
    """
    release = config.fixed_release
    is_old = release is not None and release < _SKIPS_UNKNOWN_GROUPS
    offers_new_groups = config.get_str("compatibility") == "latest"
    can_return_to_kafka = not config.embedded  # Kafka needs the metadata in ZooKeeper
    if not (is_old and offers_new_groups and can_return_to_kafka):
        return []
    name = "inter.broker.protocol.version"
    return [
        f"WARNING: {name}={config.get_str(name)} does not turn off share groups and "
        "group.protocol=consumer. Once a client has used either, Kafka before 3.5 loses the "
        "offsets of other groups too. For Kafka 2.3, set compatibility=2.3.0; for a later Kafka, "
        f"keep such clients away. If you no longer need Kafka, remove {name}"
    ]


def _unprefixed(setting: Setting) -> str:
    return base_name(setting.key) or setting.name


def _line(setting: Setting, remark: str) -> str:
    return f"{setting.name} ({setting.origin})" + (f": {remark}" if remark else "")


def _section(title: str, lines: Sequence[str]) -> list[str]:
    return ["\n  ".join((f"{title}:", *lines))] if lines else []


def _name_list(title: str, names: Sequence[str]) -> list[str]:
    return [f"{title} (see: kavka configs): {', '.join(sorted(names))}"] if names else []
