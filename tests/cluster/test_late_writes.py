"""A killed leader's ISR write reaches ZooKeeper after the leader has restarted."""

import threading
from contextlib import ExitStack, closing

import pytest

from tests.cluster.kafka_cluster import Cluster
from tests.cluster.proxy import Proxies
from tests.support.admin import produce_numbers
from tests.support.broker_process import wait_for
from tests.support.exactly_once import read_all
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

ZOOKEEPER = 0  # its key among the proxies
SETTINGS = {"min.insync.replicas": "2", "zookeeper.session.timeout.ms": "40000"}


def test_it_admits_no_replica_that_lacks_records(zookeeper, tmp_path):
    is_held, is_released = threading.Event(), threading.Event()

    def hold_everything_at_the_write(data):
        if b'"isr":[1,3,2]' in data:
            is_held.set()
            is_released.wait(120)

    with ExitStack() as stack:
        link = stack.enter_context(closing(Proxies({ZOOKEEPER: zookeeper.port})))
        cluster = Cluster(zookeeper, tmp_path, settings=SETTINGS)
        stack.callback(lambda: [member.kill() for member in cluster.running])
        stack.callback(is_released.set)
        leader, complete, stale = cluster[1], cluster[2], cluster[3]
        proxied = cluster.connect.replace(zookeeper.address, f"127.0.0.1:{link.ports[ZOOKEEPER]}")
        for member in (leader, complete, stale):  # the first becomes the controller
            member.settings["zookeeper.connect"] = proxied
            member.start()
        cluster.wait_for_brokers({1, 2, 3})
        cluster.create("t", replica_assignment=[[1, 3, 2]])
        produce_numbers(leader, "t", 5)

        stale.pause()
        wait_for("the smaller ISR", lambda: cluster.isr("t", member=leader) == {1, 2}, 60)
        link.on_data = hold_everything_at_the_write
        stale.resume()
        assert is_held.wait(60)
        stale.pause()
        leader.kill()
        leader.settings["zookeeper.connect"] = cluster.connect
        leader.start()
        is_released.set()
        produce_numbers(leader, "t", 5)

        leader.kill()
        stale.resume()
        wait_for("a new leader", lambda: cluster.isr("t", member=complete) == {2, 3}, 120)
        assert len(read_all(complete, "t")) == 10
