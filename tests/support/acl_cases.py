"""The permissions that each API requires in Kafka, as a table of test cases.

Each case is sent in every supported version by three users: one without permissions, one who may
describe everything, and one with exactly the permissions in ``needs``.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from kavka.broker.security.authorization import CLUSTER_NAME, Operation, Resource
from kavka.protocol.records.batch import Record, build_batch

Permission = tuple[Resource, str, Operation]
Fields = Mapping[str, Any]

TOPIC = "t-there"
MISSING = "t-missing"
GROUP = "g-there"
TRANSACTION = "x-there"
BROKER_ID = "1"

OK = 0
TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, TRANSACTION_DENIED, TOKEN_DENIED = 29, 30, 31, 53, 65
NOT_ATTEMPTED = 55
DENIALS = {TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, TRANSACTION_DENIED, TOKEN_DENIED}
ILLEGAL_SASL_STATE = 34

_O = Operation


def _topic(operation: Operation, name: str = TOPIC) -> Permission:
    return Resource.TOPIC, name, operation


def _group(operation: Operation) -> Permission:
    return Resource.GROUP, GROUP, operation


def _cluster(operation: Operation) -> Permission:
    return Resource.CLUSTER, CLUSTER_NAME, operation


def _transaction(operation: Operation) -> Permission:
    return Resource.TRANSACTIONAL_ID, TRANSACTION, operation


class Case(NamedTuple):
    """One request to one API, with the expected authorization results.

    ``fields`` builds the request from a topic's name and id. ``denied`` is the error code for the
    user without permissions, and ``describer`` the code for the user who may describe everything (0
    means no authorization error). ``partly`` lists insufficient sets of permissions with their
    error codes.
    """

    key: int
    name: str
    fields: Callable[[str, bytes], Fields]
    needs: Sequence[Permission]
    denied: int
    describer: int
    versions: tuple[int, int] = (0, 99)
    partly: Sequence[tuple[Sequence[Permission], int]] = ()
    names_topic: bool = False  # if so, a denial must not reveal whether the topic exists
    silent_before: int = 0  # earlier versions have no error code field and return an empty result


def records(*, transactional: bool = False) -> bytes:
    record = Record(0, 1_700_000_000_000, b"k", b"v", ())
    if not transactional:
        return build_batch([record], base_offset=0)
    return build_batch(
        [record],
        base_offset=0,
        producer_id=7,
        producer_epoch=0,
        base_sequence=0,
        transactional=True,
    )


def _produce(topic: str, topic_id: bytes, transactional_id: str | None = None) -> Fields:
    data = records(transactional=transactional_id is not None)
    return {
        "transactional_id": transactional_id,
        "acks": 1,
        "timeout_ms": 1000,
        "topic_data": [
            {"name": topic, "topic_id": topic_id, "partition_data": [{"index": 0, "records": data}]}
        ],
    }


def _fetch(topic: str, topic_id: bytes, replica_id: int = -1) -> Fields:
    return {
        "replica_id": replica_id,
        "replica_state": None if replica_id < 0 else {"replica_id": replica_id},
        "min_bytes": 0,
        "topics": [
            {
                "topic": topic,
                "topic_id": topic_id,
                "partitions": [{"partition": 0, "partition_max_bytes": 1000}],
            }
        ],
    }


def _offset_commit(topic: str, topic_id: bytes) -> Fields:
    partition = {"partition_index": 0, "committed_offset": 1, "committed_metadata": ""}
    topics = [{"name": topic, "topic_id": topic_id, "partitions": [partition]}]
    return {"group_id": GROUP, "topics": topics}


def _txn_offset_commit(topic: str, topic_id: bytes) -> Fields:
    partition = {"partition_index": 0, "committed_offset": 1, "committed_metadata": ""}
    topics = [{"name": topic, "topic_id": topic_id, "partitions": [partition]}]
    return {"transactional_id": TRANSACTION, "group_id": GROUP, "topics": topics}


def _offset_fetch(topic: str, topic_id: bytes) -> Fields:
    topics = [{"name": topic, "partition_indexes": [0]}]
    group = {"group_id": GROUP, "topics": [{**topics[0], "topic_id": topic_id}]}
    return {"group_id": GROUP, "topics": topics, "groups": [group]}


def _coordinator(key: str, kind: int) -> Fields:
    return {"key": key, "key_type": kind, "coordinator_keys": [key]}


def _config(kind: int, name: str) -> Fields:
    return {"resources": [{"resource_type": kind, "resource_name": name}]}


def _add_partitions(topic: str) -> Fields:
    topics = [{"name": topic, "partitions": [0]}]
    return {
        "v3_and_below_transactional_id": TRANSACTION,
        "v3_and_below_topics": topics,
        "transactions": [{"transactional_id": TRANSACTION, "verify_only": True, "topics": topics}],
    }


def _offset_delete(topic: str) -> Fields:
    return {
        "group_id": GROUP,
        "topics": [{"name": topic, "partitions": [{"partition_index": 0}]}],
    }


def _share_beat(topic: str, _: bytes) -> Fields:
    # Not a join, which would make the other cases' group a share group.
    beat = {"member_id": "m", "member_epoch": 1, "subscribed_topic_names": [topic]}
    return {"group_id": GROUP, **beat}


def _share_offsets(topic: str, _: bytes) -> Fields:
    return {"groups": [{"group_id": GROUP, "topics": [{"topic_name": topic, "partitions": [0]}]}]}


def _share_fetch(_: str, topic_id: bytes) -> Fields:
    topics = [{"topic_id": topic_id, "partitions": [{"partition_index": 0}]}]
    return {"group_id": GROUP, "member_id": "m", "max_records": 1, "topics": topics}


def _share_state(_: str, topic_id: bytes) -> Fields:
    return {"group_id": GROUP, "topics": [{"topic_id": topic_id, "partitions": [{"partition": 0}]}]}


_ACL = {
    "resource_type": Resource.TOPIC,
    "resource_name": "t-acl",
    "principal": "User:x",
    "host": "*",
    "operation": Operation.READ,
    "permission_type": 3,
}
_ACL_FILTER = {
    "resource_type_filter": Resource.TOPIC,
    "resource_name_filter": "t-acl",
    "principal_filter": "User:x",
    "host_filter": "*",
    "operation": Operation.READ,
    "permission_type": 3,
}
_MARKER = {
    "producer_id": 7,
    "topics": [{"name": MISSING, "partition_indexes": [0]}],
}
_QUOTA = {
    "entity": [{"entity_type": "user", "entity_name": "nobody"}],
    "ops": [{"key": "producer_byte_rate", "value": 0.0, "remove": True}],
}

CASES: list[Case] = [
    Case(
        0,
        "records",
        fields=_produce,
        needs=[_topic(_O.WRITE)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        names_topic=True,
    ),
    Case(
        0,
        "records of a transaction",
        fields=lambda *topic: _produce(*topic, TRANSACTION),
        needs=[_topic(_O.WRITE), _transaction(_O.WRITE)],
        denied=TRANSACTION_DENIED,
        describer=TRANSACTION_DENIED,
        versions=(3, 99),
        partly=[([_topic(_O.WRITE)], TRANSACTION_DENIED), ([_transaction(_O.WRITE)], TOPIC_DENIED)],
    ),
    Case(
        1,
        "consumer",
        fields=_fetch,
        needs=[_topic(_O.READ)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        versions=(0, 12),
        names_topic=True,
    ),
    Case(
        1,
        "consumer, by id",
        fields=_fetch,
        needs=[_topic(_O.READ)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        versions=(13, 99),
    ),
    Case(
        1,
        "follower",
        fields=lambda topic, topic_id: _fetch(topic, topic_id, 1),
        needs=[_cluster(_O.CLUSTER_ACTION)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        partly=[([_topic(_O.READ)], TOPIC_DENIED)],
    ),
    Case(
        2,
        "offsets",
        fields=lambda topic, _: _named(topic, {"timestamp": -1, "max_num_offsets": 1}),
        needs=[_topic(_O.DESCRIBE)],
        denied=TOPIC_DENIED,
        describer=OK,
        names_topic=True,
    ),
    Case(
        3,
        "by name",
        fields=lambda topic, _: _metadata(topic, create=False),
        needs=[_topic(_O.DESCRIBE)],
        denied=TOPIC_DENIED,
        describer=OK,
        versions=(4, 99),
        names_topic=True,
    ),
    Case(
        3,
        "automatic creation",
        fields=lambda topic, _: _metadata("t-automatic", create=True),
        needs=[_topic(_O.CREATE, "t-automatic"), _topic(_O.DESCRIBE, "t-automatic")],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        partly=[([_topic(_O.CREATE, "t-automatic")], TOPIC_DENIED)],
    ),
    Case(
        3,
        "all topics",
        fields=lambda topic, _: {"topics": None},
        needs=[],
        denied=OK,
        describer=OK,
        versions=(1, 99),
    ),
    *(
        Case(key, "", lambda *_: {}, [_cluster(_O.CLUSTER_ACTION)], CLUSTER_DENIED, CLUSTER_DENIED)
        for key in (4, 5, 6, 7)
    ),
    Case(
        8,
        "",
        fields=_offset_commit,
        needs=[_group(_O.READ), _topic(_O.READ)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
        partly=[
            ([_group(_O.READ)], TOPIC_DENIED),
            ([_topic(_O.READ)], GROUP_DENIED),
        ],
        names_topic=True,
    ),
    Case(
        9,
        "",
        fields=_offset_fetch,
        needs=[_group(_O.DESCRIBE), _topic(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=OK,
        partly=[
            ([_group(_O.DESCRIBE)], TOPIC_DENIED),
            ([_topic(_O.DESCRIBE)], GROUP_DENIED),
        ],
        names_topic=True,
    ),
    Case(
        9,
        "all topics",
        fields=lambda *_: {"group_id": GROUP, "topics": None, "groups": _all_of()},
        needs=[_group(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=OK,
        versions=(2, 99),
    ),
    Case(
        10,
        "group",
        fields=lambda *_: _coordinator(GROUP, 0),
        needs=[_group(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=OK,
    ),
    Case(
        10,
        "transaction",
        fields=lambda *_: _coordinator(TRANSACTION, 1),
        needs=[_transaction(_O.DESCRIBE)],
        denied=TRANSACTION_DENIED,
        describer=OK,
        versions=(1, 99),
    ),
    *(
        Case(
            key,
            "",
            fields=lambda *_: {"group_id": GROUP, "member_id": "nobody"},
            needs=[_group(_O.READ)],
            denied=GROUP_DENIED,
            describer=GROUP_DENIED,
        )
        for key in (11, 12, 13, 14)
    ),
    Case(
        15,
        "",
        fields=lambda *_: {"groups": [GROUP]},
        needs=[_group(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=OK,
    ),
    Case(16, "", lambda *_: {}, [], OK, OK),
    Case(17, "", lambda *_: {"mechanism": "PLAIN"}, [], OK, OK),
    Case(18, "", lambda *_: _SOFTWARE, [], OK, OK),
    Case(
        19,
        "",
        fields=lambda topic, _: _new_topic(MISSING),
        needs=[_topic(_O.CREATE, MISSING)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        versions=(1, 99),  # validate_only needs version 1
    ),
    Case(
        19,
        "with Create on the cluster",
        fields=lambda topic, _: _new_topic(MISSING),
        needs=[_cluster(_O.CREATE)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        versions=(1, 99),
    ),
    Case(
        20,
        "",
        fields=lambda topic, _: _deletion("t-doomed"),
        needs=[_topic(_O.DELETE, "t-doomed")],
        denied=TOPIC_DENIED,
        describer=OK,  # a user with Describe may learn that the topic does not exist
    ),
    Case(
        21,
        "",
        fields=lambda topic, _: _named(topic, {"offset": 0}),
        needs=[_topic(_O.DELETE)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        names_topic=True,
    ),
    Case(
        22,
        "transactional",
        fields=lambda *_: _producer(TRANSACTION),
        needs=[_transaction(_O.WRITE)],
        denied=TRANSACTION_DENIED,
        describer=TRANSACTION_DENIED,
    ),
    Case(
        22,
        "idempotent",
        fields=lambda *_: _producer(None),
        needs=[_cluster(_O.IDEMPOTENT_WRITE)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
        partly=[([_topic(_O.READ)], CLUSTER_DENIED)],
    ),
    Case(
        22,
        "idempotent writer",
        fields=lambda *_: _producer(None),
        needs=[_topic(_O.WRITE, "anywhere")],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        23,
        "consumer",
        fields=lambda topic, _: _epochs(topic),
        needs=[_topic(_O.DESCRIBE)],
        denied=TOPIC_DENIED,
        describer=OK,
        names_topic=True,
    ),
    Case(
        23,
        "broker",
        fields=lambda topic, _: _epochs(topic),
        needs=[_cluster(_O.CLUSTER_ACTION)],
        denied=TOPIC_DENIED,
        describer=OK,
    ),
    Case(
        24,
        "",
        fields=lambda topic, _: _add_partitions(topic),
        needs=[_transaction(_O.WRITE), _topic(_O.WRITE)],
        denied=TRANSACTION_DENIED,
        describer=TRANSACTION_DENIED,
        versions=(0, 3),
        partly=[
            ([_transaction(_O.WRITE)], TOPIC_DENIED),
            ([_topic(_O.WRITE)], TRANSACTION_DENIED),
        ],
    ),
    Case(
        24,
        "among brokers",
        fields=lambda topic, _: _add_partitions(topic),
        needs=[_cluster(_O.CLUSTER_ACTION)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
        versions=(4, 99),
    ),
    Case(
        25,
        "",
        fields=lambda *_: {"transactional_id": TRANSACTION, "group_id": GROUP},
        needs=[_transaction(_O.WRITE), _group(_O.READ)],
        denied=TRANSACTION_DENIED,
        describer=TRANSACTION_DENIED,
        partly=[
            ([_transaction(_O.WRITE)], GROUP_DENIED),
            ([_group(_O.READ)], TRANSACTION_DENIED),
        ],
    ),
    Case(
        26,
        "",
        fields=lambda *_: {"transactional_id": TRANSACTION},
        needs=[_transaction(_O.WRITE)],
        denied=TRANSACTION_DENIED,
        describer=TRANSACTION_DENIED,
    ),
    Case(
        27,
        "coordinator",
        fields=lambda *_: {"markers": [_MARKER]},
        needs=[_cluster(_O.CLUSTER_ACTION)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        27,
        "tool",
        fields=lambda *_: {"markers": [_MARKER]},
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        28,
        "",
        fields=_txn_offset_commit,
        needs=[_transaction(_O.WRITE), _group(_O.READ), _topic(_O.READ)],
        denied=TRANSACTION_DENIED,
        describer=TRANSACTION_DENIED,
        partly=[
            ([_transaction(_O.WRITE), _topic(_O.READ)], GROUP_DENIED),
            ([_transaction(_O.WRITE), _group(_O.READ)], TOPIC_DENIED),
            ([_group(_O.READ), _topic(_O.READ)], TRANSACTION_DENIED),
        ],
        names_topic=True,
    ),
    Case(
        29,
        "",
        fields=lambda *_: _ACL_FILTER,
        needs=[_cluster(_O.DESCRIBE)],
        denied=CLUSTER_DENIED,
        describer=OK,
    ),
    Case(
        30,
        "",
        fields=lambda *_: {"creations": [_ACL]},
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        31,
        "",
        fields=lambda *_: {"filters": [_ACL_FILTER]},
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        32,
        "topic",
        fields=lambda topic, _: _config(2, topic),
        needs=[_topic(_O.DESCRIBE_CONFIGS)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        names_topic=True,
    ),
    Case(
        32,
        "broker",
        fields=lambda *_: _config(4, BROKER_ID),
        needs=[_cluster(_O.DESCRIBE_CONFIGS)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        32,
        "group",
        fields=lambda *_: _config(32, GROUP),
        needs=[_group(_O.DESCRIBE_CONFIGS)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
    ),
    Case(74, "", lambda *_: {}, [_cluster(_O.DESCRIBE_CONFIGS)], CLUSTER_DENIED, CLUSTER_DENIED),
    *(
        case
        for key in (33, 44)
        for case in (
            Case(
                key,
                "group",
                fields=lambda *_: _config(32, GROUP),
                needs=[_group(_O.ALTER_CONFIGS)],
                denied=GROUP_DENIED,
                describer=GROUP_DENIED,
                partly=[([_group(_O.READ), _group(_O.DESCRIBE_CONFIGS)], GROUP_DENIED)],
            ),
            Case(
                key,
                "topic",
                fields=lambda topic, _: _config(2, topic),
                needs=[_topic(_O.ALTER_CONFIGS)],
                denied=TOPIC_DENIED,
                describer=TOPIC_DENIED,
                names_topic=True,
            ),
            Case(
                key,
                "broker",
                fields=lambda *_: _config(4, BROKER_ID),
                needs=[_cluster(_O.ALTER_CONFIGS)],
                denied=CLUSTER_DENIED,
                describer=CLUSTER_DENIED,
            ),
        )
    ),
    Case(
        34,
        "",
        fields=lambda topic, _: _move_directory(topic),
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        35,
        "",
        fields=lambda *_: {"topics": None},
        needs=[_cluster(_O.DESCRIBE)],
        denied=CLUSTER_DENIED,
        describer=OK,
        silent_before=3,
    ),
    Case(36, "", lambda *_: {"auth_bytes": b""}, [], OK, OK),
    Case(
        37,
        "",
        fields=lambda topic, _: _more_partitions(topic),
        needs=[_topic(_O.ALTER)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        names_topic=True,
    ),
    Case(38, "", lambda *_: {"renewers": [], "max_lifetime_ms": -1}, [], OK, OK, versions=(0, 2)),
    Case(
        38,
        "for another user",
        fields=lambda *_: _token_of("other"),
        needs=[(Resource.USER, "User:other", _O.CREATE_TOKENS)],
        denied=TOKEN_DENIED,
        describer=TOKEN_DENIED,
        versions=(3, 99),
    ),
    *(Case(key, "", lambda *_: {"owners": []}, [], OK, OK) for key in (39, 40, 41)),
    Case(
        42,
        "",
        fields=lambda *_: {"groups_names": [GROUP]},
        needs=[_group(_O.DELETE)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
    ),
    Case(
        43,
        "",
        fields=lambda topic, _: _elections(topic),
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        45,
        "",
        fields=lambda topic, _: _reassignment(MISSING),
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(46, "", lambda *_: {"topics": None}, [_cluster(_O.DESCRIBE)], CLUSTER_DENIED, OK),
    Case(
        47,
        "",
        fields=lambda topic, _: _offset_delete(topic),
        needs=[_group(_O.DELETE), _topic(_O.READ)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
        partly=[([_topic(_O.READ)], GROUP_DENIED)],
    ),
    Case(
        48,
        "",
        fields=lambda *_: {},
        needs=[_cluster(_O.DESCRIBE_CONFIGS)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(
        49,
        "",
        fields=lambda *_: {"entries": [_QUOTA]},
        needs=[_cluster(_O.ALTER_CONFIGS)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(50, "", lambda *_: {"users": []}, [_cluster(_O.DESCRIBE)], CLUSTER_DENIED, OK),
    Case(
        51,
        "",
        fields=lambda *_: {"deletions": [{"name": "nobody", "mechanism": 1}]},
        needs=[_cluster(_O.ALTER)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
    ),
    Case(57, "", lambda *_: {}, [_cluster(_O.ALTER)], CLUSTER_DENIED, CLUSTER_DENIED),
    Case(60, "", lambda *_: {}, [], OK, OK),
    Case(
        61,
        "",
        fields=lambda topic, _: {"topics": [{"name": topic, "partition_indexes": [0]}]},
        needs=[_topic(_O.READ)],
        denied=TOPIC_DENIED,
        describer=TOPIC_DENIED,
        names_topic=True,
    ),
    Case(
        64, "", lambda *_: {"broker_id": 99}, [_cluster(_O.ALTER)], CLUSTER_DENIED, CLUSTER_DENIED
    ),
    Case(
        65,
        "",
        fields=lambda *_: {"transactional_ids": [TRANSACTION]},
        needs=[_transaction(_O.DESCRIBE)],
        denied=TRANSACTION_DENIED,
        describer=OK,
    ),
    Case(66, "", lambda *_: {}, [], OK, OK),
    Case(
        68,
        "group",
        fields=lambda *_: _beat([]),
        needs=[_group(_O.READ)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
    ),
    Case(
        68,
        "topic",
        fields=lambda topic, _: _beat([topic]),
        needs=[_group(_O.READ), _topic(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
        partly=[([_group(_O.READ)], TOPIC_DENIED)],
    ),
    Case(
        69,
        "",
        fields=lambda *_: {"group_ids": [GROUP]},
        needs=[_group(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=OK,
    ),
    Case(
        75,
        "",
        fields=lambda topic, _: {"topics": [{"name": topic}]},
        needs=[_topic(_O.DESCRIBE)],
        denied=TOPIC_DENIED,
        describer=OK,
        names_topic=True,
    ),
    Case(
        76,
        "",
        fields=_share_beat,
        needs=[_group(_O.READ), _topic(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
        partly=[([_group(_O.READ)], TOPIC_DENIED)],
    ),
    Case(77, "", lambda *_: {"group_ids": [GROUP]}, [_group(_O.DESCRIBE)], GROUP_DENIED, OK),
    Case(
        90,
        "",
        fields=_share_offsets,
        needs=[_group(_O.DESCRIBE), _topic(_O.DESCRIBE)],
        denied=GROUP_DENIED,
        describer=OK,
        partly=[([_group(_O.DESCRIBE)], TOPIC_DENIED)],
    ),
    Case(91, "", lambda *_: {"group_id": GROUP}, [_group(_O.READ)], GROUP_DENIED, GROUP_DENIED),
    Case(92, "", lambda *_: {"group_id": GROUP}, [_group(_O.DELETE)], GROUP_DENIED, GROUP_DENIED),
    Case(
        78,
        "",
        fields=_share_fetch,
        needs=[_group(_O.READ), _topic(_O.READ)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
        partly=[([_group(_O.READ)], TOPIC_DENIED)],
    ),
    Case(
        79,
        "",
        fields=lambda *_: {"group_id": GROUP, "member_id": "m"},
        needs=[_group(_O.READ)],
        denied=GROUP_DENIED,
        describer=GROUP_DENIED,
    ),
    Case(
        10,
        "a share partition",
        fields=lambda *_: _coordinator(f"{GROUP}:{'A' * 22}:0", 2),
        needs=[_cluster(_O.CLUSTER_ACTION)],
        denied=CLUSTER_DENIED,
        describer=CLUSTER_DENIED,
        versions=(6, 99),
    ),
    *(
        Case(
            key,
            "state",
            _share_state,
            [_cluster(_O.CLUSTER_ACTION)],
            CLUSTER_DENIED,
            CLUSTER_DENIED,
        )
        for key in range(83, 88)
    ),
]

_SOFTWARE = {"client_software_name": "table", "client_software_version": "1"}


def _named(topic: str, partition: Fields) -> Fields:
    return {"topics": [{"name": topic, "partitions": [{"partition_index": 0, **partition}]}]}


def _metadata(topic: str, *, create: bool) -> Fields:
    return {"topics": [{"name": topic}], "allow_auto_topic_creation": create}


def _all_of() -> list[Fields]:
    return [{"group_id": GROUP, "topics": None}]


def _new_topic(name: str) -> Fields:
    topic = {"name": name, "num_partitions": 1, "replication_factor": 1}
    return {"topics": [topic], "timeout_ms": 5000, "validate_only": True}


def _deletion(name: str) -> Fields:
    return {"topics": [{"name": name}], "topic_names": [name], "timeout_ms": 5000}


def _producer(transactional_id: str | None) -> Fields:
    return {"transactional_id": transactional_id, "transaction_timeout_ms": 10_000}


def _epochs(topic: str) -> Fields:
    return {"topics": [{"topic": topic, "partitions": [{"partition": 0}]}]}


def _move_directory(topic: str) -> Fields:
    return {"dirs": [{"path": "/nowhere", "topics": [{"name": topic, "partitions": [0]}]}]}


def _more_partitions(topic: str) -> Fields:
    topics = [{"name": topic, "count": 5, "assignments": None}]
    return {"topics": topics, "timeout_ms": 5000, "validate_only": True}


def _elections(topic: str) -> Fields:
    return {"topic_partitions": [{"topic": topic, "partitions": [0]}], "timeout_ms": 5000}


def _reassignment(topic: str) -> Fields:
    partitions = [{"partition_index": 0, "replicas": [1]}]
    return {"topics": [{"name": topic, "partitions": partitions}]}


def _token_of(user: str) -> Fields:
    owner = {"owner_principal_type": "User", "owner_principal_name": user}
    return {**owner, "renewers": [], "max_lifetime_ms": -1}


def _beat(topics: list[str]) -> Fields:
    return {
        "group_id": GROUP,
        "member_id": "m",
        "member_epoch": -1,
        "subscribed_topic_names": topics,
    }
