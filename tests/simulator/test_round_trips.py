"""The number of consecutive ZooKeeper round trips of bulk operations. ``pytest -s`` prints them."""

import pytest

from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.messages import k32_describe_configs as k32
from kavka.protocol.messages import k37_create_partitions as k37
from kavka.protocol.messages import k43_elect_leaders as k43
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.protocol.messages import k49_alter_client_quotas as k49
from kavka.protocol.messages import k50_describe_user_scram_credentials as k50
from kavka.protocol.messages import k51_alter_user_scram_credentials as k51
from kavka.protocol.topics import TopicPartition
from tests.simulator import node
from tests.simulator.cluster import Cluster
from tests.simulator.distant_store import ROUND_TRIP, distant_store
from tests.simulator.steps import pass_time, take_down

pytestmark = pytest.mark.simulator

PATIENCE = 1000  # virtual seconds
TOPIC, GROUP = 2, 32  # resource types
LITERAL, READ, DENY, ALLOW, ANY = 3, 3, 2, 3, 1


class Site:
    """A cluster far from its ZooKeeper, and the names of the items to work on."""

    def __init__(self, count: int) -> None:
        self.names = [f"n{number}" for number in range(count)]
        self.tps = [TopicPartition(name, 0) for name in self.names]
        self.cluster = Cluster(
            authorizer_class_name="kafka.security.authorizer.AclAuthorizer",
            super_users="User:ANONYMOUS",
            replica_lag_time_max_ms="30000",
            replica_fetch_wait_max_ms="1000",
            controller_socket_timeout_ms="30000",
        )
        self.first = self.cluster.controller()
        self.second, self.third = sorted(self.cluster.nodes.keys() - {self.first})
        self.too_slow: dict[str, int] = {}

    def broker(self, number):
        return self.cluster.nodes[number].process.broker

    def count(self, what, per_item, is_done, fixed=20) -> None:
        """Wait for an operation, and note if it takes more round trips than allowed."""
        trips = round(self.cluster.wait(is_done, PATIENCE) / ROUND_TRIP)
        print(f"{what}, {len(self.names)} items: {trips}")
        if trips > fixed + per_item * len(self.names):
            self.too_slow[what] = trips

    def call(self, what, per_item, request, response_class, version, until=lambda: True, **more):
        """Count the round trips of a request to the controller, and return its response."""

        async def send():
            link = await self.cluster.network.connect(self.cluster.controller(), 10.0)
            return await link.send(request, response_class, version, PATIENCE)

        self.settle()
        task = self.cluster.outside.start(send())
        self.count(what, per_item, lambda: task.done() and until(), **more)
        return task.result()

    def settle(self) -> None:
        pass_time(self.cluster, 0.2)
        controller = self.broker(self.cluster.controller()).controller
        loop = self.cluster.nodes[self.cluster.controller()].process.loop
        self.cluster.wait(
            loop.start(controller.list_reassignments([], timeout_ms=10**6)).done, PATIENCE
        )

    def create(self, *replicas) -> None:
        assignments = [k19.CreatableReplicaAssignment(partition_index=0, broker_ids=[*replicas])]
        topics = [
            k19.CreatableTopic(
                name=name, num_partitions=-1, replication_factor=-1, assignments=assignments
            )
            for name in self.names
        ]
        request = k19.CreateTopicsRequest(topics=topics, timeout_ms=10**6)
        succeeded(self.call("create topics", 0.5, request, k19.CreateTopicsResponse, 5).topics)

    def reassign(self, what, per_item, replicas, **more) -> None:
        partitions = [k45.ReassignablePartition(replicas=replicas)]
        topics = [k45.ReassignableTopic(name=name, partitions=partitions) for name in self.names]
        request = k45.AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=10**6)
        response = self.call(
            what, per_item, request, k45.AlterPartitionReassignmentsResponse, 0, **more
        )
        succeeded([each.partitions[0] for each in response.responses])

    def are_led_by(self, number) -> bool:
        return all(self.cluster.leads(number, tp) for tp in self.tps)

    def are_in_sync(self, number) -> bool:
        return all(number in self.cluster.zookeeper.state(tp).isr for tp in self.tps)

    def configure(self, what, kind, key, until) -> None:
        configs = [k44.AlterableConfig(name=key, config_operation=0, value="50000")]
        resources = [
            k44.AlterConfigsResource(resource_type=kind, resource_name=name, configs=configs)
            for name in self.names
        ]
        request = k44.IncrementalAlterConfigsRequest(resources=resources)
        succeeded(
            self.call(what, 0.25, request, k44.IncrementalAlterConfigsResponse, 1, until).responses
        )


def succeeded(results) -> None:
    assert {each.error_code for each in results} == {0}


def acl(name, permission):
    return k30.AclCreation(
        resource_type=TOPIC,
        resource_name=name,
        resource_pattern_type=LITERAL,
        principal="User:ann",
        host="*",
        operation=READ,
        permission_type=permission,
    )


def quota(client, value):
    entity = [k49.EntityData(entity_type="client-id", entity_name=client)]
    return k49.EntryData(entity=entity, ops=[k49.OpData(key="producer_byte_rate", value=value)])


@pytest.fixture(autouse=True)
def distant(monkeypatch):
    monkeypatch.setattr(node, "SimStore", distant_store)


@pytest.fixture(params=[60, *(pytest.param(n, marks=pytest.mark.long) for n in (10, 1000))])
def site(request, distant):
    return Site(request.param)


def test_topics(site):
    site.create(site.second)
    other = site.broker(site.second).override_store
    site.configure(
        "alter topic configs",
        TOPIC,
        "retention.ms",
        lambda: all(map(other.topic_overrides, site.names)),
    )

    resources = [
        k32.DescribeConfigsResource(
            resource_type=TOPIC, resource_name=name, configuration_keys=["retention.ms"]
        )
        for name in site.names
    ]
    request = k32.DescribeConfigsRequest(resources=resources)
    results = site.call("describe configs", 0.03, request, k32.DescribeConfigsResponse, 1).results
    assert [
        each.resource_name for each in results if each.configs[0].value == "50000"
    ] == site.names

    topics = [
        k37.CreatePartitionsTopic(name=name, count=2, assignments=None) for name in site.names
    ]
    request = k37.CreatePartitionsRequest(topics=topics, timeout_ms=10**6)
    succeeded(site.call("add partitions", 0.6, request, k37.CreatePartitionsResponse, 2).results)

    request = k20.DeleteTopicsRequest(topic_names=site.names, timeout_ms=10**6)
    succeeded(site.call("delete topics", 0.4, request, k20.DeleteTopicsResponse, 4).responses)
    assert not site.too_slow


def test_acls_users_quotas_and_groups(site):
    """Each change counts until another broker has applied it."""
    other = site.broker(site.second)
    table = other.authorizer.acls.table
    count = len(site.names)

    def has_all(kind):
        return lambda: len(other.override_store.cached(kind)) == count

    request = k30.CreateAclsRequest(creations=[acl(name, ALLOW) for name in site.names])
    site.call(
        "create ACLs", 0.25, request, k30.CreateAclsResponse, 1, lambda: len([*table]) == count
    )
    everything = k31.DeleteAclsFilter(
        resource_type_filter=ANY,
        resource_name_filter=None,
        pattern_type_filter=ANY,
        principal_filter=None,
        host_filter=None,
        operation=ANY,
        permission_type=ANY,
    )
    request = k31.DeleteAclsRequest(filters=[everything])
    site.call("delete ACLs", 0.25, request, k31.DeleteAclsResponse, 1, lambda: not [*table])

    upsertions = [
        k51.ScramCredentialUpsertion(
            name=name, mechanism=1, iterations=4096, salt=b"salt", salted_password=bytes(32)
        )
        for name in site.names
    ]
    request = k51.AlterUserScramCredentialsRequest(upsertions=upsertions)
    site.call(
        "create users", 0.25, request, k51.AlterUserScramCredentialsResponse, 0, has_all("users")
    )
    request = k50.DescribeUserScramCredentialsRequest(
        users=[k50.UserName(name=name) for name in site.names]
    )
    succeeded(
        site.call(
            "describe users", 0.03, request, k50.DescribeUserScramCredentialsResponse, 0
        ).results
    )

    request = k49.AlterClientQuotasRequest(entries=[quota(name, 1e6) for name in site.names])
    site.call("set quotas", 0.25, request, k49.AlterClientQuotasResponse, 0, has_all("clients"))
    site.configure("alter group configs", GROUP, "consumer.session.timeout.ms", has_all("groups"))
    assert not site.too_slow


def test_reassignments(site):
    cluster = site.cluster
    site.create(site.second)
    take_down(cluster, site.third)
    site.reassign("start moves", 0.05, [site.third])
    site.reassign("cancel moves", 0.1, None)
    controller = site.broker(site.first).controller
    site.reassign(
        "start and complete moves",
        0.6,
        [site.first],
        until=lambda: not controller.cached_reassignments(None),
        fixed=50,
    )
    cluster.wait(lambda: site.are_led_by(site.first))

    site.reassign("start moves again", 0.2, [site.third])
    site.settle()
    cluster.nodes[site.first].kill(power=False)
    cluster.wait(lambda: cluster.controller() == site.second)
    process = cluster.nodes[site.second].process
    listing = process.loop.start(
        process.broker.controller.list_reassignments(None, timeout_ms=10**6)
    )
    site.count("a new controller resumes moves", 0.2, listing.done, fixed=40)
    assert len(listing.result()) == len(site.names)
    assert not site.too_slow


def test_restarts_and_elections(site):
    cluster = site.cluster
    second = cluster.nodes[site.second]
    site.create(site.second, site.first)
    second.process.loop.start(second.process.stop())
    site.count("controlled shutdown", 0.03, lambda: site.are_led_by(site.first))
    cluster.wait(lambda: not second.is_up)
    second.start()
    cluster.wait(lambda: site.are_in_sync(site.second), PATIENCE)

    request = k43.ElectLeadersRequest(topic_partitions=None, timeout_ms=10**6)
    site.call(
        "elect leaders",
        0.03,
        request,
        k43.ElectLeadersResponse,
        1,
        lambda: site.are_led_by(site.second),
    )

    cluster.nodes[site.first].kill(power=False)
    cluster.wait(cluster.controller)
    site.count("a new controller repairs ISRs", 0.05, lambda: not site.are_in_sync(site.first))

    second.kill(power=True)
    pass_time(cluster, 3)
    second.start()
    site.count("start after a power loss", 0.25, lambda: second.is_ready, fixed=100)
    assert not site.too_slow


def test_a_follower_with_a_new_disk(site):
    cluster = site.cluster
    site.create(site.first, site.second)
    take_down(cluster, site.second)
    site.settle()
    second = cluster.nodes[site.second]
    second.replace_disk()
    second.start()
    site.count("start with a new disk", 0.1, lambda: second.is_ready, fixed=100)
    site.count("rejoin the ISRs", 0.15, lambda: site.are_in_sync(site.second), fixed=50)
    assert not site.too_slow


def test_concurrent_changes_keep_their_order():
    site = Site(0)
    tree = site.cluster.zookeeper.tree
    for creations in ([acl("old", DENY)], [acl("new", DENY), acl("old", ALLOW)]):
        site.call("ACLs", 0, k30.CreateAclsRequest(creations=creations), k30.CreateAclsResponse, 1)
    assert tree.exists("/kafka-acl/Topic/new").mzxid < tree.exists("/kafka-acl/Topic/old").mzxid

    request = k49.AlterClientQuotasRequest(entries=[quota("app", n) for n in range(1, 51)])
    site.call("quotas", 0, request, k49.AlterClientQuotasResponse, 0, fixed=110)
    assert not site.too_slow  # they take turns, instead of conflicting with each other
    assert site.broker(site.first).override_store.cached("clients") == {
        "app": {"producer_byte_rate": "50"}
    }
