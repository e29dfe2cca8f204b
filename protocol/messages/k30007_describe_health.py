"""DescribeHealth (private API): one broker's status, from which cluster health is computed."""

from enum import IntEnum
from typing import Final

from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    binary,
    boolean,
    int8,
    int16,
    int32,
    int64,
    nested,
    string,
)

# The names of rules that are no settings. Their values are "true" or "false".
ENCRYPTION_KEY: Final = "encryption key"
UPLOADED_CERTIFICATE: Final = "uploaded certificate"


class ZooKeeperState(IntEnum):
    """The state of a broker's connection to ZooKeeper."""

    UNKNOWN = 0
    NOT_USED = 1  # a standalone broker
    CONNECTED = 2
    SLOW = 3  # connected, but a request is overdue
    DISCONNECTED = 4


class DescribeHealthRequest(Message, key=30_007, versions=(0, 0), flexible=0):
    skip_disks: bool = boolean(tag=0)  # do not probe them, and leave slow_directories empty
    start_scrub: bool = boolean(tag=1)  # first start a scrubbing pass in each log directory
    with_capacity: bool = boolean(tag=10)  # fill in capacity
    remove_deleted: bool = boolean(tag=11)  # first remove the files that wait for their deletion
    probe_brokers: list[int] = array(int32, tag=12)  # test whether these brokers respond
    with_reach: bool = boolean(tag=20)  # fill in excessive_reach


class ShortIsr(Struct):
    topic: str = string()
    partition: int = int32()
    leader_epoch: int = int32()
    isr: list[int] = array(int32)
    min_isr: int = int32(tag=0)  # the effective min.insync.replicas; 0 if not reported
    expected_replicas: int = int32(tag=1)  # without those that a healthy move adds; 0 likewise


class ExpiringCertificate(Struct):
    listener: str = string()
    expires_ms: int = int64()
    certificate: bytes = binary()  # DER; the first to expire of those that handshakes need


class ConfiguredFactor(Struct):
    topic: str = string()  # an internal topic, which need not exist
    replication_factor: int = int16()


class ScrubStatus(Struct):
    path: str = string()  # of a log directory
    state: str = string()  # idle, running or offline
    ended_ms: int = int64()  # when the last pass ended; -1 if none has
    verified_bytes: int = int64()  # since the broker started
    is_off: bool = boolean(tag=0)  # passes run only on request


class ReplicaRange(Struct):
    topic: str = string()
    partition: int = int32()
    first_offset: int = int64()
    last_offset: int = int64()


class DiskUsage(Struct):
    used: int = int64()
    total: int = int64()
    limit: int = int64()  # the usage at which capacity.policy acts
    lives_at_threshold: bool = boolean()  # capacity.policy=time_base is what limits the usage


class ReplicaSize(Struct):
    topic: str = string()
    partition: int = int32()
    size: int = int64()
    allocated: int = int64()  # includes preallocated space
    is_kept: bool = boolean(tag=0)  # capacity.policy deletes none of its records
    preallocates: bool = boolean(tag=1)
    segment_bytes: int = int64(tag=2)


class DirectoryCapacity(Struct):
    path: str = string()
    volume: str = string()  # equal for all directories on one volume, of whichever broker
    usage: DiskUsage = nested(DiskUsage)  # of the volume
    removable: int = int64()  # bytes that remove_deleted would free
    replicas: list[ReplicaSize] = array(ReplicaSize)


class CapacityReport(Struct):
    budget: DiskUsage = nested(DiskUsage)  # of capacity.budget.bytes; the total is 0 if unset
    directories: list[DirectoryCapacity] = array(DirectoryCapacity)
    preallocates: bool = boolean(tag=0)  # log.preallocate


class Rule(Struct):
    listener: str = string()  # empty if it applies to the whole broker
    name: str = string()
    value: str = string()


class StandingProblem(Struct):
    kind: str = string()  # see kavka.runtime.standing_problems
    details: list[str] = array(string)  # empty if the user may not read them


class DescribeHealthResponse(Message, key=30_007, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    failed_directories: int = int32()  # number of offline log directories
    deleted_segments: int = int64()  # segments deleted by capacity.policy since the broker started
    certificate_expires_ms: int = int64(default=-1)  # earliest expiry time; -1 if none
    bandwidth: int = int64(default=-1)  # client bytes/s allowed in each direction; -1: unlimited
    broker_id: int = int32(tag=0, default=-1)
    zookeeper: int = int8(tag=1)  # a ZooKeeperState
    directory_failures: list[str] = array(string, tag=2)  # why each log directory is offline
    capacity_rejections: list[str] = array(string, tag=3)  # why producers are being rejected
    version: str = string(tag=4)  # of Kavka
    has_console: bool = boolean(tag=5)  # the console is running, and can evaluate alarms
    zookeeper_problem: str = string(tag=6)  # why a ZooKeeper that responds is not used
    zookeeper_servers_down: list[str] = array(string, tag=7)  # host:port
    short_isrs: list[ShortIsr] = array(ShortIsr, tag=8)  # of partitions that this broker leads
    slow_directories: list[str] = array(string, tag=9)  # paths whose disk is slow or stalled
    wall_ms: int = int64(tag=12, default=-1)  # the system clock; -1 if a test controls the clock
    clock_jump_ms: int = int64(tag=13)  # the forward jump that deletion by age ignores
    configured_factors: list[ConfiguredFactor] = array(ConfiguredFactor, tag=14)
    machine: str = string(tag=15)  # broker.machine, or else the inter-broker host
    expanded_isrs: list[ShortIsr] = array(ShortIsr, tag=16)  # metadata may lag; may be full
    truncated_bytes: int = int64(tag=20)  # of all records that truncations have set aside
    truncated_partitions: int = int32(tag=21)  # partitions in which some of them were committed
    truncated_places: list[str] = array(string, tag=22)  # where the first of those records are
    saturation: int = int8(tag=23)  # percentage of the last 10 s in which requests had to queue
    saturated_ms: int = int64(tag=24)  # all such time since the broker started
    busiest_clients: list[str] = array(string, tag=25)  # of those 10 s, each with its share
    excessive_reach: int = int8(tag=28)  # see kavka.storage.directories.capacity_forecast
    damaged_partitions: int = int32(tag=30)
    damaged_places: list[str] = array(string, tag=31)  # the first of them, with their offsets
    repairs: int = int64(tag=32)  # replicas repaired since the broker started
    scrubs: list[ScrubStatus] = array(ScrubStatus, tag=33)
    damaged_ranges: list[ReplicaRange] = array(ReplicaRange, tag=34)  # each spans a log's damage
    missing_heads: list[ReplicaRange] = array(ReplicaRange, tag=35)  # segments deleted by hand
    copied_partitions: list[str] = array(string, tag=36)  # to this broker; as topic-index
    certificates: list[ExpiringCertificate] = array(ExpiringCertificate, tag=40)
    security_problems: list[str] = array(string, tag=41)  # of TLS and SASL, each with its remedy
    listeners: list[str] = array(string, tag=42)  # the names of those that are advertised
    rejected_settings: int = int32(tag=43)  # dynamic settings that cannot be applied
    setting_problems: list[str] = array(string, tag=44)  # the first of them, with their remedies
    rules: list[Rule] = array(Rule, tag=45)  # what keeps records or admits users
    dead_letter_partitions: int = int32(tag=50)  # share partitions that cannot write theirs
    dead_letter_problems: list[str] = array(string, tag=51)  # the reasons of the first of them
    capacity: CapacityReport | None = nested(CapacityReport, tag=70)  # only on request
    unused_listeners: list[str] = array(string, tag=71)  # no request since the broker started
    problems: list[StandingProblem] = array(StandingProblem, tag=80)
    has_probed: bool = boolean(tag=90)  # false from a broker without peers
    responding_brokers: list[int] = array(int32, tag=91)  # probed, and served a new connection
