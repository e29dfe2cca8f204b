"""Access to the cluster for metrics and alarms, which must outlast the console's own broker."""

from kavka.client.connection import ClusterClient
from kavka.management.forwarding import BrokerPool
from kavka.protocol.schema import Message
from kavka.wire_client import BrokerAddress


class AnyBroker:
    """A ``RequestSender`` that uses another broker while the console's own does not respond.

    Requests have the console's own privileges, as with :meth:`BrokerPool.send`.
    """

    def __init__(self, brokers: BrokerPool) -> None:
        self.own = brokers.own
        self._brokers = brokers

    async def send[R: Message](
        self, request: Message, response_type: type[R], broker: int | None = None
    ) -> R:
        """Send a request, by default to any broker. Raises BrokerUnavailable and KafkaError."""
        if broker is None:
            broker = (await self._choose()).node_id
        return await self._brokers.send(request, response_type, broker)

    def cluster(self) -> ClusterClient:
        """Return a cluster client that chooses brokers in the same way."""
        return ClusterClient(
            [],
            lambda address: self._brokers.connect(address.node_id),
            is_responsive=self._is_responsive,
            choose_broker=self._choose,
        )

    async def _is_responsive(self, broker: int) -> bool:
        if broker == self.own.broker_id and not self._brokers.others:
            return True  # there is no alternative to waiting for it
        return await self._brokers.liveness.is_responsive(broker)

    async def _choose(self) -> BrokerAddress:
        own = BrokerAddress(self.own.broker_id, "localhost", 0)
        for each in (own, *self._brokers.others):
            if await self._is_responsive(each.node_id):
                await self._brokers.try_refresh(each.node_id)
                return each
        return own
