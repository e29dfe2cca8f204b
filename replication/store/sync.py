"""Waiting for this broker's ZooKeeper server to catch up with its ensemble."""

from kavka.replication.store.base import ANY_VERSION, Check, MetadataStore, MultiFailed


async def sync(store: MetadataStore, existing_path: str) -> None:
    """Wait until reads show all earlier writes of other brokers. Raises StoreError.

    A server responds to a transaction only when it has caught up.
    """
    try:
        await store.multi([Check(existing_path, ANY_VERSION)])
    except MultiFailed as failure:
        raise failure.error from None
