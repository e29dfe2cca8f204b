"""Controlled shutdown: before a broker stops, it asks the controller to move its leaderships."""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from kavka.placement.machines import failure_units
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.messages.k07_controlled_shutdown import (
    ControlledShutdownRequest,
    ControlledShutdownResponse,
)
from kavka.protocol.topics import TopicPartition
from kavka.replication.controller.network_channel import newest_versions
from kavka.replication.membership import known_brokers
from kavka.replication.store.base import SessionEvent, StoreError
from kavka.runtime.loggers import get_logger
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.controller import Controller
    from kavka.replication.inbox.controller_inbox import FencingChannel
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.replication.store.base import MetadataStore

log = get_logger("kavka.cluster")

_PROPAGATION_SECONDS: Final = 2.0
# Longer than a ZooKeeper election, and well within the grace period of a Kubernetes pod.
_OUTAGE_SECONDS: Final = 10.0
_RETRIES: Final = "controlled.shutdown.max.retries"
_BACKOFF: Final = "controlled.shutdown.retry.backoff.ms"
# Errors after which controlled shutdown is retried.
_FAILURES: Final = (
    BrokerUnavailable,
    KafkaError,
    MalformedFrame,
    StoreError,
    OSError,
    TimeoutError,
)


class ControlledShutdown:
    """The broker's side of controlled shutdown, with the configured retries. Used once."""

    def __init__(
        self,
        config: "BrokerConfig",
        node_id: int,
        store: "MetadataStore",
        metadata: "MetadataCache",
        replicas: "ReplicaManager",
        controller: "Controller",
        peers: "Peers",
        fence: "FencingChannel",
    ) -> None:
        """Prepare the shutdown. ``fence`` supplies the broker epoch."""
        self._config = config
        self._node_id = node_id
        self._store = store
        self._metadata = metadata
        self._replicas = replicas
        self._controller = controller
        self._peers = peers
        self._fence = fence
        self._connected = asyncio.Event()  # set while ZooKeeper is connected
        self._connected.set()
        self._outage: asyncio.Timeout | None = None  # ends the attempts if ZooKeeper stays away
        self._bystanders: set[int] = set()  # brokers that are no reason to wait
        store.on_session_event(self._on_session)

    def _on_session(self, event: SessionEvent) -> None:
        if event is SessionEvent.CONNECTED:
            self._connected.set()
        else:
            self._connected.clear()
        self._time_outage()

    def _time_outage(self) -> None:
        """Start or stop the outage timeout, according to the state of the connection."""
        if self._outage is None or self._outage.expired():
            return
        if self._connected.is_set():
            self._outage.reschedule(None)
        elif self._outage.when() is None:
            self._outage.reschedule(asyncio.get_running_loop().time() + self._outage_seconds)

    async def run(self) -> None:
        """Move this broker's leaderships to other replicas, as far as possible."""
        config = self._config
        if not config.get_bool("controlled.shutdown.enable") or self._fence.broker_epoch < 0:
            return
        self._replicas.retire()
        try:
            async with asyncio.timeout(None) as self._outage:
                self._time_outage()
                await self._request_with_retries()
        except TimeoutError:
            log.warning("Controlled shutdown failed, stopping anyway: ZooKeeper cannot be reached")
        finally:
            self._outage = None

    async def _request_with_retries(self) -> None:
        config = self._config
        tries = 1 + config.get_int(_RETRIES)
        for number in range(tries):
            await self._connected.wait()  # the controller needs ZooKeeper to move leaderships
            controller_id = self._metadata.controller_id
            try:
                async with asyncio.timeout(config.get_int("controller.socket.timeout.ms") / 1000):
                    remaining = await self._request_shutdown()
            except _FAILURES as error:
                log.warning(
                    "Controlled shutdown failed attempt=%d max_attempts=%d error=%s",
                    number + 1,
                    tries,
                    str(error) or type(error).__name__,
                )
            else:
                if not remaining:
                    log.info("Controlled shutdown succeeded")
                    return
                log.warning(
                    "Controlled shutdown found no other eligible leader for some partitions "
                    "attempt=%d max_attempts=%d partitions=%d",
                    number + 1,
                    tries,
                    len(remaining),
                )
                with contextlib.suppress(StoreError):
                    self._bystanders = await self._find_bystanders(remaining)
            if self._alone:
                break
            if number + 1 < tries and self._connected.is_set():
                await self._before_next_try(controller_id)
        log.warning("Controlled shutdown failed to move all leaderships, stopping anyway")

    async def _find_bystanders(self, remaining: list[TopicPartition]) -> set[int]:
        """Return the brokers of this machine that have no replica of these partitions.

        While other machines run, a replica that is down is probably restarting, and worth the wait.
        """
        known = await known_brokers.read(self._store)
        units = failure_units({broker: each.machine for broker, each in known.items()})
        states = (self._metadata.partition(*tp) for tp in remaining)
        replicas = {each for state in states if state for each in state.replicas}
        return {each for each in units if units[each] == units.get(self._node_id)} - replicas

    @property
    def _alone(self) -> bool:
        """Whether no other broker is alive, except for bystanders."""
        return not self._metadata.brokers.keys() - {self._node_id} - self._bystanders

    @property
    def _backoff(self) -> float:
        """The delay between attempts, in seconds."""
        return self._config.get_int(_BACKOFF) / 1000

    @property
    def _outage_seconds(self) -> float:
        """The longest wait for ZooKeeper to return."""
        if self._alone:
            return self._backoff
        if self._config.is_set(_RETRIES) or self._config.is_set(_BACKOFF):
            return (1 + self._config.get_int(_RETRIES)) * self._backoff
        return _OUTAGE_SECONDS

    async def _before_next_try(self, controller_id: int) -> None:
        """Wait for the backoff, or until the controller changes or this broker is alone."""
        metadata = self._metadata
        await metadata.wait_until(
            lambda: metadata.controller_id != controller_id or self._alone, self._backoff
        )

    async def _request_shutdown(self) -> list[TopicPartition]:
        """Send a ControlledShutdown request; return the partitions that this broker still leads."""
        controller_id, epoch = self._metadata.controller_id, self._fence.broker_epoch
        if self._controller.active:
            remaining = await self._controller.controlled_shutdown(self._node_id, epoch)
            # The other brokers must receive the new leaders before this controller stops.
            # a broker that is also stopping may not respond
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_PROPAGATION_SECONDS):
                    await self._controller.wait_for_responses()
            return remaining
        address = self._peers.address(self._metadata, controller_id)
        if address is None:
            raise BrokerUnavailable(f"the address of controller {controller_id} is unknown")
        client = await self._peers.connect(address)
        try:
            versions = self._peers.fixed_versions or await newest_versions(client)
            request = ControlledShutdownRequest(broker_id=self._node_id, broker_epoch=epoch)
            response = await client.send(request, ControlledShutdownResponse, versions[7])
        finally:
            client.close()
        if response.error_code != ErrorCode.NONE:
            raise KafkaError(ErrorCode(response.error_code), "the controller rejected the request")
        return [
            TopicPartition(each.topic_name, each.partition_index)
            for each in response.remaining_partitions
        ]
