"""For each loss in ``losses.py``, the changes that take its fix out of the brokers again."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from kavka.broker import startup
from kavka.broker.config_admin import ConfigAdmin
from kavka.broker.fetch import reader
from kavka.broker.groups.deletion_markers import MarkerReader
from kavka.broker.groups.offsets.committed import GroupOffsets
from kavka.broker.transactions.transaction import Transaction
from kavka.replication import deleted_epochs
from kavka.replication.controller import producer_ids
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.controller.stale_replicas import StaleReplicas
from kavka.replication.metadata import MetadataCache
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.replication.store.base import ANY_VERSION
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.loading.witnesses import Witnesses
from kavka.storage.log.compaction_bounds import StoredBounds
from kavka.storage.producers.state import ProducerState
from tests.simulator.explorer.losses import LOSSES
from tests.simulator.mutants import Mutant, broken


def _returns(value: object) -> Callable[[Any], Any]:
    return lambda before: lambda *_, **__: value


def _resolves_to(value: object) -> Callable[[Any], Any]:
    async def replacement(*_: object) -> object:
        return value

    return lambda before: replacement


def _orders_only_for_dead_brokers(before: Any) -> Any:
    def add(self: StaleReplicas, replicas: Any, topics: Any) -> Any:
        return before(self, [each for each in replicas if self.can_defer(each[0])], topics)

    return add


def _configs_by_name(before: Any) -> Any:
    def load(self: OverrideStore, topic_ids: dict[str, bytes]) -> Any:
        return before(self, {k: v for k, v in topic_ids.items() if not self.is_topic_cached(k)})

    return load


def _forgets_configs_by_name(before: Any) -> Any:
    def subscribe(self: MetadataCache, listener: Any) -> None:
        def forget_unless_recreated(topic: str, topic_id: bytes) -> None:
            if topic not in self.topics:
                listener(topic, topic_id)

        is_for_configs = isinstance(getattr(listener, "__self__", None), OverrideStore)
        before(self, forget_unless_recreated if is_for_configs else listener)

    return subscribe


def _only_markers(before: Any) -> Any:
    return lambda self, deletions, is_deleted: before(self, deletions, lambda _: False)


def _never_compacted(before: Any) -> Any:
    return lambda *arguments, **options: before(*arguments, **options | {"may_be_compacted": False})


def _any_version(before: Any) -> Any:
    async def read(*arguments: Any) -> Any:
        overrides, _ = await before(*arguments)
        return overrides, ANY_VERSION

    return read


def _without_turns(before: Any) -> Any:
    def change(self: ConfigAdmin, *arguments: Any) -> Any:
        self._altering_topics.clear()
        return before(self, *arguments)

    return change


CHANGES = {
    "unsynced-outcome": [(Transaction, "needs_sync", _returns(False))],
    "unsynced-rewind": [(GroupOffsets, "is_forward", _returns(True))],
    "offset-beyond-end": [(startup, "store_losses", _resolves_to(None))],
    "reopened-transaction": [(ProducerState, "forget_transaction", _returns(None))],
    "removed-leader": [
        (ReplicaManager, "resign_superseded", _returns(None)),
        (StaleReplicas, "add_with_assignments", _orders_only_for_dead_brokers),
    ],
    "recreated-epochs": [(deleted_epochs, "prepare_writes", _resolves_to([]))],
    "reused-epoch": [(startup, "leave_isrs", _resolves_to([]))],
    "reissued-producer-id": [(producer_ids, "id_from_clock", _returns(0))],
    "copy-without-epochs": [(reader, "encode_epochs", _returns([]))],
    "inherited-configs": [
        (OverrideStore, "load_topics", _configs_by_name),
        (MetadataCache, "on_topic_deleted", _forgets_configs_by_name),
    ],
    "inherited-offsets": [(MarkerReader, "add_to", _only_markers)],
    "gap-as-damage": [(BatchReader, "__init__", _never_compacted)],
    "unclean-keys": [(StoredBounds, "note_overcompacted", _returns(None))],
    "vanished-segment": [(Witnesses, "_is_beyond_compaction", _returns(False))],
    "lost-config-change": [
        (OverrideStore, "read_versioned", _any_version),
        (ConfigAdmin, "_change_topic", _without_turns),
    ],
}


@contextmanager
def put_back(loss: str) -> Iterator[None]:
    """Give all brokers a fixed loss again, for the duration of the block."""
    with ExitStack() as stack:
        for change in CHANGES[loss]:
            stack.enter_context(broken(Mutant(LOSSES[loss], *change)))
        yield
