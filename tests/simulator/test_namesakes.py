"""A recreated topic waits for its namesake's deletion, and starts above its leader epochs."""

import pytest

from kavka.config import limits
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from tests.simulator import admin
from tests.simulator.interruptions.operator import Operator
from tests.simulator.interruptions.site import TOPIC, Site
from tests.simulator.steps import pass_time

pytestmark = pytest.mark.simulator


@pytest.fixture
def site():
    return Site(1, "ABCD", {"fast.failover.enable": "false"})


@pytest.fixture
def operator(site):
    return Operator(site, avoids_controller=False)


def epoch(site, index=0):
    return site.zookeeper.state(TopicPartition(TOPIC, index)).leader_epoch


def test_the_next_controller_starts_all_partitions_above_the_deleted_epoch(site, operator):
    site.run(operator.create("AB"))
    assert epoch(site) == 0
    site.run(operator.move("BA"))
    site.run(operator.elect())
    highest = epoch(site)
    site.run(operator.delete())
    site.kill(site.node("C"))
    site.run(operator.create("AB", "AB"))
    site.run(operator.add_third_partition("AB"))
    assert [epoch(site, index) for index in range(3)] == [highest + 1] * 3


def test_only_the_latest_names_are_remembered(site, monkeypatch):
    monkeypatch.setattr(limits, "DELETED_TOPIC_IDS_KEPT", 2)
    for name in ("again", "once", "again", "last"):
        assert admin.create(site, name, [1]) == admin.delete(site, name) == ErrorCode.NONE
        pass_time(site, 0.5)
    assert sorted(site.zookeeper.tree.children(znodes.DELETED_EPOCHS)) == ["again", "last"]


@pytest.mark.parametrize("ends_in_time", [True, False])
def test_a_creation_waits_for_the_deletion_within_its_timeout(site, operator, ends_in_time):
    site.run(operator.create("AB"))
    site.network.block(site.ids["C"], site.ids["A"])
    site.spawn(operator.delete())
    site.wait(lambda: TOPIC not in site.node("C").process.broker.metadata.topics)
    if ends_in_time:
        site.outside.call_later(1, site.network.heal_all)
    expected = ErrorCode.NONE if ends_in_time else ErrorCode.TOPIC_ALREADY_EXISTS
    assert admin.create(site, TOPIC, site.ids_of("BD")) == expected


def test_a_deletion_succeeds_although_one_of_its_topics_exists_again(site, operator):
    site.run(operator.create("B"))
    site.run(operator.create("A", name="slow"))
    site.network.block(site.ids["C"], site.ids["A"])
    process = site.node("C").process
    deleting = process.broker.controller.delete_topics([TOPIC, "slow"], timeout_ms=15_000)
    deletion = process.loop.start(deleting)
    pass_time(site, 5)
    site.run(operator.create("B"))
    site.network.heal_all()
    site.wait(deletion.done)
    assert (deletion.result(), operator.errors) == ({TOPIC: None, "slow": None}, [])
