"""No broker keeps a role that it has lost, and logs are deleted only on a stored order."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller import stale_replicas
from kavka.replication.store.base import SetData
from tests.simulator.agreement import differences
from tests.simulator.interruptions.operator import Operator
from tests.simulator.interruptions.site import DISKS, TOPIC, Site
from tests.simulator.steps import epoch_of, pass_time, step_until

pytestmark = pytest.mark.simulator

TP = TopicPartition(TOPIC, 0)
NO_FAST_FAILOVER = {"fast.failover.enable": "false"}


def start(settings=None):
    """Return a site in which A leads a partition with one record, and the site's operator."""
    site = Site(1, "ABCD", settings or {})
    operator = Operator(site, avoids_controller=False)
    site.run(operator.create("ABD"))
    site.wait(lambda: site.leads(site.ids["A"], TP))
    assert write(site) is ErrorCode.NONE
    return site, operator


def write(site, acks=-1):
    return site.produce(b"record", tp=TP, acks=acks, to=site.ids["A"])


def orders(site):
    return site.zookeeper.tree.children(znodes.STALE_REPLICAS)


def settle(site):
    site.wait(lambda: not any(differences(site)), 60)


def remove_leader_as_the_controller_dies(site, operator):
    moving = site.outside.start(operator.move("BD"))
    step_until(site, lambda: site.assignment() == ["BD"])
    site.kill(site.node("C"))
    site.outside.call_soon(moving.cancel)  # a retry could move a later topic of the same name


def test_the_next_controller_deletes_a_removed_replica():
    site, operator = start()
    remove_leader_as_the_controller_dies(site, operator)
    assert orders(site) == [f"{site.ids['A']}-{TOPIC}"]
    settle(site)
    assert site.node("A").log(TP) is None
    assert orders(site) == []


@pytest.mark.parametrize("reason", ["fixed protocol", "full list"])
def test_without_an_order_a_removed_leader_stops_but_keeps_its_log(reason, monkeypatch):
    if reason == "full list":
        monkeypatch.setattr(stale_replicas, "TOPICS_PER_BROKER_MAX", 0)
        site, operator = start()
    else:
        site, operator = start({"inter.broker.protocol.version": "2.3"})
    remove_leader_as_the_controller_dies(site, operator)
    assert orders(site) == []
    pass_time(site, 5)
    assert write(site, acks=1) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert site.node("A").log(TP).log_end_offset == 1


def test_without_topic_ids_a_recreated_topic_inherits_no_removed_log():
    site, operator = start({"inter.broker.protocol.version": "2.3"})
    remove_leader_as_the_controller_dies(site, operator)
    settle(site)
    site.run(operator.recreate("ABD"))
    settle(site)
    assert site.node("A").log(TP).log_end_offset == 0
    kept = [name for disk in DISKS for name in site.node("A").fs.listdir(disk) if "-stray" in name]
    assert len(kept) == 1


@pytest.mark.parametrize("returns_first", [True, False])
def test_without_topic_ids_a_broker_that_missed_the_deletion_serves_no_old_record(returns_first):
    site, operator = start({"inter.broker.protocol.version": "2.3"})
    site.kill(site.node("A"))
    site.run(operator.move("BD"))
    site.run(operator.delete())
    if returns_first:
        site.node("A").start()
        settle(site)
    site.run(operator.create("ABD"))
    site.node("A").start_unless_up()
    settle(site)
    assert site.node("A").log(TP).log_end_offset == 0


def test_a_replica_that_is_moved_back_deletes_its_old_log_before_it_follows():
    site, operator = start(NO_FAST_FAILOVER)
    old_log = site.node("A").log(TP)
    site.network.block(site.ids["C"], site.ids["A"])
    site.run(operator.move("BD"))
    site.run(operator.move("ABD"))
    site.kill(site.node("C"))
    settle(site)
    assert site.node("A").log(TP) is not old_log
    assert site.node("A").log(TP).log_end_offset == 1


def test_a_returning_broker_follows_the_store_while_the_controller_is_busy():
    site, operator = start()
    site.spawn(operator.create_slowly(*["CD"] * 5))
    site.pause(site.node("A"))
    site.wait(lambda: epoch_of(site, site.ids["A"]) is None)
    site.wait(lambda: epoch_of(site, site.ids["A"]))
    pass_time(site, 0.5)
    assert not site.node("C").process.broker.metadata.is_alive(site.ids["A"])
    assert write(site, acks=1) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert len(site.node("A").process.broker.metadata.topics["wide"].partitions) == 5
    site.wait(lambda: all(task.done() for task in site.tasks))
    settle(site)
    assert site.node("A").process.membership._rejoining.done()


def return_while_the_controller_is_busy(site, operator, name):
    """Wait until a paused broker has followed the store, but the controller has not reached it."""
    site.wait(lambda: epoch_of(site, site.ids[name]) is None)
    site.spawn(operator.create_slowly(*["BD"] * 4))
    site.wait(lambda: epoch_of(site, site.ids[name]))
    site.wait(lambda: "wide" in site.node(name).process.broker.metadata.topics, 1)


def test_a_returning_broker_keeps_leading_what_no_other_broker_can():
    site, operator = start()
    site.run(operator.move("A"))
    site.pause(site.node("A"))
    return_while_the_controller_is_busy(site, operator, "A")
    assert write(site) is ErrorCode.NONE
    site.wait(lambda: all(task.done() for task in site.tasks))
    settle(site)
    assert site.node("A").log(TP).log_end_offset == 2


def test_a_topic_id_that_kafka_has_dropped_ends_no_role():
    site, operator = start({"inter.broker.protocol.version": "2.3"})
    site.run(operator.move("C"))
    settle(site)
    site.pause(site.node("C"))
    without_id = b'{"version":1,"partitions":{"0":[%d]}}' % site.ids["C"]
    site.zookeeper.tree.set(SetData(znodes.topic_path(TOPIC), without_id), 0)
    site.wait(lambda: site.controller() is not None)  # which gives the topic a new id
    return_while_the_controller_is_busy(site, operator, "C")
    pass_time(site, 15)
    assert site.produce(b"record", tp=TP, to=site.ids["C"]) is ErrorCode.NONE
    for name in "ABD":  # as the controller, C sends itself the new id
        site.kill(site.node(name))
    pass_time(site, 5)
    assert site.produce(b"record", tp=TP, to=site.ids["C"]) is ErrorCode.NONE


@pytest.mark.parametrize("target", ["BAD", "BD"])
def test_a_leader_resigns_when_its_isr_write_meets_a_successor(target):
    site, operator = start(NO_FAST_FAILOVER)
    site.network.block(site.ids["C"], site.ids["A"])
    site.run(operator.move(target))
    site.run(operator.elect())
    assert write(site, acks=1) is ErrorCode.NONE  # its followers now seem to lag
    site.wait(lambda: not site.leads(site.ids["A"], TP), 30)


def test_a_leader_that_stays_the_leader_fails_no_write():
    site, operator = start()
    first_move = site.outside.start(operator.move("AB"))
    step_until(site, lambda: site.zookeeper.state(TP).leader_epoch > 0)
    site.kill(site.node("C"))  # its successor sends the later epoch as metadata first
    partition = site.node("A").partition(TP)
    step_until(site, lambda: partition.leader_epoch > 0 or not partition.is_leader)
    assert partition.is_leader
    while not first_move.done():  # its retry would undo the second move
        assert write(site) is ErrorCode.NONE
    site.spawn(operator.move("AD"))
    while site.assignment() != ["AD"]:
        assert write(site) is ErrorCode.NONE


@pytest.mark.parametrize("loses_response", [False, True])
def test_a_move_keeps_a_partition_that_another_writer_adds(loses_response):
    site, operator = start()
    controller = site.node("C").process.broker.controller._active
    site.spawn(operator.move("BD"))
    step_until(site, lambda: site.assignment() == ["BD" if loses_response else "BDA"])
    if loses_response:
        site.node("C").process.store.disconnect()
    tree, path = site.zookeeper.tree, znodes.topic_path(TOPIC)
    topic = znodes.decode_topic(path, tree.get(path)[0])
    topic.partitions[1] = site.ids_of("AB")
    tree.set(SetData(path, znodes.encode_topic(topic)), 0)
    site.zookeeper.fire_watches()
    settle(site)
    assert not controller.resigned
    assert operator.errors == []
    assert site.assignment() == ["BD", "AB"]
