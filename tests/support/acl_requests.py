"""Helpers that grant permissions, send the requests of ``acl_cases`` and check the responses."""

from collections.abc import Mapping, Sequence
from typing import Any

from kavka.broker.requests.apis import offered_versions
from kavka.broker.security.authorization import CLUSTER_NAME, Operation, Resource
from kavka.protocol import keys
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.schema import Message, Struct
from tests.support.acl_cases import CASES, DENIALS, NOT_ATTEMPTED, Case, Permission
from tests.support.broker_process import BrokerProcess
from tests.support.secured import ADMIN, log_in, sasl_address
from tests.support.wire import WireClient

OFFERED = offered_versions("latest")
ALLOW, DENY = 3, 2
LITERAL, PREFIXED = 3, 4
DESCRIBE_ALL: Sequence[Permission] = (
    (Resource.TOPIC, "*", Operation.DESCRIBE),
    (Resource.GROUP, "*", Operation.DESCRIBE),
    (Resource.TRANSACTIONAL_ID, "*", Operation.DESCRIBE),
    (Resource.CLUSTER, CLUSTER_NAME, Operation.DESCRIBE),
)
USERS = (ADMIN, "nobody", "describer", "worker")
IDS = [f"{case.key}-{case.name}" for case in CASES]


def client(broker: BrokerProcess, user: str) -> WireClient:
    """Return a connection that is authenticated as ``user``."""
    return log_in(WireClient(int(sasl_address(broker).rpartition(":")[2])), user)


class Users(dict[str, WireClient]):
    """Connections by user name, each opened and authenticated on first use."""

    def __init__(self, broker: BrokerProcess) -> None:
        super().__init__()
        self._broker = broker

    def __missing__(self, user: str) -> WireClient:
        wire = self[user] = client(self._broker, user)
        return wire


def create_topics(admin: WireClient, *names: str) -> None:
    topics = [k19.CreatableTopic(name=n, num_partitions=1, replication_factor=1) for n in names]
    request = k19.CreateTopicsRequest(topics=topics, timeout_ms=10_000)
    response = admin.call(request, k19.CreateTopicsResponse, 3)
    assert {topic.error_code for topic in response.topics} <= {0, 36}


def grant(
    admin: WireClient,
    user: str,
    permissions: Sequence[Permission],
    *,
    permission: int = ALLOW,
    pattern: int = LITERAL,
    version: int = 3,
) -> None:
    creations = [
        k30.AclCreation(
            resource_type=resource,
            resource_name=name,
            resource_pattern_type=pattern,
            principal=f"User:{user}",
            host="*",
            operation=operation,
            permission_type=permission,
        )
        for resource, name, operation in permissions
    ]
    request = k30.CreateAclsRequest(creations=creations)
    response = admin.call(request, k30.CreateAclsResponse, version)
    assert [result.error_code for result in response.results] == [0] * len(permissions)


def revoke_all(admin: WireClient, user: str, version: int = 3) -> None:
    request = k31.DeleteAclsFilter(
        resource_type_filter=1,
        resource_name_filter=None,
        pattern_type_filter=1,
        principal_filter=f"User:{user}",
        host_filter=None,
        operation=1,
        permission_type=1,
    )
    response = admin.call(k31.DeleteAclsRequest(filters=[request]), k31.DeleteAclsResponse, version)
    assert [result.error_code for result in response.filter_results] == [0]


def build(struct: type[Struct], fields: Mapping[str, Any]) -> Any:
    """Build a message from nested mappings."""
    declared = {field.name: field for field in struct.FIELDS}
    values = {}
    for name, value in fields.items():
        if name not in declared:
            continue  # a field that this request class does not have
        element = declared[name].element
        if isinstance(element, type) and isinstance(value, list):
            value = [build(element, each) for each in value]
        elif isinstance(element, type) and value is not None:
            value = build(element, value)
        values[name] = value
    return struct(**values)


def codes(response: Struct) -> set[int]:
    """Return every nonzero error code in a response."""
    found = set()
    for field in type(response).FIELDS:
        value = getattr(response, field.name)
        if field.name == "topic_config_error_code":
            continue  # set on a successful CreateTopics; tested separately
        if field.name.endswith("error_code"):
            found.add(value)
        elif isinstance(value, Struct):
            found |= codes(value)
        elif isinstance(value, list):
            found = found.union(*(codes(each) for each in value if isinstance(each, Struct)))
    return found - {0}


def topic_id(admin: WireClient, name: str) -> bytes:
    request = k03.MetadataRequest(topics=[k03.MetadataRequestTopic(name=name)])
    request.allow_auto_topic_creation = False
    (topic,) = admin.call(request, k03.MetadataResponse, 12).topics
    return topic.topic_id


def versions(case: Case) -> range:
    low, high = OFFERED[case.key]
    return range(max(low, case.versions[0]), min(high, case.versions[1]) + 1)


def send_case(wire: WireClient, case: Case, version: int, topic: str, identity: bytes) -> Message:
    request, response = keys.message_classes(case.key)
    return wire.call(build(request, case.fields(topic, identity)), response, version)


def denials(response: Message) -> set[int]:
    return codes(response) & (DENIALS | {NOT_ATTEMPTED})


def expect(response: Message, code: int, case: Case, version: int) -> None:
    if code and version >= case.silent_before:
        assert denials(response) - {NOT_ATTEMPTED} == {code}, (version, response)
        assert codes(response) <= {code, NOT_ATTEMPTED}, (version, response)
    else:
        assert not denials(response), (version, response)
