"""Group configs in a cluster."""

from concurrent.futures import ThreadPoolExecutor

from tests.cluster.kafka_cluster import running_cluster
from tests.support.broker_process import running_broker, wait_for
from tests.support.config_client import GROUP, ConfigClient

CONFIGS = {
    "consumer.heartbeat.interval.ms": "7000",
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": "3",
}


def test_concurrent_changes_on_all_brokers_reach_all_brokers(cluster):
    groups = [".", "a/b", *map(str, range(8))]

    def alter(member, name):
        with ConfigClient(member.port) as client:
            return {client.change(GROUP, group, {name: CONFIGS[name]}) for group in groups}

    def has_groups(member, expected):
        with ConfigClient(member.port) as client:
            return client.resources(GROUP) == (0, sorted((GROUP, each) for each in expected))

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(alter, cluster.running, CONFIGS)) == [{(0, None)}] * 3
    with ConfigClient(cluster[1].port) as client:
        assert [client.overrides(group) for group in groups] == [CONFIGS] * len(groups)
        assert client.replace(GROUP, groups.pop(0), {}) == (0, None)
    wait_for("all brokers", lambda: all(has_groups(each, groups) for each in cluster.running))
    with ConfigClient(cluster.coordinator("a/b").port) as client:
        wait_for("the interval", lambda: client.heartbeat_interval("a/b") == 7000)


def test_configs_move_from_a_standalone_broker_to_zookeeper(zookeeper, tmp_path):
    with running_broker(tmp_path / "broker-1") as alone, ConfigClient(alone.port) as client:
        assert client.change(GROUP, "a/b", CONFIGS) == (0, None)
    with running_cluster(zookeeper, tmp_path, 1) as one, ConfigClient(one[1].port) as client:
        assert client.overrides("a/b") == CONFIGS
        assert client.resources(GROUP) == (0, [(GROUP, "a/b")])
