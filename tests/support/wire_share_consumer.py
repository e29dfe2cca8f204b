"""Share consumers that send single requests, and the topics that they consume."""

import base64
import itertools
import time

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k44_incremental_alter_configs as configs
from kavka.protocol.messages import k78_share_fetch as k78
from kavka.protocol.messages import k79_share_acknowledge as k79
from kavka.protocol.messages import k83_initialize_share_group_state as k83
from kavka.protocol.messages import k87_read_share_group_state_summary as k87
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.records.batch import Record, build_batch, iter_batches, read_header
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient

FOREVER_MS = 3_600_000  # a fetch that waits this out fails by the client's timeout

_NUMBERS = itertools.count()


def port_of(address):
    return int(address.rpartition(":")[2])


def batch(count, size=10, timestamp=None):
    timestamp = timestamp or int(time.time() * 1000)
    records = [Record(at, timestamp, b"k", bytes(size), ()) for at in range(count)]
    return build_batch(records, base_offset=0)


class Queue:
    """A topic, and a share group of the same name whose state is initialized."""

    def __init__(self, port, name=None, partitions=1, start=0, **topic_config):
        """Create a topic with one replica, unless ``name`` is that of an existing topic."""
        self.port, self.partitions = port, partitions
        self.name = name or f"queue-{next(_NUMBERS)}"
        self.client = WireClient(port)
        self.members = []
        if name is None:
            self.client.create_topics(self.name, partitions=partitions, **topic_config)
        request = MetadataRequest(topics=[MetadataRequestTopic(name=self.name)])
        self.topic_id = self.client.call(request, MetadataResponse, 12).topics[0].topic_id
        if start is not None:
            self.initialize(start)

    def close(self):
        for each in (self.client, *self.members):
            each.socket.close()

    def member(self, port=None, **options):
        self.members.append(Member(self, port or self.port, **options))
        return self.members[-1]

    def produce(self, *counts, partition=0, **options):
        """Append one batch for each number of records."""
        for count in counts:
            response = self.client.produce(self.name, batch(count, **options), partition=partition)
            assert not response.responses[0].partition_responses[0].error_code

    def configure(self, **values):
        changes = [
            configs.AlterableConfig(name=name.replace("_", "."), value=str(value))
            for name, value in values.items()
        ]
        resource = configs.AlterConfigsResource(
            resource_type=32, resource_name=self.name, configs=changes
        )
        request = configs.IncrementalAlterConfigsRequest(resources=[resource])
        (result,) = self.client.call(request, configs.IncrementalAlterConfigsResponse, 1).responses
        assert not result.error_code, result.error_message

    def initialize(self, start, state_epoch=1):
        for index in range(self.partitions):
            data = k83.PartitionData(partition=index, state_epoch=state_epoch, start_offset=start)
            topic = k83.InitializeStateData(topic_id=self.topic_id, partitions=[data])
            request = k83.InitializeShareGroupStateRequest(group_id=self.name, topics=[topic])
            self._call_coordinator(index, request, k83.InitializeShareGroupStateResponse, 0)

    def stored(self):
        """Return the stored start offset and delivery complete count of partition 0."""
        data = k87.PartitionData(partition=0, leader_epoch=-1)
        topic = k87.ReadStateSummaryData(topic_id=self.topic_id, partitions=[data])
        request = k87.ReadShareGroupStateSummaryRequest(group_id=self.name, topics=[topic])
        found = self._call_coordinator(0, request, k87.ReadShareGroupStateSummaryResponse, 1)
        return found.start_offset, found.delivery_complete_count

    def _call_coordinator(self, index, request, response_class, version):
        topic_id = base64.urlsafe_b64encode(self.topic_id).decode().rstrip("=")
        find = FindCoordinatorRequest(
            key_type=2, coordinator_keys=[f"{self.name}:{topic_id}:{index}"]
        )

        def attempt():
            (found,) = self.client.call(find, FindCoordinatorResponse, 6).coordinators
            if found.error_code:
                return None
            with WireClient(found.port) as client:
                result = client.call(request, response_class, version).results[0].partitions[0]
            return None if result.error_code else result

        return wait_for("the share coordinator", attempt)


class Member(WireClient):
    """A member with a share session. An acknowledgement is ``(first, last, *types)``."""

    def __init__(self, queue, port, version=2, client_id="wire"):
        super().__init__(port, client_id=client_id)
        self.queue, self.version = queue, version
        self.member_id = f"member-{next(_NUMBERS)}"
        self.epoch = 0

    def _session(self, fields):
        epoch, self.epoch = self.epoch, self.epoch + 1
        ids = {"group_id": self.queue.name, "member_id": self.member_id}
        return {**ids, "share_session_epoch": epoch, **fields}

    def send_fetch(self, *acks, **fields):
        """Fetch from all partitions, and acknowledge records of partition 0."""
        partitions = [k78.FetchPartition(partition_index=at) for at in range(self.queue.partitions)]
        partitions[0].acknowledgement_batches = _batches(k78, acks)
        defaults = {
            "topics": [k78.FetchTopic(topic_id=self.queue.topic_id, partitions=partitions)],
            "max_wait_ms": FOREVER_MS,
            "min_bytes": 1,
            "max_records": 500,
            "batch_size": 500,
        }
        self.send(k78.ShareFetchRequest(**self._session(defaults | fields)), self.version)

    def receive_fetch(self):
        return self.receive(k78.ShareFetchResponse, self.version)

    def share_fetch(self, *acks, **fields):
        self.send_fetch(*acks, **fields)
        return self.receive_fetch()

    def acquire(self, *acks, **fields):
        """Wait for records, and return the acquired ranges."""
        return acquired(self.share_fetch(*acks, **fields))

    def poll(self, *acks):
        """Return the ranges that can be acquired now."""
        return self.acquire(*acks, max_wait_ms=20)

    def send_acknowledge(self, *acks, partition=0, **fields):
        listed = k79.AcknowledgePartition(
            partition_index=partition, acknowledgement_batches=_batches(k79, acks)
        )
        topics = [k79.AcknowledgeTopic(topic_id=self.queue.topic_id, partitions=[listed])]
        request = k79.ShareAcknowledgeRequest(**self._session({"topics": topics, **fields}))
        self.send(request, self.version)

    def receive_acknowledge(self):
        return self.receive(k79.ShareAcknowledgeResponse, self.version)

    def acknowledge(self, *acks, **fields):
        """Return the request's error code, or else the partition's."""
        self.send_acknowledge(*acks, **fields)
        response = self.receive_acknowledge()
        return ErrorCode(response.error_code or only(response).error_code)


def _batches(module, acks):
    return [
        module.AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=types)
        for first, last, *types in acks
    ]


def partitions_of(response):
    assert not response.error_code, ErrorCode(response.error_code)
    return [each for topic in response.responses for each in topic.partitions]


def only(response):
    (partition,) = partitions_of(response)
    return partition


def acquired(response):
    """Return the acquired ranges of a response without errors, as (first, last, delivery count)."""
    ranges = []
    for partition in partitions_of(response):
        assert (partition.error_code, partition.acknowledge_error_code) == (0, 0), partition
        for each in partition.acquired_records:
            ranges.append((each.first_offset, each.last_offset, each.delivery_count))
    return ranges


def base_offsets(response):
    """Return the base offsets of the batches in a response for one partition."""
    records = only(response).records
    return [read_header(records, at).base_offset for at, _, _ in iter_batches(records)]
