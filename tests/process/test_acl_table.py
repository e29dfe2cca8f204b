"""Authorization of every API version, for SASL users with and without permissions."""

import re

import pytest

from kavka.broker.requests.apis import HANDLERS
from kavka.broker.security.authorization import (
    AUTHORIZED_OPERATIONS_OMITTED,
    Operation,
    Resource,
)
from kavka.protocol import keys
from kavka.protocol.messages import k00_produce as k00
from kavka.protocol.messages import k01_fetch as k01
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.protocol.messages import k15_describe_groups as k15
from kavka.protocol.messages import k16_list_groups as k16
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.messages import k60_describe_cluster as k60
from kavka.protocol.messages import k66_list_transactions as k66
from kavka.protocol.schema import ZERO_UUID
from tests.process.acl_fixtures import broker, users
from tests.support.acl_cases import (
    CASES,
    GROUP,
    MISSING,
    TOPIC,
    TOPIC_DENIED,
    TRANSACTION,
    Case,
    records,
)
from tests.support.acl_requests import (
    DENY,
    DESCRIBE_ALL,
    IDS,
    OFFERED,
    PREFIXED,
    USERS,
    Users,
    client,
    create_topics,
    denials,
    expect,
    grant,
    revoke_all,
    send_case,
    topic_id,
    versions,
)
from tests.support.broker_process import BrokerProcess
from tests.support.wire import WireClient, fetch_request, produce_request

__all__ = ["broker", "users"]


def test_every_api_has_its_case() -> None:
    assert {case.key for case in CASES} == set(HANDLERS)
    for key, (low, high) in OFFERED.items():
        requested = {version for case in CASES if case.key == key for version in versions(case)}
        missing = set(range(low, high + 1)) - requested
        # CreateTopics v0 has no validate_only, so it would really create the topic.
        assert missing <= {19: {0}}.get(key, set()), key


@pytest.mark.parametrize("case", CASES, ids=IDS)
def test_users_without_permissions_or_with_only_describe_are_denied(
    case: Case, users: Users
) -> None:
    identity = topic_id(users["admin"], TOPIC)
    for version in versions(case):
        expect(
            send_case(users["nobody"], case, version, TOPIC, identity), case.denied, case, version
        )
        seen = send_case(users["describer"], case, version, TOPIC, identity)
        expect(seen, case.describer, case, version)


@pytest.mark.parametrize("case", CASES, ids=IDS)
def test_users_with_the_required_permissions_are_allowed(case: Case, users: Users) -> None:
    identity = topic_id(users["admin"], TOPIC)
    revoke_all(users["admin"], "worker")
    grant(users["admin"], "worker", case.needs)
    for version in versions(case):
        response = send_case(users["worker"], case, version, TOPIC, identity)
        assert not denials(response), (version, response)


@pytest.mark.parametrize("case", [c for c in CASES if c.partly], ids=lambda c: f"{c.key}-{c.name}")
def test_users_with_only_some_required_permissions_are_denied(case: Case, users: Users) -> None:
    identity = topic_id(users["admin"], TOPIC)
    for permissions, code in case.partly:
        revoke_all(users["admin"], "worker")
        grant(users["admin"], "worker", permissions)
        for version in versions(case):
            response = send_case(users["worker"], case, version, TOPIC, identity)
            expect(response, code, case, version)


@pytest.mark.parametrize(
    "case", [c for c in CASES if c.names_topic], ids=lambda c: f"{c.key}-{c.name}"
)
def test_a_denial_does_not_reveal_whether_a_topic_exists(case: Case, users: Users) -> None:
    for version in versions(case):
        there = send_case(users["nobody"], case, version, TOPIC, ZERO_UUID)
        missing = send_case(users["nobody"], case, version, MISSING, ZERO_UUID)
        assert repr(there).replace(TOPIC, MISSING) == repr(missing)


# -- results that are filtered instead of denied ------------------------------------------------


def test_metadata_lists_only_topics_that_may_be_described(users: Users) -> None:
    admin, worker = users["admin"], users["worker"]
    revoke_all(admin, "worker")
    create_topics(admin, "t-list-1", "t-list-2", "u-list")
    grant(admin, "worker", [(Resource.TOPIC, "t-list-", Operation.WRITE)], pattern=PREFIXED)
    everything = k03.MetadataRequest(topics=None)
    for version in range(1, 13):
        listed = worker.call(everything, k03.MetadataResponse, version)
        assert sorted(str(topic.name) for topic in listed.topics) == ["t-list-1", "t-list-2"]
    assert users["nobody"].call(everything, k03.MetadataResponse, 12).topics == []
    oldest = users["nobody"].call(k03.MetadataRequest(topics=[]), k03.MetadataResponse, 0)
    assert oldest.topics == []
    seen = users["describer"].call(everything, k03.MetadataResponse, 12)
    assert {TOPIC, "u-list"} <= {topic.name for topic in seen.topics}


def test_a_topic_id_does_not_reveal_the_name_without_describe(users: Users) -> None:
    admin, unprivileged = users["admin"], users["nobody"]
    identity = topic_id(admin, TOPIC)
    for requested, code in ((identity, TOPIC_DENIED), (b"\7" * 16, 100)):
        request = k03.MetadataRequest(
            topics=[k03.MetadataRequestTopic(topic_id=requested, name=None)]
        )
        (topic,) = unprivileged.call(request, k03.MetadataResponse, 12).topics
        assert (topic.error_code, topic.name, topic.topic_id) == (code, None, requested)
    deletion = k20.DeleteTopicsRequest(topics=[k20.DeleteTopicState(topic_id=identity, name=None)])
    (result,) = unprivileged.call(deletion, k20.DeleteTopicsResponse, 6).responses
    assert (result.error_code, result.name) == (29, None)
    (result,) = users["describer"].call(deletion, k20.DeleteTopicsResponse, 6).responses
    assert (result.error_code, result.name) == (29, TOPIC)
    deletion = k20.DeleteTopicsRequest(topics=[k20.DeleteTopicState(name=MISSING)])
    (result,) = users["describer"].call(deletion, k20.DeleteTopicsResponse, 6).responses
    assert (result.error_code, result.name) == (3, MISSING)


def commit(wire: WireClient, group: str, topic: str) -> None:

    partition = k08.OffsetCommitRequestPartition(partition_index=0, committed_offset=5)
    topics = [k08.OffsetCommitRequestTopic(name=topic, partitions=[partition])]
    request = k08.OffsetCommitRequest(group_id=group, topics=topics)
    response = wire.call(request, k08.OffsetCommitResponse, 8)
    assert response.topics[0].partitions[0].error_code == 0


def test_only_groups_and_offsets_that_may_be_described_are_listed(
    users: Users,
) -> None:

    admin, worker = users["admin"], users["worker"]
    revoke_all(admin, "worker")
    create_topics(admin, "t-offsets")
    while admin.call(
        k10.FindCoordinatorRequest(key=GROUP), k10.FindCoordinatorResponse, 0
    ).error_code:
        pass
    for group in (GROUP, "h-there"):
        commit(admin, group, TOPIC)
        commit(admin, group, "t-offsets")
    grant(
        admin,
        "worker",
        [
            (Resource.GROUP, GROUP, Operation.READ),
            (Resource.TOPIC, "t-offsets", Operation.READ),
        ],
    )

    def listed(wire: WireClient) -> set[str]:
        response = wire.call(k16.ListGroupsRequest(), k16.ListGroupsResponse, 4)
        return {group.group_id for group in response.groups}

    assert listed(users["nobody"]) == set()
    assert listed(worker) == {GROUP}
    assert {GROUP, "h-there"} <= listed(users["describer"])
    request = k09.OffsetFetchRequest(group_id=GROUP, topics=None)
    for version in range(2, 8):
        response = worker.call(request, k09.OffsetFetchResponse, version)
        assert [topic.name for topic in response.topics] == ["t-offsets"]
    groups = [
        k09.OffsetFetchRequestGroup(group_id=name, topics=None) for name in (GROUP, "h-there")
    ]
    response = worker.call(k09.OffsetFetchRequest(groups=groups), k09.OffsetFetchResponse, 8)
    assert [group.error_code for group in response.groups] == [0, 30]
    assert [topic.name for topic in response.groups[0].topics] == ["t-offsets"]


def test_only_transactions_that_may_be_described_are_listed(
    users: Users,
) -> None:

    admin, worker = users["admin"], users["worker"]
    revoke_all(admin, "worker")
    for name in (TRANSACTION, "y-there"):
        request = k22.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000)
        while admin.call(request, k22.InitProducerIdResponse, 2).error_code:
            coordinator(admin, name)
    grant(admin, "worker", [(Resource.TRANSACTIONAL_ID, TRANSACTION, Operation.WRITE)])

    def listed(wire: WireClient) -> set[str]:
        response = wire.call(k66.ListTransactionsRequest(), k66.ListTransactionsResponse, 0)
        return {each.transactional_id for each in response.transaction_states}

    assert listed(users["nobody"]) == set()
    assert listed(worker) == {TRANSACTION}
    assert {TRANSACTION, "y-there"} <= listed(users["describer"])


def coordinator(wire: WireClient, transactional_id: str) -> None:

    request = k10.FindCoordinatorRequest(key=transactional_id, key_type=1)
    wire.call(request, k10.FindCoordinatorResponse, 1)


# -- authorized operations (KIP-430) ------------------------------------------------------------


def bits(*operations: Operation) -> int:
    return sum(1 << operation for operation in operations)


def test_authorized_operations_match_the_acls(users: Users) -> None:
    admin, worker = users["admin"], users["worker"]
    revoke_all(admin, "worker")
    read_write = [(Resource.TOPIC, TOPIC, op) for op in (Operation.READ, Operation.ALTER_CONFIGS)]
    group = [(Resource.GROUP, GROUP, Operation.DELETE)]
    grant(admin, "worker", [*read_write, *group])
    named = k03.MetadataRequest(topics=[k03.MetadataRequestTopic(name=TOPIC)])
    named.include_topic_authorized_operations = True
    named.include_cluster_authorized_operations = True
    for version in range(8, 13):
        response = worker.call(named, k03.MetadataResponse, version)
        assert response.topics[0].topic_authorized_operations == bits(
            Operation.READ,
            Operation.DESCRIBE,
            Operation.ALTER_CONFIGS,
            Operation.DESCRIBE_CONFIGS,
        )
        if version <= 10:
            assert response.cluster_authorized_operations == 0
    everything = admin.call(named, k03.MetadataResponse, 12)
    assert everything.topics[0].topic_authorized_operations == bits(
        Operation.READ,
        Operation.WRITE,
        Operation.CREATE,
        Operation.DELETE,
        Operation.ALTER,
        Operation.DESCRIBE,
        Operation.DESCRIBE_CONFIGS,
        Operation.ALTER_CONFIGS,
    )
    groups = k15.DescribeGroupsRequest(groups=[GROUP, "h-there"])
    groups.include_authorized_operations = True
    own, other = worker.call(groups, k15.DescribeGroupsResponse, 5).groups
    assert own.authorized_operations == bits(Operation.DELETE, Operation.DESCRIBE)
    assert (other.error_code, other.authorized_operations) == (30, AUTHORIZED_OPERATIONS_OMITTED)
    cluster = k60.DescribeClusterRequest(include_cluster_authorized_operations=True)
    responses = {user: users[user].call(cluster, k60.DescribeClusterResponse, 1) for user in USERS}
    assert all(response.brokers for response in responses.values())
    operations = {
        user: response.cluster_authorized_operations for user, response in responses.items()
    }
    assert operations == {
        "nobody": 0,
        "worker": 0,
        "describer": bits(Operation.DESCRIBE),
        "admin": bits(
            Operation.CREATE,
            Operation.ALTER,
            Operation.DESCRIBE,
            Operation.CLUSTER_ACTION,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
            Operation.IDEMPOTENT_WRITE,
        ),
    }


def test_create_topics_returns_configs_only_with_describe_configs(
    users: Users,
) -> None:
    admin, worker = users["admin"], users["worker"]
    revoke_all(admin, "worker")
    grant(admin, "worker", [(Resource.TOPIC, "t-new", Operation.CREATE)])
    topic = k19.CreatableTopic(name="t-new", num_partitions=1, replication_factor=1)
    request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=5000, validate_only=True)
    (result,) = worker.call(request, k19.CreateTopicsResponse, 7).topics
    assert (result.error_code, result.topic_config_error_code) == (0, 29)
    assert (result.configs, result.num_partitions, result.replication_factor) == (None, -1, -1)
    grant(admin, "worker", [(Resource.TOPIC, "t-new", Operation.DESCRIBE_CONFIGS)])
    (result,) = worker.call(request, k19.CreateTopicsResponse, 7).topics
    assert (result.topic_config_error_code, result.num_partitions) == (0, 1)
    assert result.configs


# -- when ACL changes apply ---------------------------------------------------------------------


def test_revoking_read_fails_a_delayed_fetch(users: Users) -> None:

    admin, worker = users["admin"], users["worker"]
    revoke_all(admin, "worker")
    create_topics(admin, "t-waited")
    grant(admin, "worker", [(Resource.TOPIC, "t-waited", Operation.READ)])
    worker.send(fetch_request("t-waited", 0, max_wait_ms=60_000), 11)
    grant(admin, "worker", [(Resource.TOPIC, "t-waited", Operation.READ)], permission=DENY)
    response = admin.call(produce_request("t-waited", records(), acks=1), k00.ProduceResponse, 7)
    assert response.responses[0].partition_responses[0].error_code == 0
    fetched = worker.receive(k01.FetchResponse, 11)
    assert fetched.responses[0].partitions[0].error_code == 29


def test_an_unauthenticated_client_is_anonymous(broker: BrokerProcess, users: Users) -> None:
    admin = users["admin"]
    named = k03.MetadataRequest(topics=[k03.MetadataRequestTopic(name=TOPIC)])
    with WireClient(broker.port) as nameless:
        (topic,) = nameless.call(named, k03.MetadataResponse, 9).topics
        assert topic.error_code == 29
        grant(admin, "ANONYMOUS", [(Resource.TOPIC, TOPIC, Operation.DESCRIBE)])
        (topic,) = nameless.call(named, k03.MetadataResponse, 9).topics
        assert topic.error_code == 0
    revoke_all(admin, "ANONYMOUS")


# -- the audit log ------------------------------------------------------------------------------


def test_the_audit_log_records_completed_and_denied_requests(
    broker: BrokerProcess, users: Users
) -> None:
    create_topics(users["admin"], "t-on-record")
    request = k03.MetadataRequest(topics=[k03.MetadataRequestTopic(name="t not\nfor me")])
    users["nobody"].call(request, k03.MetadataResponse, 9)
    lines = [line for line in broker.log().splitlines() if " audit: " in line]
    assert any(
        re.search(
            r"CreateTopics done resource=Topic:t-on-record principal=User:admin host=127\.0\.0\.1 "
            r"listener=SASL_PLAINTEXT client_id=wire$",
            line,
        )
        for line in lines
    )
    for case in CASES:
        if case.denied:
            name = keys.api_name(case.key)
            assert any(f" {name} denied " in line for line in lines), name


def test_a_deleted_acl_is_listed_for_every_filter_that_matches_it(broker: BrokerProcess) -> None:
    by_user = k31.DeleteAclsFilter(
        resource_type_filter=1,
        resource_name_filter=None,
        pattern_type_filter=1,
        principal_filter="User:twice",
        host_filter=None,
        operation=1,
        permission_type=1,
    )
    with client(broker, "admin") as admin:
        grant(admin, "twice", DESCRIBE_ALL)
        request = k31.DeleteAclsRequest(filters=[by_user, by_user])
        response = admin.call(request, k31.DeleteAclsResponse, 3)
    assert [len(result.matching_acls) for result in response.filter_results] == [
        len(DESCRIBE_ALL)
    ] * 2
