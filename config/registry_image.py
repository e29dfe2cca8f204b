"""Settings for a container that replaces Confluent's schema registry image.

Only a broker can run the registry, so the container runs a standalone broker that nothing else can
reach. The schemas are stored there, not in the cluster that the variables name. Its start is
checked against that cluster, in ``kavka.cli.machine.registry_check``.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from kavka.config import variables
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.config.option import ConfigError
from kavka.config.options import Setting

SERVICE_NAMES: Final = "@services"
"""The entry of ``management.hosts`` with which the registry accepts containers' usual names."""

_PREFIX: Final = "SCHEMA_REGISTRY_"
_STORE_PREFIX: Final = "SCHEMA_REGISTRY_KAFKASTORE_"
_LISTENERS: Final = "SCHEMA_REGISTRY_LISTENERS"
_HOST_NAME: Final = "SCHEMA_REGISTRY_HOST_NAME"
_AUTHENTICATION: Final = "SCHEMA_REGISTRY_AUTHENTICATION_METHOD"
_LEVEL: Final = "schema.registry.compatibility.level"
_SECURITY_PLUGINS: Final = (
    "SCHEMA_REGISTRY_CONFLUENT_SCHEMA_REGISTRY_AUTHORIZER_CLASS",
    "SCHEMA_REGISTRY_REST_SERVLET_INITIALIZOR_CLASSES",
)
# Of two variables for one setting, the later one wins, as in Confluent's registry.
_SETTINGS: Final = {
    "SCHEMA_REGISTRY_SCHEMA_COMPATIBILITY_LEVEL": _LEVEL,
    "SCHEMA_REGISTRY_AVRO_COMPATIBILITY_LEVEL": _LEVEL,
    "SCHEMA_REGISTRY_ACCESS_CONTROL_ALLOW_ORIGIN": "schema.registry.access.control.allow.origin",
    "SCHEMA_REGISTRY_ACCESS_CONTROL_ALLOW_METHODS": "schema.registry.access.control.allow.methods",
    "SCHEMA_REGISTRY_ACCESS_CONTROL_ALLOW_HEADERS": "schema.registry.access.control.allow.headers",
}
_STORE_CONNECTION: Final = ("bootstrap.servers", "topic", "security.protocol", "ssl.", "sasl.")
_LISTENER: Final = re.compile(r"http://([^,/]*:\d+)/?")
_ORIGIN: Final = "default of a container that replaces a schema registry"


def is_replaced(environment: Mapping[str, str]) -> bool:
    """Return whether ``environment`` was written for Confluent's schema registry image."""
    return any(variable.startswith(_STORE_PREFIX) for variable in environment)


def store_properties(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the client properties of the registry's cluster, and the ``topic`` of its schemas."""
    return {
        name: value
        for variable, value in environment.items()
        if (name := _store_property(variable)) is not None
    }


def _store_property(variable: str) -> str | None:
    name = variables.setting_name(variable.removeprefix(_STORE_PREFIX))
    is_used = variable.startswith(_STORE_PREFIX) and name.startswith(_STORE_CONNECTION)
    return name if is_used and not name.startswith("topic.") else None


def read(environment: Mapping[str, str]) -> tuple[tuple[Setting, ...], tuple[str, ...]]:
    """Return the settings and the warnings. Raises ConfigError if security would be lost."""
    listener = _LISTENER.fullmatch(environment.get(_LISTENERS, "").strip() or "http://:8081")
    if listener is None:
        raise _needs_broker(_LISTENERS, "one http:// address")
    if environment.get(_AUTHENTICATION, "NONE").upper() not in ("NONE", ""):
        raise _needs_broker(_AUTHENTICATION, "NONE")
    if plugin := next(filter(environment.get, _SECURITY_PLUGINS), None):
        raise _needs_broker(plugin, "empty")
    hosts = (SERVICE_NAMES, "schema-registry", environment.get(_HOST_NAME))
    values = {
        "listeners": "PLAINTEXT://127.0.0.1:0",
        "advertised.listeners": "PLAINTEXT://127.0.0.1:0",
        "management.listener": "",
        "management.hosts": ",".join(filter(None, hosts)),
        "schema.registry.anonymous.access": "true",
    }
    settings = (
        *(Setting(name, value, _ORIGIN) for name, value in values.items()),
        Setting(SCHEMA_REGISTRY_SETTING, listener[1], variables.origin(_LISTENERS)),
        *_translated(environment),
    )
    ignored = sorted(
        variable
        for variable in environment
        if variable.startswith(_PREFIX)
        and variable not in (_LISTENERS, _HOST_NAME, *_SETTINGS)
        and _store_property(variable) is None
    )
    warnings = [
        "WARNING: this schema registry keeps its schemas in this container's data directory, not "
        "in Kafka. Mount a volume at /var/lib/kavka to keep them, or run the registry in the "
        "broker's container with --schema-registry",
    ]
    if ignored:
        warnings.append(f"Ignoring variables for Confluent's schema registry: {', '.join(ignored)}")
    return settings, tuple(warnings)


def _translated(environment: Mapping[str, str]) -> Iterator[Setting]:
    for variable, name in _SETTINGS.items():
        if value := environment.get(variable, "").strip():
            value = value.upper() if name == _LEVEL else value
            yield Setting(name, value, variables.origin(variable))


def _needs_broker(variable: str, allowed: str) -> ConfigError:
    return ConfigError(
        SCHEMA_REGISTRY_SETTING,
        f"{variable} must be {allowed}. For TLS or authentication, run the registry in the "
        "broker's container with --schema-registry",
    )
