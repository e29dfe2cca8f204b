"""API keys, their version ranges in each Kafka release, and the lookup of message classes."""

from collections.abc import Mapping
from importlib import import_module
from typing import Final, NamedTuple

from kavka.protocol.schema import Message

type VersionRange = tuple[int, int]


class Api(NamedTuple):
    """One API and the version ranges that Kafka 1.1, 2.3 and 3.9 advertise in ApiVersions.

    A range is None if the release does not have the API. The 3.9 range excludes unstable versions
    and is also given for APIs that only KRaft clusters serve. ``flexible_since`` is the first
    version with compact lengths, tagged fields and the matching headers.
    """

    key: int
    name: str
    flexible_since: int | None
    in_1_1: VersionRange | None
    in_2_3: VersionRange | None
    in_3_9: VersionRange | None


APIS: Final[Mapping[int, Api]] = {
    api.key: api
    for api in (
        Api(0, "Produce", 9, (0, 5), (0, 7), (0, 11)),
        Api(1, "Fetch", 12, (0, 7), (0, 11), (0, 17)),
        Api(2, "ListOffsets", 6, (0, 2), (0, 5), (0, 9)),
        Api(3, "Metadata", 9, (0, 5), (0, 8), (0, 12)),
        Api(4, "LeaderAndIsr", 4, (0, 1), (0, 2), (0, 7)),
        Api(5, "StopReplica", 2, (0, 0), (0, 1), (0, 4)),
        Api(6, "UpdateMetadata", 6, (0, 4), (0, 5), (0, 8)),
        Api(7, "ControlledShutdown", 3, (0, 1), (0, 2), (0, 3)),
        Api(8, "OffsetCommit", 8, (0, 3), (0, 7), (0, 9)),
        Api(9, "OffsetFetch", 6, (0, 3), (0, 5), (0, 9)),
        Api(10, "FindCoordinator", 3, (0, 1), (0, 2), (0, 6)),
        Api(11, "JoinGroup", 6, (0, 2), (0, 5), (0, 9)),
        Api(12, "Heartbeat", 4, (0, 1), (0, 3), (0, 4)),
        Api(13, "LeaveGroup", 4, (0, 1), (0, 2), (0, 5)),
        Api(14, "SyncGroup", 4, (0, 1), (0, 3), (0, 5)),
        Api(15, "DescribeGroups", 5, (0, 1), (0, 3), (0, 5)),
        Api(16, "ListGroups", 3, (0, 1), (0, 2), (0, 5)),
        Api(17, "SaslHandshake", None, (0, 1), (0, 1), (0, 1)),
        Api(18, "ApiVersions", 3, (0, 1), (0, 2), (0, 4)),
        Api(19, "CreateTopics", 5, (0, 2), (0, 3), (0, 7)),
        Api(20, "DeleteTopics", 4, (0, 1), (0, 3), (0, 6)),
        Api(21, "DeleteRecords", 2, (0, 0), (0, 1), (0, 2)),
        Api(22, "InitProducerId", 2, (0, 0), (0, 1), (0, 5)),
        Api(23, "OffsetForLeaderEpoch", 4, (0, 0), (0, 3), (0, 4)),
        Api(24, "AddPartitionsToTxn", 3, (0, 0), (0, 1), (0, 5)),
        Api(25, "AddOffsetsToTxn", 3, (0, 0), (0, 1), (0, 4)),
        Api(26, "EndTxn", 3, (0, 0), (0, 1), (0, 4)),
        Api(27, "WriteTxnMarkers", 1, (0, 0), (0, 0), (0, 1)),
        Api(28, "TxnOffsetCommit", 3, (0, 0), (0, 2), (0, 4)),
        Api(29, "DescribeAcls", 2, (0, 0), (0, 1), (0, 3)),
        Api(30, "CreateAcls", 2, (0, 0), (0, 1), (0, 3)),
        Api(31, "DeleteAcls", 2, (0, 0), (0, 1), (0, 3)),
        Api(32, "DescribeConfigs", 4, (0, 1), (0, 2), (0, 4)),
        Api(33, "AlterConfigs", 2, (0, 0), (0, 1), (0, 2)),
        Api(34, "AlterReplicaLogDirs", 2, (0, 0), (0, 1), (0, 2)),
        Api(35, "DescribeLogDirs", 2, (0, 0), (0, 1), (0, 4)),
        Api(36, "SaslAuthenticate", 2, (0, 0), (0, 1), (0, 2)),
        Api(37, "CreatePartitions", 2, (0, 0), (0, 1), (0, 3)),
        Api(38, "CreateDelegationToken", 2, (0, 0), (0, 1), (0, 3)),
        Api(39, "RenewDelegationToken", 2, (0, 0), (0, 1), (0, 2)),
        Api(40, "ExpireDelegationToken", 2, (0, 0), (0, 1), (0, 2)),
        Api(41, "DescribeDelegationToken", 2, (0, 0), (0, 1), (0, 3)),
        Api(42, "DeleteGroups", 2, (0, 0), (0, 1), (0, 2)),
        Api(43, "ElectLeaders", 2, None, (0, 0), (0, 2)),
        Api(44, "IncrementalAlterConfigs", 1, None, (0, 0), (0, 1)),
        Api(45, "AlterPartitionReassignments", 0, None, None, (0, 0)),
        Api(46, "ListPartitionReassignments", 0, None, None, (0, 0)),
        Api(47, "OffsetDelete", None, None, None, (0, 0)),
        Api(48, "DescribeClientQuotas", 1, None, None, (0, 1)),
        Api(49, "AlterClientQuotas", 1, None, None, (0, 1)),
        Api(50, "DescribeUserScramCredentials", 0, None, None, (0, 0)),
        Api(51, "AlterUserScramCredentials", 0, None, None, (0, 0)),
        Api(52, "Vote", 0, None, None, (0, 1)),
        Api(53, "BeginQuorumEpoch", 1, None, None, (0, 1)),
        Api(54, "EndQuorumEpoch", 1, None, None, (0, 1)),
        Api(55, "DescribeQuorum", 0, None, None, (0, 2)),
        Api(56, "AlterPartition", 0, None, None, (0, 3)),
        Api(57, "UpdateFeatures", 0, None, None, (0, 1)),
        Api(58, "Envelope", 0, None, None, (0, 0)),
        Api(59, "FetchSnapshot", 0, None, None, (0, 1)),
        Api(60, "DescribeCluster", 0, None, None, (0, 1)),
        Api(61, "DescribeProducers", 0, None, None, (0, 0)),
        Api(62, "BrokerRegistration", 0, None, None, (0, 4)),
        Api(63, "BrokerHeartbeat", 0, None, None, (0, 1)),
        Api(64, "UnregisterBroker", 0, None, None, (0, 0)),
        Api(65, "DescribeTransactions", 0, None, None, (0, 0)),
        Api(66, "ListTransactions", 0, None, None, (0, 1)),
        Api(67, "AllocateProducerIds", 0, None, None, (0, 0)),
        Api(68, "ConsumerGroupHeartbeat", 0, None, None, (0, 0)),
        Api(69, "ConsumerGroupDescribe", 0, None, None, (0, 0)),
        Api(70, "ControllerRegistration", 0, None, None, (0, 0)),
        Api(71, "GetTelemetrySubscriptions", 0, None, None, (0, 0)),
        Api(72, "PushTelemetry", 0, None, None, (0, 0)),
        Api(73, "AssignReplicasToDirs", 0, None, None, (0, 0)),
        Api(74, "ListConfigResources", 0, None, None, (0, 0)),
        Api(75, "DescribeTopicPartitions", 0, None, None, (0, 0)),
        Api(76, "ShareGroupHeartbeat", 0, None, None, None),
        Api(77, "ShareGroupDescribe", 0, None, None, None),
        Api(78, "ShareFetch", 0, None, None, None),
        Api(79, "ShareAcknowledge", 0, None, None, None),
        Api(80, "AddRaftVoter", 0, None, None, (0, 0)),
        Api(81, "RemoveRaftVoter", 0, None, None, (0, 0)),
        Api(82, "UpdateRaftVoter", 0, None, None, (0, 0)),
        Api(83, "InitializeShareGroupState", 0, None, None, None),
        Api(84, "ReadShareGroupState", 0, None, None, None),
        Api(85, "WriteShareGroupState", 0, None, None, None),
        Api(86, "DeleteShareGroupState", 0, None, None, None),
        Api(87, "ReadShareGroupStateSummary", 0, None, None, None),
        Api(88, "StreamsGroupHeartbeat", 0, None, None, None),
        Api(89, "StreamsGroupDescribe", 0, None, None, None),
        Api(90, "DescribeShareGroupOffsets", 0, None, None, None),
        Api(91, "AlterShareGroupOffsets", 0, None, None, None),
        Api(92, "DeleteShareGroupOffsets", 0, None, None, None),
    )
}

CONSOLE_CLIENT_ID: Final = "kavka-console"
"""The client id of all requests that the console sends or forwards."""
LOGIN_CLIENT_ID: Final = "kavka-login"
"""The client id of the ApiVersions request before Kavka's own SASL logins.

It is offered the latest versions despite ``compatibility``, so that the client can learn its
session's lifetime. Releases up to 0.11 accept only limited versions in a login, and offer the
latest ones to :data:`CONSOLE_CLIENT_ID` regardless.
"""

APPEND_COPY: Final = 30_014

ADMIN_WRITES: Final = frozenset(
    (
        *(19, 20, 21, 37),  # topics and their records
        *(34, 43, 45, 64),  # replicas, leaders and brokers
        *(33, 44, 49),  # configs and quotas
        *(30, 31, 38, 39, 40, 51),  # ACLs, delegation tokens and users
        *(42, 47, 91, 92),  # groups and their offsets
        30_019,  # what a restore adds
    )
)
"""The keys of the APIs with which an administrator changes a cluster."""

PRIVATE: Final[Mapping[int, Api]] = {
    api.key: api
    for api in (
        Api(30_000, "DescribeStatistics", 0, None, None, None),
        Api(30_001, "DescribeConnections", 0, None, None, None),
        Api(30_002, "ReadManagementData", 0, None, None, None),
        Api(30_003, "WriteManagementData", 0, None, None, None),
        Api(30_004, "DescribeRebalances", 0, None, None, None),
        Api(30_005, "DescribeMachine", 0, None, None, None),
        Api(30_006, "ReadAudit", 0, None, None, None),
        Api(30_007, "DescribeHealth", 0, None, None, None),
        Api(30_008, "DescribeListeners", 0, None, None, None),
        Api(30_009, "DescribeCertificates", 0, None, None, None),
        Api(30_010, "StageCertificates", 0, None, None, None),
        Api(30_011, "ReadExport", 0, None, None, None),
        Api(30_012, "AppendSchemas", 0, None, None, None),
        Api(30_013, "CheckAccess", 0, None, None, None),
        Api(30_014, "AppendCopy", 0, None, None, None),
        Api(30_015, "AppendDeadLetters", 0, None, None, None),
        Api(30_016, "ResumeDeadLetters", 0, None, None, None),
        Api(30_017, "TrimVolume", 0, None, None, None),
        Api(30_018, "ReadStoredData", 0, None, None, None),
        Api(30_019, "RestoreStoredData", 0, None, None, None),
    )
}
"""Kavka's private APIs, whose keys are far above Kafka's.

ApiVersions does not advertise them, and each needs a permission on the cluster.
"""

RANGES_1_1: Final[Mapping[int, VersionRange]] = {
    api.key: api.in_1_1 for api in APIS.values() if api.in_1_1
}
RANGES_2_3: Final[Mapping[int, VersionRange]] = {
    api.key: api.in_2_3 for api in APIS.values() if api.in_2_3
}
ADDED_IN_KAFKA_4: Final[Mapping[int, VersionRange]] = {
    0: (0, 13),  # transaction protocol v2 (KIP-890), topic ids (KIP-516)
    1: (0, 18),
    2: (0, 11),
    3: (0, 13),
    8: (0, 10),  # OffsetCommit and OffsetFetch: topic ids
    9: (0, 10),
    15: (0, 6),
    18: (0, 5),  # checks the cluster id and node id (KIP-1242)
    26: (0, 5),  # EndTxn and TxnOffsetCommit: transaction protocol v2
    28: (0, 6),  # topic ids (KIP-1319)
    27: (0, 2),  # markers carry their transaction version (KIP-1228)
    35: (0, 5),
    42: (0, 3),
    45: (0, 1),  # a reassignment may forbid changing the replication factor (KIP-860)
    57: (0, 2),
    60: (0, 2),  # includes fenced brokers (KIP-1073)
    66: (0, 2),
    68: (0, 1),  # librdkafka requires v1 for the consumer group protocol
    69: (0, 1),
    74: (0, 1),  # resources other than client metrics (KIP-1142)
    76: (1, 1),  # share groups (KIP-932); v0 was an early access version
    77: (1, 1),
    78: (1, 2),
    79: (1, 2),
    83: (0, 0),  # the share coordinator (KIP-932); v1 carries completed counts (KIP-1226)
    84: (0, 0),
    85: (0, 1),
    86: (0, 0),
    87: (0, 1),
    90: (0, 1),  # the offsets of share groups
    91: (0, 0),
    92: (0, 0),
}
"""The version ranges that Kafka 4 extended and Kavka supports."""

LATEST: Final[Mapping[int, VersionRange]] = {
    **{api.key: api.in_3_9 for api in APIS.values() if api.in_3_9},
    **ADDED_IN_KAFKA_4,
}
_ALL: Final[Mapping[int, Api]] = {**APIS, **PRIVATE}
FLEXIBLE_SINCE: Final[Mapping[int, int]] = {
    api.key: api.flexible_since for api in _ALL.values() if api.flexible_since is not None
}

_REPORTED_NAMES: Final = {30_007: "DescribeTrouble"}
"""The names by which users' metrics and audit logs know an API that the code names differently."""


def api_name(key: int) -> str:
    """Return the name of an API, or ``unknown(N)`` for an unknown key."""
    api = _ALL.get(key)
    return _REPORTED_NAMES.get(key, api.name) if api else f"unknown({key})"


def module_name(key: int) -> str:
    """Return the name of an API's message module and handler module, such as ``k01_fetch``."""
    name = _ALL[key].name
    words = "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in name)
    return f"k{key:02}{words}"


def message_classes(key: int) -> tuple[type[Message], type[Message]]:
    """Import and return the request class and the response class of an API.

    Raises KeyError if Kavka does not declare the API's messages, as for the APIs of KRaft and of
    streams groups.
    """
    name = _ALL[key].name
    path = f"kavka.protocol.messages.{module_name(key)}"
    try:
        module = import_module(path)
    except ModuleNotFoundError as error:
        if error.name != path:
            raise
        raise KeyError(key) from error
    request, response = getattr(module, f"{name}Request"), getattr(module, f"{name}Response")
    return request, response
