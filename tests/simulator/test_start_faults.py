"""Broker startup when the response to any one of its ZooKeeper writes is lost."""

import itertools
import logging

import pytest

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create, SetData
from tests.simulator.network import Network
from tests.simulator.node import Node
from tests.simulator.store import ZooKeeper
from tests.simulator.world import Loop, World
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

TP = TopicPartition("t", 0)
SETTINGS = {
    "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "delegation.token.master.key": "secret",
}
LEFT_FOR_THE_CONTROLLER = {
    znodes.topic_path("t"): b'{"version":1,"partitions":{"0":[1]}}',  # it has no id yet
    znodes.topic_path("old"): b'{"version":1,"partitions":{"0":[2]}}',
    znodes.delete_topic_path("old"): b"",
    znodes.delete_topic_path("unknown"): b"",
    f"{znodes.ISR_CHANGES}/isr_change_0000000000": znodes.encode_partitions([TP]),
    f"{znodes.LOG_DIR_EVENTS}/log_dir_event_0000000000": znodes.encode_log_dir_event(1),
    znodes.REASSIGN_PARTITIONS: znodes.encode_reassignment({TP: [1]}),
    znodes.PREFERRED_ELECTION: znodes.encode_partitions([TP]),
}


class Start:
    """A starting broker that will become the controller and find pending work."""

    def __init__(self):
        self.world = World(1)
        self.zookeeper = ZooKeeper(self.world, Loop(self.world, "zookeeper"))
        for path, data in LEFT_FOR_THE_CONTROLLER.items():
            self.put(path, data)
        self.node = Node(self.world, 1, Network(self.world), self.zookeeper, SETTINGS)
        self.node.start()
        self.first_attempt = self.node.process.assembly

    def put(self, path, data):
        tree = self.zookeeper.tree
        for parent in itertools.accumulate(f"/{name}" for name in path.split("/")[1:]):
            if tree.exists(parent) is None:
                tree.create(Create(parent), 0)
        tree.set(SetData(path, data), 0)
        self.zookeeper.fire_watches()

    def wait(self, condition):
        while not condition():
            assert self.world.now < 20, "timed out waiting for the broker"
            self.world.run(self.world.now + 0.02)

    def lose_response(self, number, *, expire):
        """Break the connection after write ``number``, and return whether it was reached."""
        writes = itertools.count()

        def on_write(broker_id):
            if next(writes) == number:
                ((session_id, store),) = self.zookeeper.sessions.items()
                store.drop()
                if expire:
                    self.zookeeper.expire(session_id)

        self.zookeeper.on_write = on_write
        self.wait(lambda: self.node.is_ready and self.is_work_done())
        self.zookeeper.on_write = lambda broker_id: None
        return next(writes) > number

    def is_work_done(self):
        left = [path for path in LEFT_FOR_THE_CONTROLLER if self.zookeeper.tree.exists(path)]
        partition = self.node.partition(TP)
        return left == [znodes.topic_path("t")] and partition is not None and partition.is_leader

    def check_config_watch(self):
        self.put(znodes.config_path("topics", "t"), znodes.encode_config({"retention.ms": "7"}))
        change = znodes.encode_config_change("topics", "t")
        self.put(f"{znodes.CONFIG_CHANGES}/config_change_0000000001", change)
        self.wait(lambda: self.node.log(TP).config.retention_ms == 7)


@pytest.mark.parametrize("expire", [False, True], ids=["connection", "session"])
def test_a_start_survives_the_loss_of_any_response(expire, caplog):
    for number in itertools.count(step=scaled(1, default=3) if expire else 1):
        start = Start()
        if not start.lose_response(number, expire=expire):
            break
        assert start.node.process.assembly is start.first_attempt, f"write {number} ended the start"
        start.check_config_watch()
        errors = [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]
        assert errors == [], f"write {number}"
    assert number > 30
