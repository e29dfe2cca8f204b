"""The parts of the broker that this package uses."""

from typing import TYPE_CHECKING, Protocol

from kavka.broker.requests.request import RequestServices
from kavka.broker.security.authorization import AuthorizerProvider

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.broker.fetch.waiting import WaitingFetches
    from kavka.broker.group_configs import GroupConfigs
    from kavka.broker.requests.conversions import Conversions
    from kavka.broker.share.state.model import Persister
    from kavka.config.broker import BrokerConfig
    from kavka.replication.controller.controller import Controller
    from kavka.replication.partitions.purgatory import Purgatory
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.storage.manager import LogManager


class ShareFetchServices(RequestServices, AuthorizerProvider, Protocol):
    """The parts of the broker that share partitions and ShareFetch requests use."""

    config: "BrokerConfig"
    controller: "Controller"
    conversions: "Conversions"
    logs: "LogManager"
    missed_offsets: dict[tuple[str, int], int]
    node_id: int
    peers: "Peers | None"
    purgatory: "Purgatory"
    replicas: "ReplicaManager"
    waiting_fetches: "WaitingFetches"

    @property
    def group_configs(self) -> "GroupConfigs": ...

    @property
    def share_persister(self) -> "Persister": ...
