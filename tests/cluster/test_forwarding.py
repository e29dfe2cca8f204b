"""Real clients administer a cluster through a broker that is not the controller."""

import asyncio

import pytest
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from kazoo.client import KazooClient

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k19_create_topics as k19
from kavka.testing import KavkaCluster
from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.support import secured
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_api import results
from tests.support.wire import WireClient
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

ALLOWED = "listener.name.sasl_plaintext.allowed.principals"


def audit_lines(member, text):
    files = member.data_dir.rglob("*audit*.log")
    return [line for path in files for line in path.read_text().splitlines() if text in line]


def test_the_receiving_listener_admits_the_user_and_the_controller_authorizes(zookeeper, tmp_path):
    cluster = Cluster(zookeeper, tmp_path, 0, LASTING_SESSIONS)
    for broker_id, allowed in {1: "User:barred", 2: "User:admin;User:guest"}.items():
        own = secured.settings(["barred", "guest"])
        own["super.users"] = "User:ANONYMOUS;User:admin;User:barred"
        own["listener.name.management.allowed.principals"] = "User:barred"
        cluster.add(broker_id, {**own, ALLOWED: allowed})

    def create_as(user):
        topic = k19.CreatableTopic(name=f"of-{user}", num_partitions=1, replication_factor=1)
        request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=30_000)
        with WireClient(int(secured.sasl_address(cluster[2]).rpartition(":")[2])) as wire:
            response = secured.log_in(wire, user).call(request, k19.CreateTopicsResponse, 7)
        return response.topics[0].error_code

    try:
        cluster[1].start()  # becomes the controller
        cluster[2].start()
        assert create_as("admin") == ErrorCode.NONE
        assert create_as("guest") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert create_as("barred") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        wait_for("the denial's audit line", lambda: audit_lines(cluster[2], "of-barred"))
        (line,) = wait_for("the audit line", lambda: audit_lines(cluster[1], "of-admin"))
        assert "User:admin" in line and "SASL_PLAINTEXT" in line
        assert audit_lines(cluster[2], "of-admin") == []
    finally:
        cluster.stop()


def test_an_open_admin_client_outlives_its_controller():
    async def administer(cluster):
        admin = AIOKafkaAdminClient(bootstrap_servers=cluster.bootstrap_servers)
        await admin.start()
        try:
            await admin.create_topics([NewTopic("before", 1, 1)])
            former = cluster.controller
            await asyncio.to_thread(cluster.stop, former)
            await asyncio.to_thread(cluster.start, former)
            assert cluster.controller != former
            return await admin.create_topics([NewTopic("after", 1, 1)])
        finally:
            await admin.close()

    with KavkaCluster() as cluster:
        assert asyncio.run(administer(cluster)).topic_errors == [("after", ErrorCode.NONE, None)]


def test_the_console_administers_a_broker_that_has_registered_again(zookeeper, tmp_path):
    settings = {
        "broker.id": "1",
        "zookeeper.connect": zookeeper.chroot(),
        "management.listener": f"127.0.0.1:{free_port()}",
    }
    with running_broker(tmp_path, settings) as broker:
        browser = Browser(broker.console)

        def create(name):
            topic = {"name": name, "partitions": 1, "replicas": 1}
            response = browser.send("POST", "/api/v1/topics", {"topics": [topic]})
            assert results(response) == [(name, None)]

        create("before")
        store = KazooClient(settings["zookeeper.connect"])
        store.start()
        try:
            store.delete("/brokers/ids/1")
        finally:
            store.stop()
            store.close()
        wait_for("a new registration", lambda: "Rejoined the cluster" in broker.log())
        create("after")
