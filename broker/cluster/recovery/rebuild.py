"""The steps of a recovery that read and write the metadata store.

The brokers' disks are on different machines, so each survey is first stored under
``/kavka/recovery``. While that znode exists, no broker starts. The run that stores the last survey
rebuilds the metadata and removes the znode last, so an interrupted recovery can be run again.
"""

import asyncio
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

from kavka.broker.cluster.recovery.plan import (
    Plan,
    StoredTopic,
    TopicPlan,
    fingerprints_of,
    partition_of,
    plan_recovery,
)
from kavka.broker.cluster.recovery.safeguards import (
    Overrides,
    Safeguards,
    describe_safeguard,
    plan_safeguards,
    restore_rules,
)
from kavka.broker.cluster.recovery.survey import Copy, Machine, Survey, survey_disks
from kavka.broker.cluster.standalone_migration import write_nodes
from kavka.broker.coordination import internal_topics
from kavka.config.broker import BrokerConfig
from kavka.config.option import LONG_MAX
from kavka.config.volumes import STORE_FILE
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.messages.k30012_append_schemas import TOPIC_CONFIGS as SCHEMAS_CONFIGS
from kavka.protocol.topics import INTERNAL_TOPICS, NO_LEADER
from kavka.replication import znodes
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.controller.producer_ids import id_from_clock
from kavka.replication.membership import registration
from kavka.replication.stale_disks import rollback
from kavka.replication.stale_disks.change_counts import (
    is_behind,
    is_known,
    stored_counts,
    with_counts,
)
from kavka.replication.stale_disks.conflicting_logs import (
    conflict_nodes,
    forget_conflicts,
    stored_fingerprints,
)
from kavka.replication.store.base import MetadataStore, NoNode, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.stored_metadata import read_topic_nodes
from kavka.replication.znodes import BadNode, ChangeCountNode, DirectoryRecord, StateNode, TopicNode
from kavka.runtime.clock import Clock
from kavka.storage.directories.meta import LogDirectoryError

_PART_BYTES: Final = 100_000  # below the lowest zookeeper.max.request.bytes
_POLL_SECONDS: Final = 0.2
_GRACE_SECONDS: Final = 2.0  # time beyond the session timeout for ZooKeeper to expire a session
_UNFINISHED: Final = "kavka cluster recover has not finished"

_KEEP_RECORDS: Final = {
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "unclean.leader.election.enable": "false",
}
"""The configs that every topic gets, because its latest ones are unknown."""
_KEEP_VERSIONS: Final = dict.fromkeys(
    ("min.compaction.lag.ms", "max.compaction.lag.ms"), str(LONG_MAX)
)


class RecoveryError(Exception):
    """The recovery cannot continue. The message says what to change."""


async def recover_broker(
    config: BrokerConfig,
    world: Machine,
    open_store: Callable[[BrokerConfig], Awaitable[MetadataStore]],
    brokers: Collection[int],
    *,
    say: Callable[[str], None],
) -> None:
    """Run the recovery for the stopped broker with ``config``. Raises RecoveryError.

    ``brokers`` are all brokers whose disks take part. ``say`` gets the lines of output.
    """
    async with surveyed(config, world, open_store, marks=True) as (survey, store):
        await Recovery(store, config, world.clock, brokers, say).run(survey)


@asynccontextmanager
async def surveyed(
    config: BrokerConfig,
    world: Machine,
    open_store: Callable[[BrokerConfig], Awaitable[MetadataStore]],
    *,
    marks: bool = False,
) -> AsyncIterator[tuple[Survey, MetadataStore]]:
    """Survey a stopped broker's disks and open its ZooKeeper. Errors become RecoveryError."""
    with as_recovery_errors():
        survey = await survey_disks(config, world, marks=marks)
        store = await open_store(config)
        try:
            yield survey, store
        finally:
            await store.close()


@contextmanager
def as_recovery_errors() -> Iterator[None]:
    """Turn the errors of the disks and the metadata store into RecoveryError."""
    try:
        yield
    except (LogDirectoryError, StoreError, KafkaError, OSError) as error:
        raise RecoveryError(str(error)) from error


class Recovery:
    """One run of the recovery. Its methods raise RecoveryError and StoreError."""

    def __init__(
        self,
        store: MetadataStore,
        config: BrokerConfig,
        clock: Clock,
        brokers: Collection[int],
        say: Callable[[str], None],
    ) -> None:
        self._store = SessionRetryingStore(store)
        self._config = config
        self._clock = clock
        self._brokers = set(brokers)
        self._say = say

    async def run(self, survey: Survey) -> None:
        """Store a broker's survey, and rebuild the metadata if it is the last one."""
        if survey.broker_id not in self._brokers:
            raise RecoveryError(
                f"These are the disks of broker {survey.broker_id}: add it to --brokers"
            )
        await self._require_own_store(survey.cluster_id, "ZooKeeper", "check zookeeper.connect")
        await self._wait_until_brokers_are_gone()
        await rollback.demand_recovery(self._store, _UNFINISHED)
        await self._store_survey(survey)
        self._say(f"Read {len(survey.copies)} logs of broker {survey.broker_id}.")
        surveys = await self._stored_surveys()
        if extra := surveys.keys() - self._brokers:
            raise RecoveryError(f"Broker {_listed(extra)} has been read too: add it to --brokers")
        if missing := self._brokers - surveys.keys():
            self._say(f"Now run this command for the remaining brokers: {_listed(missing)}")
            return
        if others := [id_ for id_, each in surveys.items() if each.cluster_id != survey.cluster_id]:
            raise RecoveryError(
                f"Broker {_listed(others)} belongs to another cluster than broker "
                f"{survey.broker_id}: delete the znode {znodes.RECOVERY} and start again without it"
            )
        await self._rebuild_cluster(survey.cluster_id, list(surveys.values()))

    async def run_standalone(self, survey: Survey) -> None:
        """Rebuild the metadata of a standalone broker, whose disks are never behind it."""
        advice = "check log.dirs, or move that file away"
        await self._require_own_store(survey.cluster_id, STORE_FILE, advice)
        await rollback.demand_recovery(self._store, _UNFINISHED)
        plan = await self._rebuild([survey], ahead=self._brokers)
        await self._finish(survey.cluster_id, plan)

    # -- safety checks ------------------------------------------------------------------------

    async def _require_own_store(self, cluster_id: str, name: str, advice: str) -> None:
        """Reject another cluster's metadata store, unless it has no topics.

        An empty cluster is what a broker with a new disk, or an older release, leaves in a wiped
        ZooKeeper. A standalone broker leaves one when it tries to start without its file.
        """
        found = await rollback.stored_cluster_id(self._store)
        if found not in (None, cluster_id) and await self._children(znodes.TOPICS):
            raise RecoveryError(
                f"{name} holds topics of cluster {found}, but the disks belong to cluster "
                f"{cluster_id}: {advice}"
            )

    async def _wait_until_brokers_are_gone(self) -> None:
        """Wait out the sessions that a backup contains, and reject brokers that really run."""
        timeout = self._config.get_int("zookeeper.session.timeout.ms") / 1000 + _GRACE_SECONDS
        deadline = self._clock.monotonic() + timeout
        if await self._children(znodes.BROKER_IDS):
            self._say(f"Waiting up to {timeout:.0f} s for old ZooKeeper sessions to expire.")
        while registered := await self._children(znodes.BROKER_IDS):
            if self._clock.monotonic() > deadline:
                raise RecoveryError(
                    f"Broker {', '.join(sorted(registered))} is running: stop all brokers first"
                )
            await asyncio.sleep(_POLL_SECONDS)

    # -- surveys ------------------------------------------------------------------------------

    async def _store_survey(self, survey: Survey) -> None:
        path, data = f"{znodes.RECOVERY}/{survey.broker_id}", survey.encode()
        await self._delete_tree(path)
        parts = [
            (f"{path}/{at:012d}", data[at : at + _PART_BYTES])
            for at in range(0, len(data), _PART_BYTES)
        ]
        await write_nodes(self._store, [(path, b""), *parts])

    async def _stored_surveys(self) -> dict[int, Survey]:
        surveys: dict[int, Survey] = {}
        for name in sorted(await self._children(znodes.RECOVERY)):
            path = f"{znodes.RECOVERY}/{name}"
            parts = [await self._data(f"{path}/{n}") for n in sorted(await self._children(path))]
            with suppress(ValueError):  # incomplete, so that broker counts as missing
                survey = Survey.decode(b"".join(parts))
                surveys[survey.broker_id] = survey
        return surveys

    # -- rebuilding ---------------------------------------------------------------------------

    async def _rebuild_cluster(self, cluster_id: str, surveys: Sequence[Survey]) -> None:
        store = self._store
        stored = {id_: await stored_counts(store, id_) for id_ in self._brokers}
        counts = {id_: each.latest for id_, each in stored.items()}
        ahead = {each.broker_id for each in surveys if each.change_count > counts[each.broker_id]}
        behind = {
            each.broker_id
            for each in surveys
            if is_behind(each.change_count, counts[each.broker_id])
        }
        plan = await self._rebuild(surveys, ahead, behind)
        await self._forget_omitted_disks()  # first: a later write would look like their broker's
        await write_nodes(store, [(znodes.RECOVERED, znodes.encode_brokers(self._brokers))])
        await self._write_diverged(surveys, plan)  # afterwards, or a 1.0.0 broker would ignore it
        for survey in surveys:
            await self._write_history(survey, stored[survey.broker_id])
        await write_nodes(store, [_count_node(each, stored[each.broker_id]) for each in surveys])
        await self._finish(cluster_id, plan)

    async def _forget_omitted_disks(self) -> None:
        """Keep the disks of omitted brokers out, because their logs may conflict unnoticed."""
        counted = set(map(int, await self._children(znodes.CHANGE_COUNTS)))
        for broker_id in sorted(counted - self._brokers):
            await self._delete_tree(znodes.log_dirs_path(broker_id))
            stored = await stored_counts(self._store, broker_id)
            body = znodes.encode_change_count(stored._replace(by_generation={}))
            await write_nodes(self._store, [(znodes.change_count_path(broker_id), body)])

    async def _write_history(self, survey: Survey, stored: ChangeCountNode) -> None:
        """Make the surveyed directories the broker's latest, except for older copies."""
        count = max(survey.change_count, stored.latest)
        records = {
            each.path: DirectoryRecord(each.generations[0])
            for each in survey.directories
            if each.generations and not is_behind(each.change_count, count)
        }
        path = znodes.log_dirs_path(survey.broker_id)
        await self._delete_tree(path)
        if records:
            await write_nodes(self._store, [(path, znodes.encode_log_dirs(records))])

    async def _rebuild(
        self, surveys: Sequence[Survey], ahead: Collection[int], behind: Collection[int] = ()
    ) -> Plan:
        """Write the topics, the settings that protect their records, and the counters of ids."""
        await registration.prepare_store(self._store)
        rejected = await self._rejected_copies(surveys, ahead)
        plan = plan_recovery(surveys, await self._stored_topics(), ahead, behind, rejected)
        await self._cancel_pending_work()
        for name in plan.dropped:
            self._say(f"Dropped topic {name}, of which no broker has a log.")
            # The topic goes last, so that a rerun after an interruption finds the config too.
            await self._delete_tree(znodes.config_path("topics", name))
            await self._delete_tree(znodes.topic_path(name))
        controller_epoch = int(await self._data(znodes.CONTROLLER_EPOCH) or 0)
        broker_configs = await self._restore_rules(
            [each for each in surveys if each.broker_id in ahead], plan
        )
        topic_configs = await self._all_overrides("topics")
        kept = {name: topic_configs.get(name, {}) for name, t in plan.topics.items() if t.is_stored}
        safeguards = plan_safeguards(surveys, broker_configs, kept)
        compacts = self._compacts_by_default(broker_configs)
        for name, topic in plan.topics.items():
            before = kept.get(name, {})
            configs = self._safe_configs(name, topic, before, compacts)
            if name in safeguards.encrypted_topics:
                configs["encryption.enable"] = "true"
            for line in self._describe(name, topic, before, configs):
                self._say(line)
            await self._write_topic(name, topic, controller_epoch, configs)
        await self._write_brokers(broker_configs, safeguards)
        await self._skip_used_ids(surveys)
        return plan

    async def _finish(self, cluster_id: str, plan: Plan) -> None:
        """Let the brokers start, and say what is left to do."""
        was_wiped = await rollback.stored_cluster_id(self._store) != cluster_id
        nodes = [
            (znodes.CLUSTER_ID.rpartition("/")[0], b""),
            (znodes.CLUSTER_ID, znodes.encode_cluster_id(cluster_id)),
        ]
        await write_nodes(self._store, nodes)
        await self._delete_tree(znodes.WITNESSES)
        await self._delete_tree(znodes.RECOVERY)
        for line in _summary(len(plan.topics), was_wiped, is_standalone=self._config.embedded):
            self._say(line)

    async def _rejected_copies(
        self, surveys: Sequence[Survey], ahead: Collection[int]
    ) -> set[Copy]:
        """Return the logs that an earlier command has listed, or that are on unknown disks.

        ZooKeeper cannot know the directories of a broker that is ``ahead`` of it.
        """
        rejected = set()
        for survey in surveys:
            if survey.broker_id not in ahead:
                stored = await stored_counts(self._store, survey.broker_id)
                unknown = {each.path for each in survey.directories if not is_known(each, stored)}
                rejected |= {copy for copy in survey.copies if copy.log_dir in unknown}
            fingerprints = await stored_fingerprints(self._store, survey.broker_id)
            rejected |= {copy for copy in survey.copies if copy.is_among(fingerprints)}
        return rejected

    async def _stored_topics(self) -> dict[str, StoredTopic]:
        stored: dict[str, StoredTopic] = {}
        for name, node in (await read_topic_nodes(self._store)).items():
            if node is None:
                continue  # invalid, so only the disks count
            paths = [znodes.state_path(name, index) for index in node.partitions]
            bodies = await asyncio.gather(*map(self._data, paths))
            states = {}
            for index, path, body in zip(node.partitions, paths, bodies, strict=True):
                with suppress(BadNode):  # also if the partition has never had a leader
                    states[index] = znodes.decode_state(path, body)
            stored[name] = StoredTopic(node, states)
        return stored

    async def _cancel_pending_work(self) -> None:
        """Cancel the backup's deletions and reassignments, which could hit newer logs."""
        for name in sorted(await self._children(znodes.DELETE_TOPICS)):
            self._say(f"Cancelled the pending deletion of topic {name}.")
            await self._delete_tree(znodes.delete_topic_path(name))
        if await self._data(znodes.REASSIGN_PARTITIONS):
            self._say("Cancelled the pending reassignments.")
        await self._delete_tree(znodes.REASSIGN_PARTITIONS)
        for name in await self._children(znodes.STALE_REPLICAS):
            if int(name.partition("-")[0]) in self._brokers:
                await self._delete_tree(f"{znodes.STALE_REPLICAS}/{name}")

    def _compacts_by_default(self, broker_configs: Overrides) -> bool:
        policies = self._config.get_list("log.cleanup.policy")
        policies += [each.get("log.cleanup.policy", "") for each in broker_configs.values()]
        return any("compact" in policy for policy in policies)

    async def _restore_rules(self, ahead: Sequence[Survey], plan: Plan) -> Overrides:
        """Store the rules that the disks have saved, and return all dynamic broker settings."""
        before = await self._all_overrides("brokers")
        partitions = (each for topic in plan.topics.values() for each in topic.partitions)
        ids = self._brokers.union(*(each.replicas for each in partitions))
        restored = restore_rules(ahead, before, ids)
        # The sources go last, so that a rerun after an interruption still sees what has changed.
        sources = {str(each.broker_id) for each in ahead if each.saved is not None}
        for name in sorted(restored, key=lambda name: (name in sources, name)):
            changed = {key for key, _ in restored[name].items() ^ before.get(name, {}).items()}
            if changed:
                body = znodes.encode_config(restored[name])
                await write_nodes(self._store, [(znodes.config_path("brokers", name), body)])
                self._say(f"Restored for brokers/{name}: {', '.join(sorted(changed))}.")
        return restored

    async def _write_brokers(self, before: Overrides, safeguards: Safeguards) -> None:
        for name, changes in sorted(safeguards.brokers.items()):
            for key, value in changes.items():
                self._say(describe_safeguard(name, key, value, before))
            # Only now: after an interruption, the next run would not know the replaced values.
            body = znodes.encode_config({**before.get(name, {}), **changes})
            await write_nodes(self._store, [(znodes.config_path("brokers", name), body)])

    async def _write_topic(
        self, name: str, topic: TopicPlan, controller_epoch: int, configs: Mapping[str, str]
    ) -> None:
        config_path = znodes.config_path("topics", name)
        if not topic.is_stored:
            await self._delete_tree(znodes.topic_path(name))
        assignment = {index: each.replicas for index, each in enumerate(topic.partitions)}
        nodes = [
            (config_path, znodes.encode_config(configs)),
            (znodes.topic_path(name), znodes.encode_topic(TopicNode(topic.topic_id, assignment))),
            (znodes.partitions_path(name), b""),
        ]
        for index, each in enumerate(topic.partitions):
            state = StateNode(NO_LEADER, each.leader_epoch, each.isr, controller_epoch)
            nodes.append((znodes.partition_path(name, index), b""))
            nodes.append((znodes.state_path(name, index), znodes.encode_state(state)))
        await write_nodes(self._store, nodes)

    def _safe_configs(
        self, name: str, topic: TopicPlan, before: Mapping[str, str], compacts: bool
    ) -> dict[str, str]:
        """Return the topic's configs, changed so that the brokers delete none of its records."""
        if name in INTERNAL_TOPICS:
            return {**internal_topics.layout(name, self._config).configs, **before}
        if name == SCHEMAS_TOPIC:
            return {**SCHEMAS_CONFIGS, **before, **_KEEP_RECORDS}
        if _infers_compaction(name, topic, before):
            return {**before, "cleanup.policy": "compact", **_KEEP_RECORDS, **_KEEP_VERSIONS}
        if "cleanup.policy" in before:
            compacts = "compact" in before["cleanup.policy"]
        return {**before, **_KEEP_RECORDS, **(_KEEP_VERSIONS if compacts else {})}

    def _describe(
        self, name: str, topic: TopicPlan, before: Mapping[str, str], configs: Mapping[str, str]
    ) -> Iterator[str]:
        count = len(topic.partitions)
        factors = _listed({len(each.replicas) for each in topic.partitions})
        origin = "Updated" if topic.is_stored else "Rebuilt"
        yield f"{origin} topic {name}: partitions {count}, replication factor {factors}."
        if replaced := [f"{key}={value}" for key, value in before.items() if configs[key] != value]:
            yield f"  The backup had {', '.join(replaced)}."
        if configs.get("encryption.enable") != before.get("encryption.enable"):
            yield "  It was encrypted, so it has encryption.enable=true."
        if _infers_compaction(name, topic, before):
            yield (
                "  It has cleanup.policy=compact, inferred from its files, with compaction paused. "
                "If its last policy was another, set that before producers return, because compact "
                "rejects records without a key. Otherwise resume compaction with: kavka configs "
                f"alter --topic {name} --delete-config {','.join(_KEEP_VERSIONS)}"
            )
        for index, each in enumerate(topic.partitions):
            if each.end is None and self._brokers.isdisjoint(each.isr):
                yield f"  Partition {index} stays offline without broker {_listed(each.isr)}."
            elif each.end is None:
                yield f"  Partition {index} has no log on any broker, and starts empty."
        if name in INTERNAL_TOPICS and not topic.is_stored:
            expected = internal_topics.layout(name, self._config).partitions
            if expected != count:
                yield (
                    f"  The broker's settings say {expected} partitions. Unless the topic was "
                    f"created with {count}, its coordinators will not find their earlier state."
                )

    async def _write_diverged(self, surveys: Sequence[Survey], plan: Plan) -> None:
        for survey in surveys:
            broker_id = survey.broker_id
            copies = [copy for copy in plan.diverged if copy.broker_id == broker_id]
            for copy in copies:
                self._say(
                    f"Broker {broker_id} has a conflicting log of {partition_of(copy)} that ends "
                    f"at offset {copy.end}. It will keep that log in a -stray directory."
                )
            kept = await forget_conflicts(self._store, broker_id, fingerprints_of(survey.copies))
            if copies or kept:
                nodes = conflict_nodes(broker_id, fingerprints_of(copies), kept)
                await write_nodes(self._store, nodes)

    async def _skip_used_ids(self, surveys: Sequence[Survey]) -> None:
        """Move the counters of producer ids and broker ids past all ids that may be in use.

        A producer with a reused id would have its records dropped as duplicates. Some ids are in no
        log yet, so the next one is derived from the time, which no backup rolls back.
        """
        block = await self._data(znodes.PRODUCER_ID_BLOCK)
        last = max(
            id_from_clock(self._clock),
            znodes.decode_producer_id_block(block) if block else -1,
            *(each.highest_producer_id for each in surveys),
        )
        body = znodes.encode_producer_id_block(min(self._brokers), last, last)
        await self._store.set(znodes.PRODUCER_ID_BLOCK, body)
        if self._config.broker_id < 0:  # this cluster generates its broker ids
            _, stat = await self._store.get(znodes.BROKER_SEQUENCE)
            generated = max(self._brokers) - self._config.get_int("reserved.broker.max.id")
            for _ in range(generated - stat.version):
                await self._store.set(znodes.BROKER_SEQUENCE, b"")

    # -- znodes that may be missing -----------------------------------------------------------

    async def _data(self, path: str) -> bytes:
        try:
            return (await self._store.get(path))[0]
        except NoNode:
            return b""

    async def _all_overrides(self, kind: znodes.EntityType) -> Overrides:
        return await OverrideStore(self._store, self._clock).read_all(kind)

    async def _children(self, path: str) -> list[str]:
        try:
            return await self._store.children(path)
        except NoNode:
            return []

    async def _delete_tree(self, path: str) -> None:
        names = await self._children(path)
        await asyncio.gather(*(self._delete_tree(f"{path}/{name}") for name in names))
        with suppress(NoNode):
            await self._store.delete(path)


def _count_node(survey: Survey, stored: ChangeCountNode) -> tuple[str, bytes]:
    """Return the znode that admits only the surveyed directories, and their snapshots."""
    counts = {
        generation: survey.change_count
        for each in survey.directories
        for generation in (*each.generations, each.counted_in)
    }
    node = with_counts(stored._replace(by_generation={}), survey.cluster_id, counts)
    return znodes.change_count_path(survey.broker_id), znodes.encode_change_count(node)


def _infers_compaction(name: str, topic: TopicPlan, stored: Mapping[str, str]) -> bool:
    """Return whether only the logs say that a topic is compacted. It may no longer be."""
    has_fixed_policy = name in INTERNAL_TOPICS or name == SCHEMAS_TOPIC
    return topic.was_compacted and not has_fixed_policy and "cleanup.policy" not in stored


def _listed(numbers: Collection[int]) -> str:
    return ", ".join(map(str, sorted(numbers)))


def _summary(topics: int, was_wiped: bool, *, is_standalone: bool) -> Iterator[str]:
    kept = (
        f"as {STORE_FILE} had them, so gone if it was new" if is_standalone else "as in the backup"
    )
    yield f"Recovered {topics} topics. Start the {'broker' if is_standalone else 'brokers'}."
    yield (
        "Not recovered: topic and broker configs, group configs, users, ACLs, quotas, delegation "
        "tokens and the console's settings. "
        f"They are {'gone' if was_wiped else kept}."
    )
    if is_standalone:
        yield (
            "That includes the listeners' allowed users and addresses, unless they are in the "
            "broker's file. Keep clients away until you have checked those, the users and the ACLs."
        )
    else:
        yield (
            "The exceptions are named above: since 0.8.0, brokers save their access and encryption "
            "settings on their disks. Keep clients away until you have checked those, the users "
            "and the ACLs."
        )
    yield "Check the notification channels and the heartbeat, or alarms may not reach you."
    yield (
        "So that no records are deleted, topics now have "
        f"{', '.join(f'{key}={value}' for key, value in _KEEP_RECORDS.items())}, and compacted "
        f"ones the highest {' and '.join(_KEEP_VERSIONS)}. Set their configs again with kavka "
        "configs."
    )
