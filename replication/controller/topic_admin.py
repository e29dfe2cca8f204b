"""Creating topics, adding partitions and marking topics for deletion, by writing to the store.

Any broker may do this; the controller sees the change through its watches. The validation rules and
their order follow Kafka 4's ``ReplicationControlManager``.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from itertools import chain, cycle
from random import Random
from typing import Final, NamedTuple

from kavka.config import kafka_strict
from kavka.config.broker import BrokerConfig
from kavka.config.limits import PARTITIONS_PER_TOPIC_MAX, STORE_CHILDREN_MAX
from kavka.config.option import ConfigError
from kavka.config.topic import enables_encryption, validate
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import (
    INTERNAL_TOPICS,
    TopicPartition,
    collision_name,
    require_topic_name,
)
from kavka.replication import znodes
from kavka.replication.assignment import (
    CandidateBroker,
    assign_replicas,
    check_assignment,
    extension_start,
)
from kavka.replication.controller.operations import (
    DEFAULT_COUNT,
    CreatedTopic,
    MutationQuotaCheck,
    NewPartitions,
    NewTopic,
    Outcome,
    store_failure,
)
from kavka.replication.controller.partition_cap import PartitionCap, PartitionReservation
from kavka.replication.deleted_topics import TopicDeleted, write_to_topic
from kavka.replication.membership import known_brokers
from kavka.replication.membership.registration import missing_keys
from kavka.replication.metadata import MetadataCache, TopicMetadata, is_same_topic
from kavka.replication.store.base import (
    BadVersion,
    Create,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
    SetData,
    StoreError,
)
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import TopicNode
from kavka.runtime.time_slicing import gather_in_batches

_KRAFT_TOPIC: Final = "__cluster_metadata"


class PlannedTopic(NamedTuple):
    """A validated topic with its replica assignment, ready to be created."""

    name: str
    node: TopicNode
    configs: Mapping[str, str]
    reservation: PartitionReservation | None = None
    """The reservation that counts the topic's partitions towards the instance's partition limit.

    The reservation is held until the topic is created or ``cancel`` is called.
    """

    def cancel(self) -> None:
        """Abandon creating the topic, so that it no longer counts towards the partition limit."""
        if self.reservation is not None:
            self.reservation.release()

    def check_quota(self, permit: MutationQuotaCheck) -> None:
        """Check the controller mutation quota by calling ``permit`` with the partition count.

        If ``permit`` raises KafkaError, call :meth:`cancel` and re-raise the error.
        """
        try:
            permit(len(self.node.partitions))
        except KafkaError:
            self.cancel()
            raise

    def created(self, error: Outcome = None) -> CreatedTopic:
        """Return the topic's result for the CreateTopics response."""
        replicas = next(iter(self.node.partitions.values()))
        return CreatedTopic(
            self.name,
            error,
            self.node.topic_id,
            len(self.node.partitions),
            len(replicas),
            self.configs,
        )


def new_topic_id(random: Random) -> bytes:
    """Return a random topic id (UUID version 4).

    The id's Base64 form never starts with '-', because command-line tools would mistake such an id
    for an option.
    """
    while True:
        value = bytearray(random.randbytes(16))
        value[6] = value[6] & 0x0F | 0x40
        value[8] = value[8] & 0x3F | 0x80
        if not znodes.encode_uuid(bytes(value)).startswith("-"):
            return bytes(value)


def too_many_partitions() -> KafkaError:
    """Return the error for a topic that exceeds the limit on new partitions in one request."""
    return KafkaError(
        ErrorCode.INVALID_PARTITIONS,
        f"The request would create more than {PARTITIONS_PER_TOPIC_MAX} partitions, the "
        "maximum for one request.",
    )


Obstacle = Callable[[TopicPartition, Sequence[int]], str | None]
"""A function that says why a new partition's replicas cannot create its directory, if it knows."""


class TopicAdmin:
    """The validator of requests to create, extend and delete topics.

    It writes valid changes to the metadata store, where the controller notices and applies them.
    """

    def __init__(
        self,
        store: MetadataStore,
        metadata: MetadataCache,
        config: BrokerConfig,
        random: Random,
        ignore_case: bool = False,
        obstacle: Obstacle = lambda topic_partition, replicas: None,
    ) -> None:
        """Create the topic admin.

        With ``ignore_case``, a new topic is rejected if its name differs from an existing name only
        in case. On a case-insensitive file system, the two topics would share their directories.
        """
        self._ignore_case = ignore_case
        self._obstacle = obstacle
        self._store = SessionRetryingStore(store)
        self._metadata = metadata
        self._config = config
        self._random = random
        self.partition_cap = PartitionCap(metadata, config)
        self._collisions: tuple[int, Mapping[str, str]] | None = None
        self._loads: tuple[int, Counter[int]] | None = None

    async def candidates(self, shutting_down: Collection[int]) -> list[CandidateBroker]:
        """Return the brokers that may be assigned replicas, sorted by id.

        Brokers that are down are included. Raises StoreError.
        """
        known = await known_brokers.read(self._store)
        listener = self._config.inter_broker_listener
        found = {
            id_: CandidateBroker(id_, each.rack, alive=False, machine=each.find_machine(listener))
            for id_, each in known.items()
        }
        for id_, live in self._metadata.brokers.items():
            machine = found[id_].machine if id_ in found else None
            found[id_] = CandidateBroker(id_, live.rack, id_ not in shutting_down, machine)
        return [found[id_] for id_ in sorted(found)]

    # -- creation -----------------------------------------------------------------------------

    async def missing_keys(self, topics: Sequence[NewTopic]) -> str | None:
        """Return an error message if a topic enables encryption but a broker has no key."""
        if not any(enables_encryption(topic.configs, {}) for topic in topics):
            return None
        try:
            return await missing_keys(self._store)
        except StoreError:
            return None  # writing the topics will report the failure

    def plan(
        self, topic: NewTopic, brokers: Sequence[CandidateBroker], missing_keys: str | None = None
    ) -> PlannedTopic:
        """Validate a new topic and assign its replicas.

        The caller must either pass the returned plan to ``create`` or cancel it. Raises KafkaError.
        """
        if topic.name in self._metadata.topics:
            raise _exists(topic.name)
        self._check_name(topic.name)
        if len(self._metadata.topics) >= STORE_CHILDREN_MAX:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION,
                f"The cluster has reached its limit of {STORE_CHILDREN_MAX} topics. "
                "Delete some topics first.",
            )
        try:
            validate(topic.configs)
            if topic.name not in INTERNAL_TOPICS:  # their configs are the broker's own
                kafka_strict.check_topic(self._config, topic.configs)
        except ConfigError as error:
            raise KafkaError(ErrorCode.INVALID_CONFIG, error.message) from None
        if missing_keys is not None and enables_encryption(topic.configs, {}):
            raise KafkaError(ErrorCode.INVALID_CONFIG, missing_keys)
        assignment = self._assignment(topic, brokers)
        self._check_directories(topic.name, assignment)
        configs = {name: value for name, value in topic.configs.items() if value is not None}
        return PlannedTopic(
            topic.name,
            TopicNode(new_topic_id(self._random), assignment),
            configs,
            self.partition_cap.reserve(topic.name, len(assignment)),
        )

    def _assignment(
        self, topic: NewTopic, brokers: Sequence[CandidateBroker]
    ) -> Mapping[int, Sequence[int]]:
        by_counts = (topic.partitions, topic.replication_factor) != (DEFAULT_COUNT, DEFAULT_COUNT)
        if topic.assignment is not None:
            if by_counts:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST,
                    "Both numPartitions or replicationFactor and replicasAssignments were set. "
                    "Both cannot be used at the same time.",
                )
            count = len(topic.assignment)
            if not count or sorted(topic.assignment) != list(range(count)):
                raise KafkaError(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                    "partitions should be a consecutive 0-based integer sequence",
                )
            check_assignment(topic.assignment, brokers, len(topic.assignment[0]))
            return topic.assignment
        partitions, factor = topic.partitions, topic.replication_factor
        if partitions == DEFAULT_COUNT:
            partitions = self._config.get_int("num.partitions")
        if factor == DEFAULT_COUNT:
            factor = self._config.get_int("default.replication.factor")
        loads = self._known_loads() if len(brokers) > 1 else Counter()
        assignment = assign_replicas(
            brokers,
            partitions,
            factor,
            start_index=self._draw(brokers),
            shift=self._draw(brokers),
            loads=loads,
        )
        loads.update(chain.from_iterable(assignment.values()))
        return assignment

    def _known_loads(self) -> Counter[int]:
        """Return each broker's number of replicas.

        The counts include topics that were planned since the metadata cache last changed.
        """
        version = self._metadata.version
        if self._loads is None or self._loads[0] != version:
            partitions = (p for t in self._metadata.topics.values() for p in t.partitions.values())
            self._loads = version, Counter(chain.from_iterable(p.replicas for p in partitions))
        return self._loads[1]

    def _draw(self, brokers: Sequence[CandidateBroker]) -> int:
        return self._random.randrange(sum(broker.alive for broker in brokers) or 1)

    def _check_name(self, name: str) -> None:
        require_topic_name(name)
        if name == _KRAFT_TOPIC and kafka_strict.applies(self._config):
            problem = f"Creation of internal topic {name} is prohibited ({kafka_strict.HINT})"
            raise KafkaError(ErrorCode.INVALID_REQUEST, problem)
        if "." in name or "_" in name:
            other = self._colliding().get(collision_name(name))
            if other is not None:
                raise KafkaError(
                    ErrorCode.INVALID_TOPIC_EXCEPTION,
                    f"Topic '{name}' collides with existing topics: {other}",
                )
        if self._ignore_case and (other := self._same_but_for_case(name)):
            raise KafkaError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"Topic '{name}' collides with existing topics: {other} (the file system of "
                "log.dirs ignores case)",
            )

    def _check_directories(self, name: str, assignment: Mapping[int, Sequence[int]]) -> None:
        for index, replicas in assignment.items():
            if (message := self._obstacle(TopicPartition(name, index), replicas)) is not None:
                raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, message)

    def _same_but_for_case(self, name: str) -> str | None:
        lowered = name.lower()
        return next((each for each in self._metadata.topics if each.lower() == lowered), None)

    def _colliding(self) -> Mapping[str, str]:
        """Return the existing topic names, keyed by the normalized name used to detect collisions.

        The result is cached until the metadata changes.
        """
        version = self._metadata.version
        if self._collisions is None or self._collisions[0] != version:
            names = {collision_name(name): name for name in self._metadata.topics}
            self._collisions = version, names
        return self._collisions[1]

    async def create(self, topics: Sequence[PlannedTopic]) -> dict[str, Outcome]:
        """Write new topics concurrently, so that the store can sync them together."""
        results = await gather_in_batches(self._create_one, topics)
        for topic, result in zip(topics, results, strict=True):
            if topic.reservation is None:
                continue
            if result is None:
                topic.reservation.use()
            else:
                topic.reservation.release()
        return _outcomes([topic.name for topic in topics], results)

    async def _create_one(self, topic: PlannedTopic) -> None:
        path = znodes.config_path("topics", topic.name)
        body = znodes.encode_config(topic.configs)
        create = Create(znodes.topic_path(topic.name), znodes.encode_topic(topic.node))
        # The config znode may already exist: left over, or created in advance by a tool.
        # A deletion that is ending may also remove it between two attempts.
        config_writes: tuple[Operation, ...] = (Create(path, body), SetData(path, body))
        for write_config in cycle(config_writes):
            try:
                await self._store.multi([write_config, create])
            except MultiFailed as failure:
                conflict = NodeExists if isinstance(write_config, Create) else NoNode
                if failure.index == 0 and isinstance(failure.error, conflict):
                    continue
                if isinstance(failure.error, NodeExists):
                    if await self._was_written(topic.name, topic.node):
                        return  # created by an attempt whose response was lost
                    raise _exists(topic.name) from None
                raise failure.error from None
            return

    async def _was_written(self, name: str, written: TopicNode) -> bool:
        """Return whether the stored topic has the id and the partitions of ``written``."""
        path = znodes.topic_path(name)
        try:
            found = znodes.decode_topic(path, (await self._store.get(path))[0])
        except NoNode:
            return False
        return found.topic_id == written.topic_id and all(
            found.partitions.get(index) == tuple(replicas)
            for index, replicas in written.partitions.items()
        )

    # -- adding partitions --------------------------------------------------------------------

    async def extend(
        self,
        topics: Sequence[NewPartitions],
        at_arrival: Mapping[str, TopicMetadata],
        *,
        shutting_down: Collection[int],
        validate_only: bool,
        permit: MutationQuotaCheck | None = None,
    ) -> dict[str, Outcome]:
        """Add partitions to topics in the store; return each topic's error, or None for success.

        For ``at_arrival``, see :meth:`mark_for_deletion`.
        """
        outcomes: dict[str, Outcome] = {}
        known: list[NewPartitions] = []
        remaining = PARTITIONS_PER_TOPIC_MAX
        for topic in topics:
            existing = at_arrival.get(topic.topic)
            if existing is None or not self._metadata_lists(existing):
                outcomes[topic.topic] = _unknown(topic.topic)
                continue
            remaining -= max(topic.total - len(existing.partitions), 0)
            if remaining < 0:
                outcomes[topic.topic] = too_many_partitions()
            else:
                known.append(topic)
        brokers = await self.candidates(shutting_down) if known else []
        results = await gather_in_batches(
            lambda topic: self._extend_one(topic, brokers, validate_only, permit), known
        )
        return {**outcomes, **_outcomes([topic.topic for topic in known], results)}

    def _metadata_lists(self, topic: TopicMetadata) -> bool:
        listed = self._metadata.topic_id(topic.name)
        return listed is not None and is_same_topic(listed, topic.topic_id)

    async def _extend_one(
        self,
        request: NewPartitions,
        brokers: Sequence[CandidateBroker],
        validate_only: bool,
        permit: MutationQuotaCheck | None,
    ) -> None:
        topic, version = await self._read_topic(request.topic)
        added = self._added(request, topic, brokers)
        self._check_directories(request.topic, added)
        reservation = self.partition_cap.reserve(request.topic, request.total)
        try:
            if validate_only:
                return
            if permit is not None:
                permit(len(added))
            topic_id = topic.topic_id
            while not await self._try_adding(request.topic, topic, version, added):
                topic, version = await self._read_topic(request.topic)
                if not is_same_topic(topic.topic_id, topic_id):
                    raise _unknown(request.topic)
                added = self._added(request, topic, brokers)
            if reservation is not None:
                reservation.use()
                reservation = None
        finally:
            if reservation is not None:
                reservation.release()

    async def _read_topic(self, name: str) -> tuple[TopicNode, int]:
        """Return a topic's znode and its version. Raises KafkaError if the topic is deleted."""
        path = znodes.topic_path(name)
        marked = self._store.exists(znodes.delete_topic_path(name))
        node = self._store.get(path)
        if await marked is not None:
            await asyncio.gather(node, return_exceptions=True)
            raise _unknown(name)
        try:
            data, stat = await node
        except NoNode:
            raise _unknown(name) from None
        return znodes.decode_topic(path, data), stat.version

    async def _try_adding(
        self, name: str, topic: TopicNode, version: int, added: Mapping[int, Sequence[int]]
    ) -> bool:
        """Add partitions to a topic's znode. Return False if another writer has changed it."""
        extended = topic._replace(partitions={**topic.partitions, **added})
        update = SetData(znodes.topic_path(name), znodes.encode_topic(extended), version)
        try:
            await write_to_topic(self._store, name, topic.topic_id, [update])
        except NoNode:
            raise _unknown(name) from None
        except BadVersion:
            return await self._was_written(name, TopicNode(topic.topic_id, added))
        return True

    def _added(
        self, request: NewPartitions, topic: TopicNode, brokers: Sequence[CandidateBroker]
    ) -> Mapping[int, Sequence[int]]:
        have = len(topic.partitions)
        if request.total < have:
            raise KafkaError(
                ErrorCode.INVALID_PARTITIONS,
                f"Topic currently has {have} partitions, which is higher than the requested "
                f"{request.total}.",
            )
        if request.total == have:
            raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"Topic already has {have} partitions.")
        leaving = topic.removing.get(0, ())  # during a reassignment, its target counts
        first_replicas = [each for each in topic.partitions.get(0, ()) if each not in leaving]
        if request.assignments is None:
            start = extension_start(brokers, first_replicas)
            return assign_replicas(
                brokers,
                request.total - have,
                len(first_replicas),
                start_index=start,
                shift=start,
                start_partition=have,
            )
        if len(request.assignments) != request.total - have:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"Increasing the number of partitions by {request.total - have} but "
                f"{len(request.assignments)} assignments provided.",
            )
        assignment = dict(enumerate(request.assignments, start=have))
        check_assignment(assignment, brokers, len(first_replicas))
        return assignment

    # -- deletion -----------------------------------------------------------------------------

    async def mark_for_deletion(
        self, names: Sequence[str], at_arrival: Mapping[str, TopicMetadata]
    ) -> dict[str, Outcome]:
        """Mark topics for deletion in the store. The controller then deletes them.

        ``at_arrival`` has the topics as they were when the request arrived. While it waited for the
        store, their names may have passed to new topics.
        """
        known = [name for name in names if name in at_arrival]
        results = await gather_in_batches(self._mark_one, [at_arrival[name] for name in known])
        outcomes: dict[str, Outcome] = {name: _unknown(name) for name in names}
        return {**outcomes, **_outcomes(known, results)}

    async def _mark_one(self, topic: TopicMetadata) -> None:
        mark = Create(znodes.delete_topic_path(topic.name))
        with suppress(NodeExists, TopicDeleted):  # an earlier request or attempt has marked it
            await write_to_topic(self._store, topic.name, topic.topic_id, [mark])


def _exists(topic: str) -> KafkaError:
    return KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{topic}' already exists.")


def _unknown(topic: str) -> KafkaError:
    return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{topic}' does not exist.")


def _outcomes(names: Sequence[str], results: Sequence[BaseException | None]) -> dict[str, Outcome]:
    outcomes: dict[str, Outcome] = {}
    for name, result in zip(names, results, strict=True):
        if result is None or isinstance(result, KafkaError):
            outcomes[name] = result
        elif isinstance(result, StoreError):
            outcomes[name] = store_failure(result)
        else:
            raise result
    return outcomes
