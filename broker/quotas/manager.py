"""The manager that keeps the quotas in sync with the metadata store and the broker config.

Every broker loads this module, so it imports the throttling code only when the first quota is set.
Until then ``broker.quotas`` is None and quotas add no cost to requests.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.quotas.entities import (
    CLIENT_QUOTAS,
    CONNECTION_CREATION_RATE,
    client_entity,
    parse_limit,
)
from kavka.broker.quotas.shares import LimitShare
from kavka.config.flavours import flavour_of
from kavka.config.profiles import PUBLIC
from kavka.replication.partitions.partition import DEBUGGING_REPLICA_ID
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.network.admission import Admission
    from kavka.broker.quotas.quotas import Quotas
    from kavka.broker.quotas.rates import ConnectionRates
    from kavka.broker.quotas.usage import QuotaWindow
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.override_store import OverrideStore
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.znodes import EntityType
    from kavka.runtime.clock import Clock

log = get_logger("kavka.quotas")

_UNLIMITED: Final = 2**63 - 1
_BANDWIDTH_SETTINGS: Final = (
    "instance.flavour",
    "instance.bandwidth.bytes",
    "public.bandwidth.mbits",
)


class QuotaManager:
    """The owner of the broker's ``Quotas`` object.

    The manager must be created before ``store`` loads its configs, or it would miss the quotas that
    already exist.
    """

    def __init__(
        self,
        config: "BrokerConfig",
        clock: "Clock",
        node_id: int,
        metadata: "MetadataCache",
        store: "OverrideStore",
    ) -> None:
        self._publish: Callable[[Quotas | None], None] = lambda quotas: None
        self._config = config
        self._clock = clock
        self._node_id = node_id
        self._metadata = metadata
        self._share = LimitShare(metadata, node_id)
        self._quotas: Quotas | None = None
        self._connections: ConnectionRates | None = None
        self._admission: Admission | None = None
        self.invalid: set[tuple[str, str]] = set()
        """The entity and name of each stored quota that is ignored."""
        for entity_type in ("users", "clients"):
            store.subscribe(entity_type, self._client_subscriber(entity_type))
        store.subscribe("ips", self._address_changed)
        self._config.on_change(_BANDWIDTH_SETTINGS, self._bandwidth_changed)
        if self._defaults() != (None, None):
            self._get_or_create()
        self._bandwidth_changed(frozenset())

    def publish_to(self, publish: "Callable[[Quotas | None], None]") -> None:
        """Call ``publish`` now and after each change, with the quotas or None if none is set."""
        self._publish = publish
        self._attach()

    def limit_connections(self, admission: "Admission") -> None:
        """Make ``admission`` enforce this broker's share of the connections, and rate quotas."""
        self._admission = admission
        admission.share_divisor = self._share.divisor
        if self._connections is not None:
            admission.rate = self._connections.admit

    # -- quotas from the store ------------------------------------------------------------------

    def _client_subscriber(
        self, entity_type: "EntityType"
    ) -> "Callable[[str, Mapping[str, str]], None]":
        def changed(name: str, overrides: Mapping[str, str]) -> None:
            limits = {key: overrides[key] for key in CLIENT_QUOTAS if key in overrides}
            if not limits and self._quotas is None:
                return
            entity = client_entity(entity_type, name)
            if entity is None:
                log.error(
                    "Ignored quotas of an unknown entity type entity=%s/%s", entity_type, name
                )
                return
            quotas = self._get_or_create()
            for key in CLIENT_QUOTAS:
                quotas.set(entity, key, self._limit(f"{entity_type}/{name}", key, limits))
            self._attach()

        return changed

    def _address_changed(self, name: str, overrides: Mapping[str, str]) -> None:
        if CONNECTION_CREATION_RATE not in overrides and self._connections is None:
            return
        if self._connections is None:
            from kavka.broker.quotas.rates import ConnectionRates

            self._connections = ConnectionRates(self._window(), self._clock)
            if self._admission is not None:
                self._admission.rate = self._connections.admit
        limit = self._limit(f"ips/{name}", CONNECTION_CREATION_RATE, overrides)
        self._connections.set(name, limit)

    def _limit(self, entity: str, key: str, overrides: Mapping[str, str]) -> float | None:
        self.invalid.discard((entity, key))
        text = overrides.get(key)
        if text is None:
            return None
        limit = parse_limit(text)
        if limit is None:
            log.error("Ignored a quota that is not a number entity=%s quota=%s", entity, key)
            self.invalid.add((entity, key))
        return limit

    # -- limits from the broker config ----------------------------------------------------------

    def _bandwidth_changed(self, names: frozenset[str]) -> None:
        rates = bandwidths(self._config, 1)
        if rates == (None, None):
            if self._quotas is not None:
                self._quotas.instance = None
        else:
            from kavka.broker.quotas.bandwidth import InstanceBandwidth

            self._get_or_create().instance = InstanceBandwidth(self.bandwidths, PUBLIC)
        self._attach()

    def bandwidths(self) -> tuple[float | None, float | None]:
        """Return this broker's total and public bandwidth limits."""
        return bandwidths(self._config, self._share.divisor())

    def _defaults(self) -> tuple[float | None, float | None]:
        producer = self._config.get_int("quota.producer.default")
        consumer = self._config.get_int("quota.consumer.default")
        return (
            producer if producer != _UNLIMITED else None,
            consumer if consumer != _UNLIMITED else None,
        )

    def _window(self) -> "QuotaWindow":
        from kavka.broker.quotas.usage import QuotaWindow

        return QuotaWindow(
            self._config.get_int("quota.window.num"),
            self._config.get_int("quota.window.size.seconds"),
        )

    # -- the Quotas object ----------------------------------------------------------------------

    def _get_or_create(self) -> "Quotas":
        if self._quotas is None:
            from kavka.broker.quotas.quotas import Quotas

            producer, consumer = self._defaults()
            burst = self._config.get_float("quota.burst.seconds")
            self._quotas = Quotas(
                self._clock,
                self._window(),
                burst=burst if burst >= 0 else None,
                is_replica=self._is_replica,
                producer_default=producer,
                consumer_default=consumer,
            )
        return self._quotas

    def _is_replica(self, broker_id: int) -> bool:
        if broker_id == DEBUGGING_REPLICA_ID:  # a repair does not name its broker
            return len(self._metadata.brokers) > 1
        return broker_id in self._metadata.brokers and broker_id != self._node_id

    def _attach(self) -> None:
        quotas = self._quotas
        self._publish(quotas if quotas is not None and quotas.has_limits else None)


def bandwidths(config: "BrokerConfig", brokers: float) -> tuple[float | None, float | None]:
    """Return one broker's total and public bandwidth limits, if ``brokers`` share them equally.

    Both are in bytes per second, and apply to each direction separately. None means no limit.
    """
    brokers = max(brokers, 1)
    whole: float | None = config.get_int("instance.bandwidth.bytes") or None
    if whole is None:
        flavour = flavour_of(config)
        whole = None if flavour is None else flavour.bytes_per_second_of(brokers)
    public = config.get_int("public.bandwidth.mbits") * 1_000_000 / 8 / brokers
    return whole, public or None
