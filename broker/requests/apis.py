"""The table of supported APIs, and the versions and features that the broker offers.

:data:`HANDLERS` lists the supported APIs and versions. :data:`NOT_SUPPORTED` lists Kafka's other
APIs, each with a reason. The ApiVersions response is computed from :data:`HANDLERS`, so the broker
offers exactly what it supports.
"""

from collections.abc import Mapping
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config import kafka_strict
from kavka.protocol import keys

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig

_PRODUCE: Final = 0
_END_TXN: Final = 26
_END_TXN_WITH_NEW_EPOCH: Final = 5
_CONSUMER_GROUP_HEARTBEAT: Final = 68
_SHARE_CONSUMER_APIS: Final = frozenset((76, 78, 79))

_LAST_WITH_TOPIC_NAMES: Final = {0: 12, 8: 9, 9: 9, 28: 5}
"""The highest versions of Produce and the offset APIs that identify topics by name.

A cluster whose topics may have no ids offers no higher version. Otherwise the Java producer would
use Produce v13 even for a topic without an id. Also, a commit by topic id would write records that
Kafka 2.3 cannot read.
"""

LAST_WITHOUT_KNOWN_IDS: Final = {**_LAST_WITH_TOPIC_NAMES, 1: 12}
"""The highest versions to offer while this broker lacks a topic's id.

They include Fetch, because a consumer can have learned that id from the controller.
"""

_LOWEST_IN_KAFKA_4: Final = {
    0: 3,
    1: 4,
    **dict.fromkeys((8, 19, 23), 2),
    **dict.fromkeys((2, 9, 20, 27, 29, 30, 31, 32, 34, 35, 38, 39, 40, 41), 1),
}
"""The lowest versions of the APIs whose first versions Kafka 4 has removed (KIP-896)."""


class HandlerEntry(NamedTuple):
    """A supported API: its key, its module in ``broker/handlers`` and its version range."""

    key: int
    module: str
    min_version: int
    max_version: int


def _table(*entries: tuple[int, str, int, int]) -> dict[int, HandlerEntry]:
    return {entry[0]: HandlerEntry(*entry) for entry in entries}


HANDLERS: Final[dict[int, HandlerEntry]] = _table(
    (0, "k00_produce", 0, 13),
    (1, "k01_fetch", 0, 18),
    (2, "k02_list_offsets", 0, 11),
    (3, "k03_metadata", 0, 13),
    (4, "k04_leader_and_isr", 0, 7),
    (5, "k05_stop_replica", 0, 4),
    (6, "k06_update_metadata", 0, 8),
    (7, "k07_controlled_shutdown", 0, 3),
    (8, "k08_offset_commit", 0, 10),
    (9, "k09_offset_fetch", 0, 10),
    (10, "k10_find_coordinator", 0, 6),
    (11, "k11_join_group", 0, 9),
    (12, "k12_heartbeat", 0, 4),
    (13, "k13_leave_group", 0, 5),
    (14, "k14_sync_group", 0, 5),
    (15, "k15_describe_groups", 0, 6),
    (16, "k16_list_groups", 0, 5),
    (17, "k17_sasl_handshake", 0, 1),
    (18, "k18_api_versions", 0, 5),
    (19, "k19_create_topics", 0, 7),
    (20, "k20_delete_topics", 0, 6),
    (21, "k21_delete_records", 0, 2),
    (22, "k22_init_producer_id", 0, 5),
    (23, "k23_offset_for_leader_epoch", 0, 4),
    (24, "k24_add_partitions_to_txn", 0, 5),
    (25, "k25_add_offsets_to_txn", 0, 4),
    (26, "k26_end_txn", 0, 5),
    (27, "k27_write_txn_markers", 0, 2),
    (28, "k28_txn_offset_commit", 0, 6),
    (29, "k29_describe_acls", 0, 3),
    (30, "k30_create_acls", 0, 3),
    (31, "k31_delete_acls", 0, 3),
    (32, "k32_describe_configs", 0, 4),
    (33, "k33_alter_configs", 0, 2),
    (34, "k34_alter_replica_log_dirs", 0, 2),
    (35, "k35_describe_log_dirs", 0, 5),
    (36, "k36_sasl_authenticate", 0, 2),
    (37, "k37_create_partitions", 0, 3),
    (38, "k38_create_delegation_token", 0, 3),
    (39, "k39_renew_delegation_token", 0, 2),
    (40, "k40_expire_delegation_token", 0, 2),
    (41, "k41_describe_delegation_token", 0, 3),
    (42, "k42_delete_groups", 0, 3),
    (43, "k43_elect_leaders", 0, 2),
    (44, "k44_incremental_alter_configs", 0, 1),
    (45, "k45_alter_partition_reassignments", 0, 1),
    (46, "k46_list_partition_reassignments", 0, 0),
    (47, "k47_offset_delete", 0, 0),
    (48, "k48_describe_client_quotas", 0, 1),
    (49, "k49_alter_client_quotas", 0, 1),
    (50, "k50_describe_user_scram_credentials", 0, 0),
    (51, "k51_alter_user_scram_credentials", 0, 0),
    (57, "k57_update_features", 0, 2),
    (60, "k60_describe_cluster", 0, 2),
    (61, "k61_describe_producers", 0, 0),
    (64, "k64_unregister_broker", 0, 0),
    (65, "k65_describe_transactions", 0, 0),
    (66, "k66_list_transactions", 0, 2),
    (68, "k68_consumer_group_heartbeat", 0, 1),
    (69, "k69_consumer_group_describe", 0, 1),
    (74, "k74_list_config_resources", 0, 1),
    (75, "k75_describe_topic_partitions", 0, 0),
    (76, "k76_share_group_heartbeat", 1, 1),
    (77, "k77_share_group_describe", 1, 1),
    (78, "k78_share_fetch", 1, 2),
    (79, "k79_share_acknowledge", 1, 2),
    (83, "k83_initialize_share_group_state", 0, 0),
    (84, "k84_read_share_group_state", 0, 0),
    (85, "k85_write_share_group_state", 0, 1),
    (86, "k86_delete_share_group_state", 0, 0),
    (87, "k87_read_share_group_state_summary", 0, 1),
    (90, "k90_describe_share_group_offsets", 0, 1),
    (91, "k91_alter_share_group_offsets", 0, 0),
    (92, "k92_delete_share_group_offsets", 0, 0),
)

PRIVATE_HANDLERS: Final[dict[int, HandlerEntry]] = _table(
    (58, "k58_envelope", 0, 0),
    (30_000, "k30000_describe_statistics", 0, 0),
    (30_001, "k30001_describe_connections", 0, 0),
    (30_002, "k30002_read_management_data", 0, 0),
    (30_003, "k30003_write_management_data", 0, 0),
    (30_004, "k30004_describe_rebalances", 0, 0),
    (30_005, "k30005_describe_machine", 0, 0),
    (30_006, "k30006_read_audit", 0, 0),
    (30_007, "k30007_describe_health", 0, 0),
    (30_008, "k30008_describe_listeners", 0, 0),
    (30_009, "k30009_describe_certificates", 0, 0),
    (30_010, "k30010_stage_certificates", 0, 0),
    (30_011, "k30011_read_export", 0, 0),
    (30_012, "k30012_append_schemas", 0, 0),
    (30_013, "k30013_check_access", 0, 0),
    (30_014, "k30014_append_copy", 0, 0),
    (30_015, "k30015_append_dead_letters", 0, 0),
    (30_016, "k30016_resume_dead_letters", 0, 0),
    (30_017, "k30017_trim_volume", 0, 0),
    (30_018, "k30018_read_stored_data", 0, 0),
    (30_019, "k30019_restore_stored_data", 0, 0),
)
"""The APIs that only the cluster's own principals and its administrators may call.

ApiVersions does not list them. All of them except Envelope are specific to Kavka.
"""

_KRAFT: Final = "KRaft only; metadata lives in ZooKeeper or the embedded store"
_FORWARDING: Final = "broker-to-controller forwarding; replicas write to the store themselves"
_TELEMETRY: Final = "client telemetry (KIP-714) needs a Java plug-in that receives the metrics"

NOT_SUPPORTED: Final[dict[int, str]] = {
    52: _KRAFT,
    53: _KRAFT,
    54: _KRAFT,
    55: _KRAFT,
    56: _FORWARDING,
    59: _KRAFT,
    62: _KRAFT,
    63: _KRAFT,
    67: _FORWARDING,
    70: _KRAFT,
    71: _TELEMETRY,
    72: _TELEMETRY,
    73: _KRAFT,
    **dict.fromkeys(range(80, 83), _KRAFT),
    **dict.fromkeys(range(88, 90), "streams groups (KIP-1071) are not implemented"),
}

COMPATIBILITY: Final = {
    "latest": keys.LATEST,
    "2.3.0": keys.RANGES_2_3,
    "1.1.0": keys.RANGES_1_1,
}
"""The values of the setting ``compatibility`` and the version ranges that each allows."""


def offered_versions(compatibility: str, topic_ids: bool = True) -> dict[int, tuple[int, int]]:
    """Return the lowest and highest supported version by API key, in key order."""
    ceiling = COMPATIBILITY[compatibility]
    offered = {}
    for key, entry in sorted(HANDLERS.items()):
        if key in ceiling:
            low, high = ceiling[key]
            low, high = max(low, entry.min_version), min(high, entry.max_version)
            if low <= high:
                offered[key] = (low, high)
    return offered if topic_ids else _capped(offered, _LAST_WITH_TOPIC_NAMES)


def without_topic_ids(offered: Mapping[int, tuple[int, int]]) -> dict[int, tuple[int, int]]:
    """Return ``offered`` without the versions that fail while this broker lacks a topic's id."""
    return _capped(offered, LAST_WITHOUT_KNOWN_IDS)


def _capped(
    offered: Mapping[int, tuple[int, int]], highest: Mapping[int, int]
) -> dict[int, tuple[int, int]]:
    return {key: (low, min(high, highest.get(key, high))) for key, (low, high) in offered.items()}


def has_topic_ids(config: "BrokerConfig") -> bool:
    """Return whether all topics have ids, which an old inter-broker protocol does not ensure."""
    return not config.has_fixed_protocol


def served_versions(config: "BrokerConfig") -> dict[int, tuple[int, int]]:
    """Return the API versions that applications may use."""
    offered = offered_versions(config.get_str("compatibility"), has_topic_ids(config))
    lowest = _LOWEST_IN_KAFKA_4 if kafka_strict.applies(config) else {}
    return {key: (lowest.get(key, low), high) for key, (low, high) in offered.items()}


def client_versions(config: "BrokerConfig") -> dict[int, tuple[int, int]]:
    """Return the API versions that are offered to applications.

    As in Kafka, Produce always starts at 0, or librdkafka would turn compression off.
    """
    served = served_versions(config)
    _, highest = served[_PRODUCE]
    return served | {_PRODUCE: (0, highest)}


def console_versions(config: "BrokerConfig") -> dict[int, tuple[int, int]]:
    """Return the API versions that are offered to requests with the console's client id.

    The ``compatibility`` setting limits applications to the API versions of an old Kafka release.
    The console is exempt, so that all its features keep working. Any client could use the console's
    client id, but that is harmless, because newer API versions grant no additional permissions.
    """
    return latest_versions(has_topic_ids(config))


@cache
def latest_versions(topic_ids: bool) -> dict[int, tuple[int, int]]:
    """Return the API versions without the limit of ``compatibility``."""
    return offered_versions("latest", topic_ids)


def features(compatibility: str, newest_protocol: bool) -> dict[str, int]:
    """Return the feature levels to advertise (KIP-584), by feature name.

    ``newest_protocol`` is false if ``inter.broker.protocol.version`` is set to an older version.
    Transaction version 2 (KIP-890) and eligible leader replicas are then not advertised. With
    transaction version 2, clients rely on leaders to add partitions to transactions, and get a new
    epoch after each transaction.

    ``metadata.version`` and ``kraft.version`` are never advertised, because they describe the KRaft
    log, which Kavka does not have.
    """
    offered = offered_versions(compatibility)
    levels = {}
    if _CONSUMER_GROUP_HEARTBEAT in offered:
        levels["group.version"] = 1
    if offered.keys() >= _SHARE_CONSUMER_APIS:
        levels["share.version"] = 2
    if newest_protocol and offered[_END_TXN][1] >= _END_TXN_WITH_NEW_EPOCH:
        levels["eligible.leader.replicas.version"] = 1
        levels["transaction.version"] = 2
    return levels
