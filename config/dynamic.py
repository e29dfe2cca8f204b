"""Validation of dynamic broker settings (Kafka's ``DynamicBrokerConfig``, KIP-226).

* Read-only settings cannot be changed. Key and trust stores can be changed only per listener.
* Per-broker settings, such as addresses and keys, cannot be cluster-wide defaults.
* Unknown names are stored and described, but have no effect. A Kafka setting that is unsafe to
  ignore is rejected, as at startup.
* A thread count can at most be doubled or halved in one change.
* With ``profile=strict``, the public bandwidth limit cannot be lowered.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kavka.config import kafka_table
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError, Dynamic, Option
from kavka.config.options import (
    BROKER_OPTIONS,
    DYNAMIC_ONLY_OPTIONS,
    base_name,
    option_of,
)
from kavka.config.profiles import check_listener_changes, profile_of
from kavka.config.security_table import PREFIXED_ONLY

DEFAULTS_ENTITY: Final = "'brokers/<default>'"  # as an argument of kavka overrides delete
_UNDO: Final = "kavka overrides delete"
_PUBLIC_BANDWIDTH: Final = "public.bandwidth.mbits"
_THREAD_COUNTS: Final = (
    "num.io.threads",
    "num.network.threads",
    "num.replica.fetchers",
    "num.recovery.threads.per.data.dir",
    "background.threads",
    "log.cleaner.threads",
)
# Per-listener settings that can also be cluster-wide defaults.
_CLUSTER_WIDE_PER_LISTENER: Final = frozenset(
    {
        "max.connection.creation.rate",
        "max.connections",
        "num.network.threads",
        "source.allow",
        "source.deny",
    }
)


def dynamic_option(name: str) -> Option | None:
    """Return the definition of a static or dynamic-only setting, or None if it is unknown."""
    return DYNAMIC_ONLY_OPTIONS.get(name) or option_of(name)


def is_dynamic(name: str) -> bool:
    """Return whether the setting, with or without a listener prefix, can be changed dynamically."""
    option = dynamic_option(name)
    return option is not None and option.dynamic is not Dynamic.READ_ONLY


def newly_ignored(overrides: Mapping[str, str], previous: Mapping[str, str]) -> list[str]:
    """Return the new or changed settings that are unknown or have no effect in Kavka, sorted."""
    changed = (name for name, text in overrides.items() if text != previous.get(name))
    return sorted(
        name for name in changed if (option := dynamic_option(name)) is None or not option.effective
    )


def without_rejected(
    config: BrokerConfig, overrides: Mapping[str, str], per_broker: bool, named: Collection[str]
) -> dict[str, str]:
    """Return ``overrides`` without the stored ones that the broker could not apply.

    These must not block other changes. They are validated again if the request has ``named`` them.
    """
    usable = dict(overrides)
    for each in config.rejected:
        is_untouched = each.values.items() <= overrides.items() and not each.values.keys() & named
        if each.per_broker == per_broker and is_untouched:
            for name in each.values:
                usable.pop(name, None)
    return usable


def validate(config: BrokerConfig, overrides: Mapping[str, str], per_broker: bool) -> BrokerConfig:
    """Validate a complete set of per-broker or cluster-wide dynamic settings.

    Returns the configuration that would result. Raises ConfigError, with Kafka's message, for the
    first violation.
    """
    _reject(
        (name for name in overrides if _is_static(name)), "Cannot update these configs dynamically"
    )
    _reject(
        (name for name in overrides if name in PREFIXED_ONLY),
        "These security configs can be dynamically updated only per-listener using the listener "
        "prefix",
    )
    stored = config.dynamic_broker if per_broker else config.dynamic_default
    for name, text in overrides.items():
        option = dynamic_option(name)
        if option is not None:
            option._replace(name=base_name(name) or name).parse(text)
        elif text != stored.get(name):  # a stored value must not block other changes
            _check_ignorable(name, text)
        if "${" in text:
            from kavka.config import providers  # rarely needed

            providers.reject_references(name, text)
        if base_name(name) == "sasl.jaas.config":
            _check_jaas(name, text)
    if not per_broker:
        _reject(
            (name for name in overrides if _is_per_broker(name)),
            "Cannot update these configs at default cluster level, broker id must be specified",
        )
    if per_broker:
        changed = config.with_dynamic(config.dynamic_default, overrides)
    else:
        changed = config.with_dynamic(overrides, config.dynamic_broker)
    _check_thread_counts(config, changed)
    _check_listeners(config, changed)
    check_listener_changes(profile_of(config), config.listeners, changed.listeners)
    _check_public_bandwidth(config, changed)
    return changed


def _check_ignorable(name: str, text: str) -> None:
    unsupported = kafka_table.find(base_name(name) or name)
    if unsupported is not None and unsupported.rejects(text):
        raise ConfigError(name, f"{name}={text.strip()} cannot be ignored: {unsupported.reason}")


def _check_jaas(name: str, text: str) -> None:
    from kavka.config import jaas  # rarely needed

    try:
        jaas.parse_one(text)
    except jaas.JaasError as error:
        raise ConfigError(name, f"Cannot parse {name}: {error}") from None


def _is_static(name: str) -> bool:
    option = dynamic_option(name)
    return option is not None and option.dynamic is Dynamic.READ_ONLY


def _is_per_broker(name: str) -> bool:
    base = base_name(name)
    if base is not None:
        return base not in _CLUSTER_WIDE_PER_LISTENER
    option = BROKER_OPTIONS.get(name)
    return option is not None and option.dynamic is Dynamic.PER_BROKER


def _reject(names: Iterable[str], message: str) -> None:
    found = sorted(names)
    if found:
        raise ConfigError(found[0], f"{message}: Set({', '.join(found)})")


def steps_before(config: BrokerConfig, name: str, text: str) -> list[str]:
    """Return the values that a thread count must pass through to become ``text``."""
    if name not in _THREAD_COUNTS:
        return []
    count, wanted = config.get_int(name), BROKER_OPTIONS[name].parse(text)
    assert isinstance(wanted, int)
    steps = []
    while min(count, wanted) > 0 and not count // 2 <= wanted <= count * 2:
        count = count * 2 if wanted > count else count // 2
        steps.append(str(count))
    return steps


def _check_thread_counts(config: BrokerConfig, changed: BrokerConfig) -> None:
    for name in _THREAD_COUNTS:
        old, new = config.get_int(name), changed.get_int(name)
        if new == old:
            continue
        prefix = f"Dynamic thread count update validation failed for {name}={new}"
        if new <= 0:
            raise ConfigError(name, f"{prefix}, value should be at least 1")
        if new < old // 2:
            raise ConfigError(
                name, f"{prefix}, value should be at least half the current value {old}"
            )
        if new > old * 2:
            raise ConfigError(
                name, f"{prefix}, value should not be greater than double the current value {old}"
            )


def _check_public_bandwidth(config: BrokerConfig, changed: BrokerConfig) -> None:
    """Reject lowering the public bandwidth limit, if the broker's profile forbids that.

    A new value of 0 means unlimited, so it does not count as lowering the limit.
    """
    old, new = config.get_int(_PUBLIC_BANDWIDTH), changed.get_int(_PUBLIC_BANDWIDTH)
    lowered = 0 < new < old
    if lowered and not profile_of(config).allows_lower_bandwidth:
        raise ConfigError(
            _PUBLIC_BANDWIDTH,
            f"The {profile_of(config).name} profile does not allow lowering {_PUBLIC_BANDWIDTH} "
            f"from {old} to {new}",
        )


def _check_listeners(config: BrokerConfig, changed: BrokerConfig) -> None:
    """Raise ConfigError if ``changed`` alters a listener in a way that is unsafe at runtime.

    An open listener must keep its security protocol, because its existing clients would not
    understand a new protocol. The inter-broker listener must keep its address, because the other
    brokers look that address up only once.
    """
    before = {endpoint.name: endpoint.protocol for endpoint in config.listeners}
    for endpoint in changed.listeners:
        if before.get(endpoint.name, endpoint.protocol) != endpoint.protocol:
            raise ConfigError(
                "listener.security.protocol.map",
                f"Security protocol cannot be updated for existing listener {endpoint.name}",
            )
    if config.embedded:
        return
    name = config.inter_broker_listener
    for key, old, new in (
        ("listeners", config.listeners, changed.listeners),
        ("advertised.listeners", config.advertised_listeners, changed.advertised_listeners),
    ):
        if {each for each in old if each.name == name} ^ {
            each for each in new if each.name == name
        }:
            raise ConfigError(
                key,
                f"The address of the inter-broker listener {name} cannot be updated dynamically: "
                "change it in server.properties and restart the broker",
            )


def with_undo_advice(config: BrokerConfig, message: str) -> str:
    """Append to an error message how to delete the dynamic settings that it names, if any."""
    if _UNDO in message:
        return message
    words = {word.rstrip(".") for word in re.findall(r"[\w.-]+", message)}
    for entity, overrides in (
        (None, config.dynamic_broker),
        (DEFAULTS_ENTITY, config.dynamic_default),
    ):
        if names := sorted(name for name in overrides if {name, base_name(name)} & words):
            return (
                f"{message.rstrip('.')}. A dynamic setting overrides the configuration file. "
                f"To undo it, run: {undo_command(config, names, entity)}"
            )
    return message


def undo_command(config: BrokerConfig, names: Iterable[str], entity: str | None = None) -> str:
    """Return the command that deletes dynamic settings offline, by default this broker's own."""
    import shlex  # rarely needed

    node = config.get_int("broker.id")
    entity = entity or (
        "'brokers/*'" if config.embedded else f"brokers/{'ID' if node < 0 else node}"
    )
    return f"{_UNDO} {entity} {shlex.join(names)} --config FILE"
