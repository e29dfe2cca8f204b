"""UpdateMetadata: the controller sends the cluster metadata to every broker.

Versions:

* v1: A broker may have several endpoints.
* v2: Adds the brokers' racks.
* v3: Adds listener names.
* v4: Lists offline replicas.
* v5: Adds the broker epoch, and groups the partition states by topic.
* v6: Uses the flexible encoding, with compact lengths and tagged fields.
* v7: Adds topic ids.
* v8: Says whether the sender is a KRaft controller (KIP-866).

The field ``zk_version`` holds what Kafka later named the partition epoch. Three tagged fields are
Kavka extensions. Field 966 lists the members of ``isr`` that are only eligible leader replicas
(ELR), and field 320 the partition's losses. Field 516 accompanies the full metadata, and lists the
ids of recently deleted topics.
"""

from kavka.protocol.messages.k04_leader_and_isr import PartitionLoss
from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    string,
    uuid,
)


class UpdateMetadataPartitionState(Struct):
    topic_name: str = string(until=4)
    partition_index: int = int32()
    controller_epoch: int = int32()
    leader: int = int32()
    leader_epoch: int = int32()
    isr: list[int] = array(int32)
    zk_version: int = int32()
    replicas: list[int] = array(int32)
    offline_replicas: list[int] = array(int32, since=4)
    losses: list[PartitionLoss] = array(PartitionLoss, since=6, tag=320)
    eligible_leader_replicas: list[int] = array(int32, since=6, tag=966)


class UpdateMetadataTopicState(Struct):
    topic_name: str = string()
    topic_id: bytes = uuid(since=7)
    partition_states: list[UpdateMetadataPartitionState] = array(UpdateMetadataPartitionState)


class UpdateMetadataEndpoint(Struct):
    port: int = int32()
    host: str = string()
    listener: str = string(since=3)
    security_protocol: int = int16()


class UpdateMetadataBroker(Struct):
    id: int = int32()
    v0_host: str = string(until=0)
    v0_port: int = int32(until=0)
    endpoints: list[UpdateMetadataEndpoint] = array(UpdateMetadataEndpoint, since=1)
    rack: str | None = string(since=2, nullable=True)


class UpdateMetadataRequest(Message, key=6, versions=(0, 8), flexible=6):
    controller_id: int = int32()
    is_k_raft_controller: bool = boolean(since=8)
    type: int = int8(since=8, tag=0)
    controller_epoch: int = int32()
    broker_epoch: int = int64(since=5, default=-1)
    ungrouped_partition_states: list[UpdateMetadataPartitionState] = array(
        UpdateMetadataPartitionState, until=4
    )
    topic_states: list[UpdateMetadataTopicState] = array(UpdateMetadataTopicState, since=5)
    live_brokers: list[UpdateMetadataBroker] = array(UpdateMetadataBroker)
    deleted_topic_ids: list[bytes] = array(uuid, since=7, tag=516)


class UpdateMetadataResponse(Message, key=6, versions=(0, 8), flexible=6):
    error_code: int = int16()
