"""The ids, ports and log directories of the brokers that ``brokers.per.machine`` runs.

The first broker has the settings as they were written. Each further one adds
``brokers.per.machine.step`` to the id and to every port of the one before.
"""

import os
from collections.abc import Sequence
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING, Endpoint
from kavka.config.option import ConfigError
from kavka.config.volumes import SIBLINGS_DIRECTORY
from kavka.runtime.addresses import split_address

COUNT: Final = "brokers.per.machine"
STEP: Final = "brokers.per.machine.step"
COUNT_MAX: Final = 32
_MEMORY_PER_BROKER: Final = 512 << 20  # with full buffers, a running compaction and some page cache
_HTTP_LISTENERS: Final = ("management.listener", SCHEMA_REGISTRY_SETTING)
_ADVERTISED: Final = ("advertised.listeners", "advertised.host.name", "advertised.port")


def automatic_count(cores: float, memory: int = -1) -> int:
    """Return the brokers for ``auto``, which leaves a quarter of the cores to other work.

    ``memory`` is in bytes, and negative if it is unknown.
    """
    count = int(cores * 3 / 4)
    if memory >= 0:
        count = min(count, memory // _MEMORY_PER_BROKER)
    return min(max(count, 1), COUNT_MAX)


def running_count(config: BrokerConfig) -> int:
    """Return how many brokers run with a broker that has this configuration, including itself."""
    count = config.get_str(COUNT)
    return 1 if count == "auto" else int(count)  # a supervisor would have replaced "auto"


def is_first_of_several(config: BrokerConfig) -> bool:
    """Return whether a running broker is its machine's first, and has further ones."""
    parent = os.path.basename(os.path.dirname(config.log_dirs[0]))
    return running_count(config) > 1 and parent != SIBLINGS_DIRECTORY


def broker_ids(config: BrokerConfig, first_id: int, count: int | None = None) -> list[int]:
    """Return the ids of ``count`` brokers, by default of all that run on the machine."""
    count = int(config.get_str(COUNT)) if count is None else count
    return [first_id + index * config.get_int(STEP) for index in range(count)]


def derive(config: BrokerConfig, first_id: int, count: int) -> list[BrokerConfig]:
    """Return the configuration of each broker. Raises ConfigError if their ports clash."""
    shared = {**config.static, COUNT: str(count)}
    configs = [BrokerConfig(shared)]
    configs[0].image_defaults = config.image_defaults
    for broker_id in broker_ids(config, first_id, count)[1:]:
        offset = broker_id - first_id
        directories = (
            os.path.join(each, SIBLINGS_DIRECTORY, str(broker_id)) for each in config.log_dirs
        )
        own = {
            "broker.id": str(broker_id),
            "broker.id.generation.enable": "false",  # allows ids above reserved.broker.max.id
            "log.dirs": ",".join(directories),
            "listeners": _shifted(config.listeners, offset),
            **dict.fromkeys(_HTTP_LISTENERS, ""),
        }
        if any(map(config.is_set, _ADVERTISED)):
            own["advertised.listeners"] = _shifted(config.advertised_listeners, offset)
        try:
            configs.append(BrokerConfig(shared | own))
        except ConfigError as error:
            raise ConfigError(STEP, f"Broker {broker_id}: {error}; lower {STEP}") from None
    _require_distinct_ports(dict(zip(broker_ids(config, first_id, count), configs, strict=True)))
    return configs


def _shifted(endpoints: Sequence[Endpoint], offset: int) -> str:
    """Return a ``listeners`` value with ``offset`` added to each port, except to port 0."""
    return ",".join(str(e._replace(port=e.port and e.port + offset)) for e in endpoints)


def _require_distinct_ports(configs: dict[int, BrokerConfig]) -> None:
    users: dict[tuple[str, int], tuple[int, str]] = {}
    for broker_id, config in configs.items():
        ports = [("port", e.port, f"listener {e.name}") for e in config.listeners]
        ports += [("advertised port", e.port, e.name) for e in config.advertised_listeners]
        for name in filter(config.get_str, _HTTP_LISTENERS):
            _, http_port = split_address(config.get_str(name))
            ports.append(("port", int(http_port), name))
        for kind, port, use in ports:
            other, its_use = users.setdefault((kind, port), (broker_id, use))
            if port and other != broker_id:
                raise ConfigError(
                    STEP,
                    f"{use} of broker {broker_id} and {its_use} of broker {other} would both "
                    f"have {kind} {port}: choose another {STEP} than {config.get_int(STEP)}",
                )
