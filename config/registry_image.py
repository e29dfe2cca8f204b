"""Settings for a container that replaces Confluent's schema registry image.

Only a broker can run the registry, so the container runs a standalone broker that nothing else can
reach. The schemas are stored there, not in the cluster that the variables name.
"""

import re
from collections.abc import Mapping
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
_SECURITY_PLUGINS: Final = (
    "SCHEMA_REGISTRY_CONFLUENT_SCHEMA_REGISTRY_AUTHORIZER_CLASS",
    "SCHEMA_REGISTRY_REST_SERVLET_INITIALIZOR_CLASSES",
)
_LISTENER: Final = re.compile(r"http://([^,/]*:\d+)/?")
_ORIGIN: Final = "default of a container that replaces a schema registry"


def is_replaced(environment: Mapping[str, str]) -> bool:
    """Return whether ``environment`` was written for Confluent's schema registry image."""
    return any(variable.startswith(_STORE_PREFIX) for variable in environment)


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
    )
    ignored = sorted(
        variable
        for variable in environment
        if variable.startswith(_PREFIX) and variable not in (_LISTENERS, _HOST_NAME)
    )
    return settings, (
        "WARNING: this schema registry keeps its schemas in this container's data directory, not "
        "in Kafka. Mount a volume at /var/lib/kavka to keep them, or run the registry in the "
        "broker's container with --schema-registry",
        f"Ignoring variables for Confluent's schema registry: {', '.join(ignored)}",
    )


def _needs_broker(variable: str, allowed: str) -> ConfigError:
    return ConfigError(
        SCHEMA_REGISTRY_SETTING,
        f"{variable} must be {allowed}. For TLS or authentication, run the registry in the "
        "broker's container with --schema-registry",
    )
