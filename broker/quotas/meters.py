"""The limits and usage of one type of client quota (Kafka's ``ClientQuotaManager``)."""

from collections.abc import Callable
from typing import Final

from kavka.broker.quotas.entities import ClientEntity, candidates
from kavka.broker.quotas.usage import QuotaUsage, QuotaWindow, UsageTable
from kavka.replication.znodes import sanitize
from kavka.runtime.name_cache import NameCache, ShortKey, short_key

_CLIENTS_CACHED_MAX: Final = 10_000


class Meter[C]:
    """A client's quota limit and its usage so far.

    Clients that share a quota, such as all clients of one user, also share the usage.
    """

    __slots__ = ("limit", "usage")

    def __init__(self, usage: QuotaUsage[C], limit: float) -> None:
        self.usage = usage
        self.limit = limit


class ClientQuota[C]:
    """The limits of one quota type by entity, and the usage recorded against those limits.

    ``limit_by_default`` applies to clients that have no quota of their own; None means no limit.
    ``make`` takes the current time and returns a new usage counter.
    """

    def __init__(
        self, make: Callable[[float], C], window: QuotaWindow, limit_by_default: float | None = None
    ) -> None:
        self.limits: dict[ClientEntity, float] = {}
        self._default = limit_by_default
        self._usage: UsageTable[tuple[ShortKey, ShortKey], C] = UsageTable(make, window)
        self._generation = 0
        self._meters: NameCache[tuple[str, str], Meter[C] | None] = NameCache(_CLIENTS_CACHED_MAX)

    @property
    def has_limits(self) -> bool:
        return bool(self.limits) or self._default is not None

    def set(self, entity: ClientEntity, limit: float | None) -> None:
        """Set an entity's limit, or remove it for None. Recorded usage is kept."""
        if limit is None:
            self.limits.pop(entity, None)
        else:
            self.limits[entity] = limit
        self._meters.clear()

    def meter(self, principal: str, client_id: str, now: float) -> Meter[C] | None:
        """Return a client's limit and usage, or None if the client has no limit.

        ``principal`` has the form ``User:name``.
        """
        try:
            meter = self._meters[principal, client_id]
        except KeyError:
            meter = self._find(principal, client_id, now)
        if meter is not None:
            meter.usage.last_used = now
        return meter

    def _find(self, principal: str, client_id: str, now: float) -> Meter[C] | None:
        meter = self._resolve(sanitize(principal.partition(":")[2]), sanitize(client_id), now)
        if self._usage.generation != self._generation:
            self._generation = self._usage.generation
            self._meters.clear()
        return self._meters.remember((principal, client_id), meter)

    def _resolve(self, user: str, client_id: str, now: float) -> Meter[C] | None:
        pairs = candidates(user, client_id)
        for entity, key in pairs:
            limit = self.limits.get(entity)
            if limit is not None:
                return Meter(self._usage_of(key, now), limit)
        if self._default is None:
            return None
        return Meter(self._usage_of(pairs[-1][1], now), self._default)

    def _usage_of(self, entity: ClientEntity, now: float) -> QuotaUsage[C]:
        key = short_key(entity.user), short_key(entity.client_id)
        return self._usage.find(key, now)
