"""The brokers that belong to the cluster, including those that are down.

A registration under ``/brokers/ids`` ends with its broker's session. The controller keeps a
persistent copy of each, the counterpart of a fenced broker's registration in KRaft. New partitions
may get replicas on such a broker until UnregisterBroker removes the copy.

A controller of 0.7.0 or later names the broker's machine in every copy.
"""

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.znodes import BadNode, Registration
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import gather_in_batches

log = get_logger("kavka.controller")


async def read(store: MetadataStore) -> dict[int, Registration]:
    """Return the last registration of every known broker, by id. Raises StoreError."""
    ids = sorted(map(int, filter(str.isdecimal, await store.children(znodes.KNOWN_BROKERS))))
    paths = [znodes.known_broker_path(broker_id) for broker_id in ids]
    known: dict[int, Registration] = {}
    nodes = await gather_in_batches(store.get, paths)
    for broker_id, path, node in zip(ids, paths, nodes, strict=True):
        try:
            if isinstance(node, BaseException):
                raise node
            known[broker_id] = znodes.decode_registration(path, node[0])
        except NoNode, BadNode:
            continue  # just unregistered, or invalid until the broker's next start rewrites it
    return known


async def unregister(store: MetadataStore, broker_id: int) -> None:
    """Unregister a broker that is down. Its replicas stay assigned until they are reassigned.

    Raises StoreError, and KafkaError if the broker is running or unknown.
    """
    if await store.exists(znodes.broker_path(broker_id)) is not None:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Broker {broker_id} is running: stop it before you unregister it.",
        )
    try:
        await store.delete(znodes.known_broker_path(broker_id))
    except NoNode:
        raise KafkaError(
            ErrorCode.BROKER_ID_NOT_REGISTERED, f"Broker {broker_id} is not registered."
        ) from None
    log.info("Broker was unregistered broker=%d", broker_id)
