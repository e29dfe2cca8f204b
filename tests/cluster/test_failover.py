"""A cluster survives broker failures, restarts and ZooKeeper outages."""

import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import NewTopic

from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster, running_cluster
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support.broker_process import wait_for
from tests.support.zookeeper import (
    ZooKeeper,
    needs_zookeeper,
    running_ensemble,
    running_zookeeper,
)

pytestmark = [pytest.mark.cluster, needs_zookeeper]

SESSION_SECONDS = 6  # short enough to wait for, and longer than the stalls of a busy machine
EXPIRING = {"zookeeper.session.timeout.ms": str(SESSION_SECONDS * 1000)}


@pytest.fixture
def own_zookeeper(tmp_path: Path) -> Iterator[ZooKeeper]:
    """Run a separate ZooKeeper that the test may stop."""
    with running_zookeeper(tmp_path / "zookeeper") as server:
        yield server


def test_controlled_shutdown_moves_leadership_during_a_rolling_restart(cluster: Cluster) -> None:
    cluster.create("t", min_insync_replicas="2")
    writer = Writer(cluster, "t").start()
    for member in list(cluster.members.values()):  # a rolling restart
        assert member.stop() == 0, member.log()
        assert "Controlled shutdown succeeded" in member.log()
        writer.progress()
        member.start()
        cluster.wait_for_isr("t", 3)
    writer.stop()
    verify_records(writer)
    compare_replicas(cluster, "t")


@pytest.mark.long
def test_a_paused_broker_rejoins_after_its_session_expired(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    settings = {**EXPIRING, "fast.failover.timeout.ms": "60000"}  # no eviction comes first
    with running_cluster(zookeeper, tmp_path, settings=settings) as cluster:
        cluster.create("t", min_insync_replicas="2")
        writer = Writer(cluster, "t").start()
        sleeper = cluster.controller()
        sleeper.pause()
        writer.progress()
        others = [member for member in cluster.running if member is not sleeper]
        wait_for(
            "the others to notice",
            lambda: all(sleeper.broker_id not in cluster.metadata(m).brokers for m in others),
        )
        sleeper.resume()
        cluster.wait_for_brokers({1, 2, 3})
        cluster.wait_for_isr("t", 3)
        wait_for(
            "one controller",
            lambda: len({cluster.metadata(m).controller_id for m in cluster.running}) == 1,
        )
        writer.stop()
        verify_records(writer)
        compare_replicas(cluster, "t")
        cluster.create("afterwards")


def is_fenced(cluster: Cluster, error: KafkaException) -> bool:
    """Return whether a broker closed a connection that is older than its registration."""
    is_disconnected = error.args[0].code() == KafkaError._TRANSPORT
    return is_disconnected and "has lost its registration since the connection" in cluster.logs()


def made(cluster: Cluster, topic: str) -> bool:
    """Create a topic, or return False if the brokers have no ZooKeeper sessions yet."""
    try:
        cluster.create(topic)
    except KafkaException as rejected:
        # The new controller may be elected before all brokers have registered again.
        early = (KafkaError.NOT_CONTROLLER, KafkaError.INVALID_REPLICATION_FACTOR)
        assert rejected.args[0].code() in early or is_fenced(cluster, rejected), rejected
        return False
    return True


def test_leaders_serve_during_a_zookeeper_outage_and_the_cluster_recovers(
    own_zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    with running_cluster(own_zookeeper, tmp_path, settings=EXPIRING) as cluster:
        cluster.create("t", min_insync_replicas="2")
        writer = Writer(cluster, "t").start()
        own_zookeeper.stop()
        admin = cluster.admin(**{"socket.timeout.ms": 240_000})
        pending = admin.create_topics([NewTopic("meanwhile", 1, 3)], operation_timeout=180)
        time.sleep(1.5 * SESSION_SECONDS)  # longer than the session timeout
        writer.progress()
        assert set(cluster.metadata().brokers) == {1, 2, 3}
        own_zookeeper.start()
        # The request completes, unless the controller reconnects too late to keep its session.
        if error := pending["meanwhile"].exception():
            assert is_fenced(cluster, error), error
            wait_for("the repeated request", partial(made, cluster, "meanwhile"))
        wait_for("the topic", lambda: "meanwhile" in cluster.metadata().topics)
        wait_for("a topic made by brokers with new sessions", partial(made, cluster, "afterwards"))
        cluster.controller().kill()
        writer.progress()
        writer.stop()
        verify_records(writer)


@pytest.mark.long
def test_brokers_keep_their_sessions_while_any_one_zookeeper_server_is_down(tmp_path: Path) -> None:
    with (
        running_ensemble(tmp_path / "zookeeper") as ensemble,
        running_cluster(ensemble, tmp_path, settings=LASTING_SESSIONS) as cluster,
    ):
        cluster.create("t", min_insync_replicas="2")
        writer = Writer(cluster, "t").start()
        controller = cluster.controller()
        leader = ensemble.leader()
        other = next(each for each in ensemble.members if each is not leader)
        other.stop()
        cluster.create("without-one")
        other.start()
        leader.stop()  # drops all connections until the ensemble has a new leader
        cluster.create("without-their-leader")
        writer.progress()
        assert ensemble.leader() is not leader
        for member in cluster.running:
            wait_for(
                "reconnection", lambda member=member: "Reconnected to ZooKeeper" in member.log()
            )
            assert "ZooKeeper session expired" not in member.log()
        assert cluster.controller() is controller
        writer.stop()
        verify_records(writer)


def test_a_log_directory_of_another_cluster_is_rejected(
    cluster: Cluster, zookeeper: ZooKeeper
) -> None:
    member = cluster[3]
    assert member.stop() == 0
    command = [sys.executable, "-m", "kavka", "serve"]
    for name, value in {**member.settings, "zookeeper.connect": zookeeper.chroot()}.items():
        command += ["--set", f"{name}={value}"]
    foreign = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert foreign.returncode == 1
    assert "cluster" in foreign.stderr and "log.dirs" in foreign.stderr


def test_a_second_broker_with_the_same_id_is_rejected(cluster: Cluster, tmp_path: Path) -> None:
    twin = cluster.add(4, {"broker.id": "2", "zookeeper.session.timeout.ms": "1500"})
    twin.settings["log.dirs"] = str(tmp_path / "twin")
    command = [sys.executable, "-m", "kavka", "serve"]
    for name, value in twin.settings.items():
        command += ["--set", f"{name}={value}"]
    rejected = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert rejected.returncode == 1
    assert "broker.id=2 is in use" in rejected.stderr
