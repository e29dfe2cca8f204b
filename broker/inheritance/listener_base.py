"""The stored base of a broker's listener overrides: see :mod:`kavka.config.listener_overrides`."""

from collections.abc import Mapping
from contextlib import suppress

from kavka.config import listener_overrides
from kavka.config.broker import BrokerConfig
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NodeExists, NoNode


async def read(store: MetadataStore, broker_id: int) -> dict[str, str] | None:
    """Return the base, or None if the overrides replace the file's listeners. Raises StoreError."""
    try:
        data, _ = await store.get(_path(broker_id))
        return znodes.decode_config(_path(broker_id), data) or None
    except NoNode, znodes.BadNode:
        return None


async def write(store: MetadataStore, broker_id: int, base: Mapping[str, str] | None) -> None:
    """Store the base, or delete it if ``base`` is None. Raises StoreError."""
    if base is None:
        with suppress(NoNode):
            await store.delete(_path(broker_id))
        return
    for path in (znodes.LISTENER_BASES, _path(broker_id)):
        with suppress(NodeExists):
            await store.create(path)
    await store.set(_path(broker_id), znodes.encode_config(base))


async def record(
    store: MetadataStore, broker_id: int, config: BrokerConfig, overrides: Mapping[str, str]
) -> None:
    """Record whether new listener ``overrides`` only add to the file. Raises StoreError."""
    file = listener_overrides.file_values(config)
    follows_file = listener_overrides.extends(overrides, file)
    await write(store, broker_id, file if follows_file else None)


def _path(broker_id: int) -> str:
    return f"{znodes.LISTENER_BASES}/{broker_id}"
