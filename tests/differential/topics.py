"""Sequences of topic administration: creation, growth, deletion, metadata and configs."""

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k32_describe_configs as k32
from kavka.protocol.messages import k33_alter_configs as k33
from kavka.protocol.messages import k37_create_partitions as k37
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k75_describe_topic_partitions as k75
from tests.differential.accepted import Situation
from tests.differential.pair import succeeded
from tests.differential.partitions import (
    APPEND,
    DELETE,
    SET,
    SUBTRACT,
    TOPIC,
    UNKNOWN_TOPIC_ID,
    await_metadata,
)

LONG_MAX = 2**63 - 1

# The values at and beyond the limits of each topic config of Kafka 4.4.
CONFIG_VALUES = {
    "cleanup.policy": ("compact", "delete", "compact,delete", " delete , compact", "", "none"),
    "compression.gzip.level": (-2, -1, 0, 1, 9, 10),
    "compression.lz4.level": (0, 1, 17, 18),
    "compression.type": ("producer", "uncompressed", "zstd", "none", "GZIP"),
    "compression.zstd.level": (-131073, -131072, 22, 23),
    "delete.retention.ms": (-1, 0, LONG_MAX),
    "errors.deadletterqueue.group.enable": ("true", "false", "yes"),
    "file.delete.delay.ms": (-1, 0, 1000),
    "flush.messages": (0, 1, LONG_MAX),
    "flush.ms": (-1, 0, LONG_MAX),
    "follower.replication.throttled.replicas": ("", "*", "0:1", "0:1,1:1", "0"),
    "index.interval.bytes": (-1, 0, 2**31 - 1, 2**31),
    "leader.replication.throttled.replicas": ("", "*", "0:1", "*,0:1", "a:b"),
    "local.retention.bytes": (-3, -2, -1, 1000),
    "local.retention.ms": (-3, -2, -1, 1000),
    "max.compaction.lag.ms": (0, 1, 1000, LONG_MAX),
    "max.decompressed.message.bytes": (0, 2**31 - 9, 2**31 - 8),
    "max.message.bytes": (-1, 0, 2**31 - 1),
    "message.timestamp.after.max.ms": (-1, 0, LONG_MAX),
    "message.timestamp.before.max.ms": (-1, 0, LONG_MAX),
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "createtime"),
    "min.cleanable.dirty.ratio": (-0.1, 0, 0.25, 1, 1.1, "1e-4"),
    "min.compaction.lag.ms": (-1, 0, 1000, 1001),
    "min.insync.replicas": (0, 1, 2),
    "preallocate": ("false", "FALSE", "no"),
    "remote.copy.lag.bytes": (-2, -1, 0),
    "remote.copy.lag.ms": (-2, -1, 0),
    "remote.log.copy.disable": ("true", "false"),
    "remote.log.delete.on.disable": ("true", "false"),
    "remote.storage.enable": ("true", "false"),
    "retention.bytes": (-2, -1, 0, LONG_MAX, LONG_MAX + 1),
    "retention.ms": (-2, -1, 0, " 1000 ", "+5", "1_000", "1.0"),
    "segment.bytes": (13, 2**20 - 1, 2**20, 2**31 - 1),
    "segment.index.bytes": (3, 4, 1024),
    "segment.jitter.ms": (-1, 0, 1000),
    "segment.ms": (0, 1, LONG_MAX),
    "unclean.leader.election.enable": ("true", "False", "1"),
    "no.such.config": (1,),
}
VALUES_OF_OLDER_KAFKA = {
    ("flush.messages", "0"),
    ("segment.bytes", "1048575"),
    ("segment.index.bytes", "3"),
}
UNUSUAL_SPELLINGS = {" delete , compact", " 1000 ", "+5", "FALSE", "False", "1e-4", "0", "1"}


class Admin:
    """An admin client that works on a few topic names."""

    def __init__(self, pair):
        self.pair = pair
        self.names = [f"{pair.prefix}{name}" for name in ("a", "b.c", "b_c")]
        self.ids = {}

    def steps(self):
        """Return the steps with their weights."""
        return {
            self.create: 5,
            self.add_partitions: 2,
            self.delete: 1,
            self.metadata: 3,
            self.create_by_metadata: 0.7,
            self.describe_partitions: 1,
            self.alter_configs: 2,
            self.alter_configs_incrementally: 5,
            self.describe_configs: 2,
        }

    def _draw_name(self):
        pair = self.pair
        odd = ("", ".", "..", f"{pair.prefix}a b", f"{pair.prefix}é")
        long = pair.prefix.ljust(pair.pick(249, 250), "x")
        return pair.mostly(
            pair.pick(*self.names, *self.ids, *self.ids), *odd, long, long, rate=0.08
        )

    def _draw_names(self):
        return [self._draw_name() for _ in range(self.pair.pick(1, 1, 1, 2))]

    def _draw_configs(self):
        pair = self.pair
        names = pair.random.choices(list(CONFIG_VALUES), k=pair.pick(1, 1, 2))
        return [
            {
                "name": name,
                "value": pair.mostly(str(pair.pick(*CONFIG_VALUES[name])), None, "", "x"),
            }
            for name in names + pair.mostly([], names[:1], rate=0.03)
        ]

    def _draw_replicas(self):
        return self.pair.mostly([1], [], [5], [1, 1], [1, 5], [-1], rate=0.3)

    def _change(self, request, resources=()):
        """Send a request that may change topics, and wait until the change is in effect."""
        pair = self.pair
        configs = [config for resource in resources for config in resource.configs]
        older = any((each.name, each.value) in VALUES_OF_OLDER_KAFKA for each in configs)
        unusual = any(each.value in UNUSUAL_SPELLINGS for each in configs)
        unknown = any(getattr(each, "config_operation", SET) > SUBTRACT for each in configs)
        repeated = any(
            each.value is None and each.name == resource.configs[-1].name
            for resource in resources
            for each in resource.configs[:-1]
        )
        with (
            pair.during(Situation.REPEATED_CONFIG, repeated),
            pair.during(Situation.VALUE_OF_OLDER_KAFKA, older),
            pair.during(Situation.UNUSUAL_SPELLING, unusual),
            pair.during(Situation.UNKNOWN_OPERATION, unknown),
        ):
            pair.call(request)
        await_metadata(pair)

    def _draw_topic(self, name):
        pair = self.pair
        topic = k19.CreatableTopic(
            name=name,
            num_partitions=pair.mostly(pair.pick(1, 2, -1), 0, -2),
            replication_factor=pair.mostly(pair.pick(1, -1), 0, 2, -2),
        )
        if pair.chance(0.2):
            topic.num_partitions, topic.replication_factor = pair.mostly((-1, -1), (1, -1), (-1, 1))
            topic.assignments = [
                k19.CreatableReplicaAssignment(
                    partition_index=index, broker_ids=self._draw_replicas()
                )
                for index in pair.mostly(
                    pair.pick([0], [1, 0]), [1], [0, 0], [0, 2], [-1], rate=0.3
                )
            ]
        if pair.chance(0.4):
            topic.configs = [k19.CreatableTopicConfig(**each) for each in self._draw_configs()]
        return topic

    def create(self):
        pair, names = self.pair, self._draw_names()
        pair.topics.update(names)
        topics = [self._draw_topic(name) for name in names]
        self._change(
            k19.CreateTopicsRequest(topics=topics, validate_only=pair.chance(0.15)), topics
        )
        self._learn_ids(names)

    def _learn_ids(self, names):
        topics = [k03.MetadataRequestTopic(name=name) for name in dict.fromkeys(names)]
        response = self.pair.call(
            k03.MetadataRequest(topics=topics, allow_auto_topic_creation=False), 12
        )
        for name in names:
            if not response["topics"][name]["error_code"]:
                self.ids[name] = response["topics"][name]["topic_id"]

    def add_partitions(self):
        pair, topics = self.pair, []
        for name in self._draw_names():
            topic = k37.CreatePartitionsTopic(
                name=name, count=pair.pick(-1, 0, 1, 2, 3, 3, 4), assignments=None
            )
            if pair.chance(0.3):
                topic.assignments = [
                    k37.CreatePartitionsAssignment(broker_ids=self._draw_replicas())
                    for _ in range(pair.pick(0, 1, 1, 2))
                ]
            topics.append(topic)
        self._change(
            k37.CreatePartitionsRequest(
                topics=topics, timeout_ms=60_000, validate_only=pair.chance(0.15)
            )
        )

    def delete(self):
        pair, names = self.pair, self._draw_names()
        topics = []
        for name in names:
            topic_id = self.ids.get(name, UNKNOWN_TOPIC_ID)
            by_one = pair.pick({"name": name}, {"topic_id": topic_id})
            topics.append(
                k20.DeleteTopicState(
                    **pair.mostly(by_one, {}, {"name": name, "topic_id": topic_id})
                )
            )
        self._change(k20.DeleteTopicsRequest(topics=topics, topic_names=names, timeout_ms=60_000))
        pair.situations.append(Situation.AFTER_TOPIC_DELETION)

    def metadata(self):
        pair, names = self.pair, self._draw_names()
        version = pair.version(k03.MetadataRequest, lowest=4)
        topics = [k03.MetadataRequestTopic(name=name) for name in names]
        if version >= 12 and pair.chance(0.4):
            topics = [
                k03.MetadataRequestTopic(name=None, topic_id=self.ids.get(name, UNKNOWN_TOPIC_ID))
                for name in names
            ]
        request = k03.MetadataRequest(
            topics=topics,
            allow_auto_topic_creation=False,
            include_cluster_authorized_operations=pair.chance(0.3),
            include_topic_authorized_operations=pair.chance(0.3),
        )
        pair.read(request, version)

    def create_by_metadata(self):
        pair, name = self.pair, self._draw_name()
        if name in self.names[1:]:
            return  # if the colliding topic exists, auto-creation fails later and silently
        pair.topics.add(name)
        request = k03.MetadataRequest(topics=[k03.MetadataRequestTopic(name=name)])
        with pair.during(Situation.CREATION_BY_METADATA):
            error = pair.call(request)["topics"][name]["error_code"]
        if error == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            request.allow_auto_topic_creation = False
            pair.until(request, 12, succeeded)
            self._learn_ids([name])

    def describe_partitions(self):
        pair, names = self.pair, self._draw_names()
        cursor = k75.Cursor(
            topic_name=pair.mostly(names[0], "other"), partition_index=pair.pick(-1, 0, 1, 9)
        )
        request = k75.DescribeTopicPartitionsRequest(
            topics=[k75.TopicRequest(name=name) for name in names],
            response_partition_limit=pair.pick(0, 1, 2, 2000),
            cursor=pair.pick(None, cursor),
        )
        with pair.during(Situation.EMPTY_TOPIC_NAME, "" in names):
            pair.read(request)

    def alter_configs(self):
        resources = [
            k33.AlterConfigsResource(
                resource_type=TOPIC,
                resource_name=name,
                configs=[k33.AlterableConfig(**each) for each in self._draw_configs()],
            )
            for name in dict.fromkeys(self._draw_names())  # Kafka 4.3 hangs on a duplicate
        ]
        self._alter(k33.AlterConfigsRequest(resources=resources))

    def alter_configs_incrementally(self):
        pair, resources = self.pair, []
        for name in self._draw_names():
            configs = [
                k44.AlterableConfig(
                    config_operation=pair.mostly(
                        SET,
                        DELETE,
                        DELETE,
                        APPEND,
                        SUBTRACT,
                        pair.mostly(DELETE, 4, rate=0.3),
                        rate=0.25,
                    ),
                    **each,
                )
                for each in self._draw_configs()
            ]
            if pair.chance(0.15):
                operation, value = pair.pick(APPEND, SUBTRACT), pair.pick("compact", "delete")
                configs = [
                    k44.AlterableConfig(
                        name="cleanup.policy", config_operation=operation, value=value
                    )
                ]
            resources.append(
                k44.AlterConfigsResource(resource_type=TOPIC, resource_name=name, configs=configs)
            )
        self._alter(k44.IncrementalAlterConfigsRequest(resources=resources))

    def _alter(self, request):
        request.validate_only = self.pair.chance(0.1)
        self._change(request, request.resources)
        first = request.resources[0]
        self._describe_configs([first.resource_name], [each.name for each in first.configs])

    def describe_configs(self):
        self._describe_configs(self._draw_names(), self.pair.pick(None, [], ["retention.ms", "x"]))

    def _describe_configs(self, names, keys):
        resources = [
            k32.DescribeConfigsResource(
                resource_type=TOPIC, resource_name=name, configuration_keys=keys
            )
            for name in names
        ]
        self.pair.read(
            k32.DescribeConfigsRequest(resources=resources, include_synonyms=self.pair.chance(0.3))
        )


def administration(pair):
    """Create, change, describe and delete topics, with valid and invalid arguments."""
    admin = Admin(pair)
    pair.run_steps(2, {admin.create: 1})
    pair.run_steps(14, admin.steps())
