"""ACLs in a real ZooKeeper: the ACL store's scenarios, and interoperation with old Kafka tools."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import pytest
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from kavka.broker.security.acl import store as subject
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.replication.membership import registration
from kavka.replication.store.zookeeper import ZooKeeperStore
from kavka.replication.store.zookeeper_client import ZooKeeperSettings
from kavka.runtime.clock import SystemClock
from tests.cluster.kafka_cluster import Cluster, Member
from tests.support import acl_store_scenarios as scenarios
from tests.support.acl_store_scenarios import Member as AclMember
from tests.support.broker_process import wait_for
from tests.support.kafka_process import zookeeper_tool
from tests.support.secured import ADMIN, log_in, settings
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

PREFIXED = ("--resource-pattern-type", "prefixed")


def run(
    zookeeper: ZooKeeper, count: int, scenario: Callable[[list[AclMember]], Awaitable[None]]
) -> None:
    servers, _, path = zookeeper.chroot().partition("/")

    async def whole() -> None:
        settings = ZooKeeperSettings(servers, f"/{path}")
        stores = [await ZooKeeperStore.open(settings) for _ in range(count)]
        try:
            await registration.prepare_store(stores[0])
            members = [AclMember(store, SystemClock()) for store in stores]
            await scenario(members)
            for member in members:
                await member.acls.stop()
        finally:
            for store in stores:
                await store.close()

    asyncio.run(whole())


async def wait(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        await asyncio.sleep(0.01)  # polling interval


def test_znode_paths_and_contents_match_kafka(zookeeper: ZooKeeper) -> None:
    run(zookeeper, 1, lambda members: scenarios.bodies_and_paths_are_kafkas(*members))


def test_an_added_acl_is_visible_to_other_brokers_until_it_is_removed(zookeeper: ZooKeeper) -> None:
    run(
        zookeeper,
        2,
        lambda members: scenarios.what_was_added_is_found_by_others_until_it_is_removed(
            *members, wait
        ),
    )


def test_adding_an_existing_acl_sends_no_notification(zookeeper: ZooKeeper) -> None:
    run(zookeeper, 1, lambda members: scenarios.what_is_there_already_is_not_announced(*members))


def test_concurrent_writers_lose_no_acl(
    zookeeper: ZooKeeper, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subject, "_BACK_OFF_SECONDS", (0.0, 0.01))
    run(
        zookeeper,
        2,
        lambda members: scenarios.two_that_write_at_once_lose_nothing(*members, asyncio.gather),
    )


def test_old_change_notifications_are_removed(zookeeper: ZooKeeper) -> None:
    run(zookeeper, 2, lambda members: scenarios.old_announcements_are_removed(*members, wait))


# -- brokers and old tools ----------------------------------------------------------------------


def acls_tool(release: str, connect: str, *arguments: str) -> str:
    return zookeeper_tool(
        release, "kafka.admin.AclCommand", "--authorizer-properties",
        f"zookeeper.connect={connect}", *arguments,
    )  # fmt: skip


def may_describe(member: Member, topic: str) -> bool:
    """Return whether this broker allows alice to describe the topic."""
    port = int(member.settings["listeners"].split(",")[0].rpartition(":")[2])
    request = MetadataRequest(topics=[MetadataRequestTopic(name=topic)])
    request.allow_auto_topic_creation = False
    with log_in(WireClient(port), "alice") as alice:
        (response,) = alice.call(request, MetadataResponse, 9).topics
    return response.error_code != ErrorCode.TOPIC_AUTHORIZATION_FAILED


def wait_until_described(members: Sequence[Member], topic: str, *, described: bool = True) -> None:
    for member in members:
        wait_for(
            f"{topic} on {member.broker_id}",
            lambda member=member: may_describe(member, topic) is described,
        )


@pytest.mark.long
@pytest.mark.java
def test_brokers_obey_what_old_tools_write_and_old_tools_read_what_brokers_write(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    cluster = Cluster(zookeeper, tmp_path, size=0)
    for broker_id in (1, 2):
        own = settings(["alice"])
        plain, sasl = own["listeners"].split(",")
        own["listeners"] = f"{sasl},{plain}"
        # Brokers connect to each other on the plaintext listener.
        own["super.users"] = f"User:{ADMIN};User:ANONYMOUS"
        own["authorizer.class.name"] = "kafka.security.auth.SimpleAclAuthorizer"
        cluster.add(broker_id, own)
    try:
        cluster.start()
        members = list(cluster.members.values())
        cluster.create("orders", partitions=2, replicas=2)
        assert not any(may_describe(member, "orders") for member in members)
        for release, topic, prefix in (("1.1", "orders", ()), ("2.3", "bills-7", PREFIXED)):
            permissions = ("--allow-principal", "User:alice", "--operation", "Read")
            named = (*permissions, "--topic", topic[:6] if prefix else topic, *prefix)
            acls_tool(release, cluster.connect, "--add", *named)
            wait_until_described(members, topic)
            acls_tool(release, cluster.connect, "--remove", "--force", *named)
            wait_until_described(members, topic, described=False)
        for member in members:  # write through a different broker each time
            admin = AdminClient({"bootstrap.servers": member.bootstrap})
            name = f"by-{member.broker_id}"
            for kind in (ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED):
                acl = AclBinding(
                    restype=ResourceType.TOPIC,
                    name=name,
                    resource_pattern_type=kind,
                    principal="User:alice",
                    host="*",
                    operation=AclOperation.DESCRIBE,
                    permission_type=AclPermissionType.ALLOW,
                )
                admin.create_acls([acl])[acl].result(30)
            wait_until_described(members, name)
            listed = acls_tool("2.3", cluster.connect, "--list", "--topic", name)
            assert f"Topic:LITERAL:{name}" in listed
            listed = acls_tool("2.3", cluster.connect, "--list", "--topic", name, *PREFIXED)
            assert f"Topic:PREFIXED:{name}" in listed
            listed = acls_tool("1.1", cluster.connect, "--list", "--topic", name)
            assert "User:alice has Allow permission for operations: Describe" in listed
    finally:
        cluster.stop()
