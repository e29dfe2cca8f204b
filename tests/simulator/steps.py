"""Settings, steps and checks for tests that control a simulated cluster directly."""

from collections.abc import Callable

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k01_fetch as k01
from kavka.replication import znodes
from kavka.replication.store.base import Delete
from kavka.replication.znodes import StateNode
from tests.simulator.cluster import TP, Cluster
from tests.simulator.store import SimStore

RECORDS = 30
SESSION_TIMEOUT = 18.0
SILENT = 6.0  # virtual seconds within which a silent broker must be replaced
RACK_AWARE = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
OLD_PROTOCOL = {"inter_broker_protocol_version": "2.3"}


def take_down(cluster, number):
    cluster.nodes[number].kill(power=False)
    wait_until_missed(cluster, number)


def wait_until_missed(cluster, number):
    others = [node for each, node in cluster.nodes.items() if each != number and node.is_ready]
    cluster.wait(lambda: not any(n.process.broker.metadata.is_alive(number) for n in others))


def state(cluster: Cluster) -> StateNode:
    path = znodes.state_path(*TP)
    return znodes.decode_state(path, cluster.zookeeper.tree.get(path)[0])


def two_in_sync() -> Cluster:
    """Return a cluster in which broker 3 is down and brokers 1 and 2 have all records."""
    cluster = Cluster(min_insync_replicas="2")
    cluster.nodes[3].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    for number in range(RECORDS):
        assert cluster.produce(b"%d" % number) is ErrorCode.NONE
    return cluster


def assert_nothing_is_lost(cluster: Cluster) -> None:
    cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 30)
    cluster.wait(cluster.replicas_match)
    assert cluster.log(1).log_end_offset >= RECORDS
    assert cluster.log(1).high_watermark >= RECORDS


def assert_no_lone_ack_after_a_lost_isr_response(monkeypatch):
    """Broker 1 adds 2 to the ISR and is isolated before ZooKeeper's response arrives.

    Broker 2 is elected. When broker 1 retries, its ISR change is rejected, although that very
    change made broker 2 the leader. Broker 1 is kept from resigning when it reads of its successor,
    because that would hide how it handles the rejection.
    """
    cluster = Cluster(fast_failover_enable="false", min_insync_replicas="1")
    monkeypatch.setattr(cluster.nodes[1].process.broker.metadata, "supersedes", lambda _: False)
    for number in (2, 3):
        cluster.nodes[number].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    apply = SimStore._apply

    def apply_and_cut(store: SimStore, *arguments: object) -> None:
        apply(store, *arguments)
        if store.broker_id == 1 and store.is_connected() and cluster.isr() == {1, 2}:
            cluster.zookeeper.cut.add(1)
            cluster.network.cut(1, 2)
            store.drop()

    monkeypatch.setattr(SimStore, "_apply", apply_and_cut)
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.leads(2))
    cluster.world.run(cluster.world.now + 2)
    sending = cluster.outside.start(cluster.send(b"only here", to=1))
    cluster.zookeeper.cut.clear()
    cluster.wait(sending.done)
    assert cluster.log(2).log_end_offset == 0
    assert sending.result() != ErrorCode.NONE, "acknowledged alone"
    assert sending.result() == ErrorCode.REQUEST_TIMED_OUT


def epoch_of(cluster: Cluster, broker: int) -> int | None:
    stat = cluster.zookeeper.tree.exists(znodes.broker_path(broker))
    return None if stat is None else stat.czxid


def start_number(cluster: Cluster, broker: int) -> int:
    return cluster.zookeeper.tree.exists(znodes.start_path(broker)).version


def move_controller(cluster: Cluster, number: int) -> None:
    """Depose controllers until this broker is elected."""
    while cluster.controller() != number:
        if cluster.zookeeper.tree.exists(znodes.CONTROLLER):
            cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
            cluster.zookeeper.fire_watches()
        pass_time(cluster, 1)


def fetch_as_broker_2(cluster: Cluster, rack_id: str, offset: int = RECORDS) -> k01.FetchResponse:
    """Send broker 1 a fetch of broker 2, in the stored leader epoch."""
    epoch = state(cluster).leader_epoch
    partition = k01.FetchPartition(current_leader_epoch=epoch, fetch_offset=offset)
    topics = [k01.FetchTopic(topic=TP.topic, partitions=[partition])]
    request = k01.FetchRequest(replica_id=2, topics=topics, rack_id=rack_id)
    return cluster.call(1, request, k01.FetchResponse, 11)


def is_served(response: k01.FetchResponse) -> bool:
    return not response.error_code and not response.responses[0].partitions[0].error_code


def pass_time(cluster: Cluster, seconds: float) -> None:
    cluster.world.run(cluster.world.now + seconds)


def step_until(cluster: Cluster, condition: Callable[[], object]) -> None:
    """Stop so soon after a change that no broker has heard of it."""
    for _ in range(50_000):
        if condition():
            return
        pass_time(cluster, 0.0001)
    raise AssertionError("timed out waiting for the condition")


def kill(cluster: Cluster, *numbers: int) -> None:
    """Kill brokers in turn, letting each one's session expire before the next."""
    for number in numbers:
        cluster.nodes[number].kill(power=False)
        cluster.world.run(cluster.world.now + 3)


def start(cluster: Cluster, *numbers: int) -> None:
    for number in numbers:
        cluster.nodes[number].start()
        cluster.wait(lambda number=number: cluster.nodes[number].is_ready)
        cluster.world.run(cluster.world.now + 1)


def produce(cluster: Cluster, count: int) -> None:
    for _ in range(count):
        assert cluster.produce(b"record", to=state(cluster).leader) is ErrorCode.NONE
