"""Consumer groups follow their group configs."""

import asyncio

from kavka.broker.group_configs import GroupConfigs
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.config.broker import BrokerConfig
from kavka.config.group import resolve
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.membership import registration
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import ManualClock
from tests.unit.broker.groups.consumer.driver import Driver
from tests.unit.broker.groups.consumer.harness import ConsumerHarness

INTERVAL = "consumer.assignment.interval.ms"


def test_a_new_session_timeout_applies_from_the_next_heartbeat():
    overrides = {}
    settings = ConsumerGroupSettings(lambda _: resolve(overrides, BrokerConfig()))
    harness = ConsumerHarness(consumer_settings=settings)
    harness.join_consumer("a")
    overrides["consumer.session.timeout.ms"] = "60000"
    harness.beat(HeartbeatParams("a", 2))
    harness.timers.advance(59)
    assert list(harness.group.data.members) == ["a"]
    harness.timers.advance(2)
    assert not harness.group.data.members


def test_the_assignment_interval_batches_joins():
    driver = Driver(group_config=lambda _: resolve({INTERVAL: "10000"}, BrokerConfig()))
    for member in "abc":
        driver.join(member)
    driver.seconds += 9
    driver.beat("a")
    assert (driver.group.data.epoch, driver.group.data.target_epoch) == (4, 2)
    driver.seconds += 1
    driver.settle()
    assert {len(owned) for owned in driver.owned.values()} == {2}


def test_the_cache_follows_broker_defaults_and_leaves_no_znode(tmp_path):
    async def scenario():
        config, clock = BrokerConfig(), ManualClock()
        metadata = await LocalStore.open(str(tmp_path / "metadata"), clock)
        await registration.prepare_store(metadata)
        store = OverrideStore(metadata, clock)
        configs = GroupConfigs(config, store)
        await store.alter("groups", "g", {"share.delivery.count.limit": "3"})
        assert configs.get("g").share_delivery_count_limit == 3
        config.set_dynamic_default({f"group.{INTERVAL}": "700"})
        assert {configs.get(each).consumer_assignment_interval_ms for each in "gh"} == {700}
        await store.update("groups", "g", dict.clear)
        assert configs.get("g") == configs.get("h")
        assert await metadata.children("/config/groups") == []
        await metadata.close()

    asyncio.run(scenario())
