"""A recreated topic inherits nothing from the deleted one, whatever a broker has missed."""

import pytest

from kavka.broker.groups import records
from kavka.config import limits
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create, Delete, SetData
from kavka.replication.znodes import TopicNode
from tests.simulator import store
from tests.simulator.cluster import Cluster
from tests.simulator.recreating import change_configs
from tests.simulator.steps import OLD_PROTOCOL, SESSION_TIMEOUT, pass_time, wait_until_missed

pytestmark = pytest.mark.simulator

ORDERS = TopicPartition("orders", 0)
OFFSETS = TopicPartition(GROUP_METADATA_TOPIC, 0)
OLD_ID, NEW_ID = b"1" * 16, b"2" * 16
BRIEFLY, FOREVER = {"retention.ms": "1000"}, {"retention.ms": "-1"}


@pytest.fixture(autouse=True)
def default_session_timeout(monkeypatch):
    monkeypatch.setattr(store, "SESSION_TIMEOUT", SESSION_TIMEOUT)


class Site(Cluster):
    """A cluster with the controller ``first``, the group coordinator ``victim``, and ``other``."""

    def __init__(self, **settings):
        super().__init__(**settings)
        self.first = self.controller()
        self.victim, self.other = sorted(self.nodes.keys() - {self.first})
        self.create(b"o" * 16, [self.victim, self.other], name=GROUP_METADATA_TOPIC)

    def write(self, path, data=b""):
        self.zookeeper.tree.create(Create(path, data), 0)
        self.zookeeper.fire_watches()

    def create(self, topic_id, replicas, configs=FOREVER, name=ORDERS.topic):
        self.write(znodes.config_path("topics", name), znodes.encode_config(configs))
        self.write(znodes.topic_path(name), znodes.encode_topic(TopicNode(topic_id, {0: replicas})))
        pass_time(self, 0.5)

    def has_topic(self):
        return self.zookeeper.tree.exists(znodes.topic_path(ORDERS.topic)) is not None

    def delete(self):
        self.write(znodes.delete_topic_path(ORDERS.topic))
        self.wait(lambda: not self.has_topic(), 30)  # the Java client's timeout

    def commit(self, offset, version=7, topic_id=OLD_ID):
        partitions = [k08.OffsetCommitRequestPartition(committed_offset=offset)]
        topic = k08.OffsetCommitRequestTopic(
            name=ORDERS.topic, topic_id=topic_id, partitions=partitions
        )
        request = k08.OffsetCommitRequest(group_id="g", topics=[topic])
        response = self.call(self.coordinator(), request, k08.OffsetCommitResponse, version)
        assert response.topics[0].partitions[0].error_code == ErrorCode.NONE

    def offsets(self, version=8):
        group = k09.OffsetFetchRequestGroup(group_id="g", topics=None)
        request = k09.OffsetFetchRequest(groups=[group])
        (found,) = self.call(self.coordinator(), request, k09.OffsetFetchResponse, version).groups
        assert found.error_code == ErrorCode.NONE
        return [each.committed_offset for topic in found.topics for each in topic.partitions]

    def coordinator(self):
        return self.zookeeper.state(OFFSETS).leader

    def kill(self, *numbers):
        for number in numbers:
            self.nodes[number].kill(power=False)

    def start_all(self):
        for node in self.nodes.values():
            node.start_unless_up()
        self.wait(lambda: all(node.is_ready for node in self.nodes.values()), 40)
        pass_time(self, 2)

    def elect(self, number):
        """Make a broker the controller."""
        rivals = [self.loop(each) for each in self.nodes if each != number]
        for rival in rivals:
            rival.pause()
        self.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
        self.zookeeper.fire_watches()
        self.wait(lambda: self.controller() == number)
        for rival in rivals:
            rival.resume()
        pass_time(self, 1)

    def restart_with_new_id(self):
        self.kill(*self.nodes)
        body = znodes.encode_topic(TopicNode(NEW_ID, {0: [self.first]}))
        self.zookeeper.tree.set(SetData(znodes.topic_path(ORDERS.topic), body), 0)
        self.start_all()

    def loop(self, number):
        return self.nodes[number].process.loop


# -- configs --------------------------------------------------------------------------------------


def test_a_broker_that_was_frozen_uses_the_new_configs():
    site = Site()
    replicas = [site.first, site.victim]
    site.create(OLD_ID, replicas, BRIEFLY)
    site.loop(site.victim).pause()
    wait_until_missed(site, site.victim)
    site.delete()
    site.create(NEW_ID, replicas)
    site.loop(site.victim).resume()
    site.wait(lambda: site.victim in site.isr(ORDERS))
    assert site.log(site.victim, ORDERS).config.retention_ms == -1


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL], ids=["with-ids", "without-ids"])
def test_a_config_change_during_the_deletion_does_not_survive(settings):
    site = Site(**settings)
    site.create(OLD_ID, [1, 2, 3])
    site.loop(site.other).pause()  # keeps the deletion from finishing
    site.write(znodes.delete_topic_path(ORDERS.topic))
    pass_time(site, 0.3)
    change_configs(site.zookeeper, ORDERS.topic, BRIEFLY)
    pass_time(site, 0.3)
    site.loop(site.other).resume()
    site.wait(lambda: not site.has_topic())
    site.create(NEW_ID, [1, 2, 3])
    assert [site.log(each, ORDERS).config.retention_ms for each in site.nodes] == [-1] * 3


# -- offsets --------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [7, 10])
def test_the_next_coordinator_drops_offsets_that_a_failing_one_kept(version):
    site = Site()
    site.create(OLD_ID, [site.first])
    site.commit(60, version)
    site.loop(site.victim).pause()
    site.delete()
    wait_until_missed(site, site.victim)
    site.create(NEW_ID, [site.first])
    assert site.offsets() == []


def test_offsets_go_although_no_running_broker_has_seen_the_deletion():
    site = Site()
    site.create(OLD_ID, [site.first])
    site.commit(60)
    site.kill(site.victim, site.other)
    site.delete()
    site.create(NEW_ID, [site.first])
    site.kill(site.first)
    site.start_all()
    assert site.offsets() == []
    site.commit(7)
    site.kill(*site.nodes)
    site.start_all()
    assert site.offsets() == [7]


def test_a_deletion_waits_for_a_busy_coordinator_without_a_replica():
    site = Site()
    site.create(OLD_ID, [site.first])
    site.commit(60)
    site.loop(site.victim).pause()
    site.write(znodes.delete_topic_path(ORDERS.topic))
    pass_time(site, 1)
    assert site.has_topic()
    site.loop(site.victim).resume()
    site.wait(lambda: not site.has_topic(), 1)
    assert site.offsets() == []


@pytest.mark.parametrize("has_backlog", [True, False])
def test_an_unreachable_coordinator_does_not_block_a_deletion_and_catches_up(has_backlog):
    site = Site(fast_failover_enable="false")
    site.create(OLD_ID, [site.first])
    site.commit(60)
    site.network.block(site.first, site.victim)
    site.delete()
    if not has_backlog:
        site.kill(site.first)
        site.wait(site.controller, 30)
    site.network.heal_all()
    site.wait(lambda: site.offsets() == [])
    assert ORDERS.topic not in site.nodes[site.victim].process.broker.metadata.topics


@pytest.mark.parametrize("version", [8, 10])
def test_a_topic_that_got_a_new_id_without_a_deletion_keeps_its_offsets(version):
    site = Site()
    site.create(OLD_ID, [site.first])
    site.commit(60, version)
    site.restart_with_new_id()
    assert site.offsets(version) == [60]


def test_an_offset_that_an_older_release_hid_stays_hidden(monkeypatch):
    """That release wrote no header, and did not list the topics that it deleted."""
    monkeypatch.setattr(records, "offset_headers", lambda *_: ())
    site = Site()
    site.create(OLD_ID, [site.first])
    site.commit(60, version=10)
    site.restart_with_new_id()
    assert site.offsets(version=10) == []


def test_a_next_coordinator_that_read_of_the_deletion_in_zookeeper_drops_the_offsets():
    site = Site()
    site.create(OLD_ID, [site.first])
    site.commit(60)
    site.network.block(site.first, site.other)
    pass_time(site, 8)
    site.loop(site.victim).pause()
    site.delete()
    site.create(NEW_ID, [site.first])
    pass_time(site, 8)
    site.network.heal_all()
    site.wait(lambda: site.leads(site.other, OFFSETS))
    pass_time(site, 1)
    assert site.offsets() == []


def test_a_coordinator_that_gets_no_ids_does_not_store_an_outdated_one():
    site = Site(fast_failover_enable="false", **OLD_PROTOCOL)
    site.create(OLD_ID, [site.first])
    site.elect(site.victim)  # only a controller learns the ids
    site.elect(site.first)
    site.network.block(site.first, site.victim)
    site.delete()
    site.create(NEW_ID, [site.first])
    site.elect(site.other)
    site.network.heal_all()
    site.commit(7)
    site.kill(site.victim)
    site.wait(lambda: site.leads(site.other, OFFSETS), 30)
    pass_time(site, 1)
    assert site.offsets() == [7]


def test_a_deletion_works_after_an_operator_removed_the_list_of_deleted_ids():
    site = Site()
    site.create(OLD_ID, [site.first])
    site.zookeeper.tree.delete(Delete(znodes.DELETED_TOPICS))
    site.delete()
    assert site.zookeeper.tree.children(znodes.DELETED_TOPICS) == [znodes.encode_uuid(OLD_ID)]


def test_a_deleted_id_that_a_recovery_brought_back_keeps_its_offsets_and_its_isr():
    site = Site()
    site.create(OLD_ID, [1, 2, 3])
    site.delete()
    site.create(OLD_ID, [1, 2, 3])
    site.commit(60)
    site.kill(site.victim)
    site.wait(lambda: site.victim not in site.isr(ORDERS))
    site.start_all()
    assert site.offsets() == [60]
    assert site.isr(ORDERS) == {1, 2, 3}


def test_only_the_newest_deleted_ids_are_kept_across_controllers(monkeypatch):
    monkeypatch.setattr(limits, "DELETED_TOPIC_IDS_KEPT", 2)
    site = Site()
    ids = [bytes([number]) * 16 for number in (9, 1, 7, 3)]
    for topic_id in ids:
        site.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
        site.create(topic_id, [1])
        site.delete()
        pass_time(site, 0.5)
    listed = site.zookeeper.tree.children(znodes.DELETED_TOPICS)
    assert set(map(znodes.decode_uuid, listed)) == set(ids[-2:])


# -- replication----------------------------------------------------------------------------------


@pytest.mark.parametrize("is_new_controller", [False, True])
def test_the_deleted_topics_follower_copies_nothing_of_the_new_one(is_new_controller):
    """It would store the records with the old configs, or take its own for lost."""
    site = Site(fast_failover_enable="false")
    site.create(OLD_ID, [site.first, site.victim])
    site.zookeeper.cut.add(site.victim)
    site.loop(site.victim).pause()
    site.network.block(site.first, site.victim)
    site.delete()
    if is_new_controller:
        site.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
    site.create(NEW_ID, [site.first, site.victim])
    assert site.produce(b"new", tp=ORDERS, to=site.first) is ErrorCode.NONE
    site.loop(site.victim).resume()
    pass_time(site, 3)
    old_log = site.log(site.victim, ORDERS)
    assert (old_log.topic_id, old_log.log_end_offset) == (OLD_ID, 0)


def test_a_late_isr_change_does_not_overwrite_the_new_topics_state(monkeypatch):
    site = Site()
    site.create(OLD_ID, [site.victim, site.other])
    path, write, delayed = znodes.state_path(*ORDERS), store.SimStore._write, []

    def delay_isr_changes(self, run, *operations):
        if self.broker_id != site.victim or operations[-1].path != path:
            return write(self, run, *operations)
        delayed.append(lambda: write(self, run, *operations).cancel())
        return self.loop.create_future()

    monkeypatch.setattr(store.SimStore, "_write", delay_isr_changes)
    site.network.block(site.other, site.victim)
    assert site.produce(b"old", tp=ORDERS, acks=1, to=site.victim) is ErrorCode.NONE
    site.wait(lambda: delayed)
    site.network.heal_all()
    site.delete()
    site.create(NEW_ID, [site.first, site.other])
    before = site.zookeeper.state(ORDERS)
    site.loop(site.victim).call_soon(delayed[0])
    pass_time(site, 0.5)
    assert site.zookeeper.state(ORDERS) == before
