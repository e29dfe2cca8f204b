"""Replication throttling (KIP-73), which keeps reassignments from starving clients.

A topic's ``leader.replication.throttled.replicas`` and ``follower.replication.throttled.replicas``
list the replicas that are throttled on the sending and the fetching side. The broker's
``*.replication.throttled.rate`` limits their combined bytes per second. In-sync replicas are not
throttled. Without a rate, callers skip the throttle entirely.

Each transfer is paid for with a pause of its size divided by the rate, so the data moves evenly.
Unused time counts for at most one window (``replication.quota.window.size.seconds``) or one fetch
wait. A pause lasts at most ``replication.quota.window.num`` windows, after which Kafka has
forgotten a transfer too.
"""

import math
from typing import Final, Literal

from kavka.config.broker import BrokerConfig
from kavka.replication.partitions.partition import Partition
from kavka.runtime.clock import Clock

UNLIMITED: Final = 2**63 - 1
ALL: Final = "*"

Side = Literal["leader", "follower"]


class ReplicationThrottle:
    """A broker's replication throttle (Kafka's ``ReplicationQuotaManager``).

    A broker has one throttle for the data that it sends as leader, and one for the data that it
    fetches as follower.
    """

    __slots__ = (
        "_clock",
        "_credit",
        "_longest",
        "_name",
        "_node_id",
        "_resume_at",
        "_settings",
        "_side",
        "is_on",
        "limit",
    )

    def __init__(self, side: Side, settings: BrokerConfig, node_id: int, clock: Clock) -> None:
        self._side = side
        self._name = f"{side}.replication.throttled.rate"
        self._settings = settings
        self._node_id = node_id
        self._clock = clock
        window = settings.get_int("replication.quota.window.size.seconds")
        # A follower that got nothing asks again only after its fetch wait, and must not lose it.
        self._credit = max(window, settings.get_int("replica.fetch.wait.max.ms") / 1000)
        self._longest = window * settings.get_int("replication.quota.window.num")
        self.limit = 0
        self.is_on = False
        """Whether a rate is configured."""
        self._read_limit()
        settings.on_change((self._name,), lambda _: self._read_limit())

    def _read_limit(self) -> None:
        self.limit = self._settings.get_int(self._name)
        self.is_on = self.limit < UNLIMITED
        self._resume_at = -math.inf  # a pause at the old rate ends

    def covers(self, partition: Partition) -> bool:
        """Return whether this broker's replica of the partition is listed as throttled."""
        if not self.is_on:
            return False
        config = partition.log.config
        replicas = (
            config.leader_replication_throttled_replicas
            if self._side == "leader"
            else config.follower_replication_throttled_replicas
        )
        if not replicas:
            return False
        return ALL in replicas or f"{partition.index}:{self._node_id}" in replicas

    def record(self, size: int) -> None:
        """Record bytes sent or fetched for a throttled replica."""
        now = self._clock.monotonic()
        paid_at = max(self._resume_at, now - self._credit) + size / max(self.limit, 1)
        self._resume_at = min(paid_at, now + self._longest)

    @property
    def is_exceeded(self) -> bool:
        """Whether the rate is above the limit, so that throttled replicas must wait."""
        return self._resume_at > self._clock.monotonic()

    @property
    def wait(self) -> float:
        """The number of seconds until the rate is back within the limit."""
        return max(self._resume_at - self._clock.monotonic(), 0.0)
