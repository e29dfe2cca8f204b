"""A broker that returns drops the admin writes that were sent before it lost its registration."""

from contextlib import suppress
from operator import methodcaller as do

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k03_metadata as k03
from kavka.protocol.messages import k21_delete_records as k21
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.wire_client import BrokerUnavailable
from tests.simulator.agreement import stored_config
from tests.simulator.interruptions.operator import FIRST_RETENTION, USER, Abandoning, Operator
from tests.simulator.interruptions.site import TOPIC, Site
from tests.simulator.steps import epoch_of, pass_time

pytestmark = pytest.mark.simulator


@pytest.fixture
def site():
    return Site(1, "ABCD", {})


@pytest.fixture
def operator(site):
    return Operator(site, avoids_controller=False)


def connect(site, name):
    link = site.run(site.network.connect(site.ids[name], 600))
    pass_time(site, 0.5)
    return link


def call(site, link, request, response_class, version):
    """Return the response, or None if the broker has closed the connection."""

    async def send():
        with suppress(BrokerUnavailable):
            return await link.send(request, response_class, version)

    return site.run(send())


@pytest.mark.parametrize("frozen", "CA", ids=["controller", "other"])
@pytest.mark.parametrize("action", ["delete", "add_user", "grant", "change_retention"])
def test_an_abandoned_write_has_no_effect(site, operator, frozen, action):
    site.run(operator.create("ABC"))
    site.run(operator.freeze(frozen))
    site.run(operator.thaw(frozen, do(action)))
    pass_time(site, 3)
    assert site.assignment() == ["ABC"]
    assert stored_config(site.zookeeper, "topics", TOPIC)["retention.ms"] == FIRST_RETENTION
    assert not stored_config(site.zookeeper, "users", USER)
    assert not site.acls()


def test_a_forwarded_write_is_dropped_by_a_controller_that_returns(site):
    site.node("C").process.loop.pause()
    site.run(Abandoning(site, connect(site, "B")).add_user())
    site.wait(site.controller)
    site.node("C").process.loop.resume()
    pass_time(site, 5)
    assert not stored_config(site.zookeeper, "users", USER)


def test_a_controller_that_is_deposed_during_a_password_change_stores_nothing(site, monkeypatch):
    process = site.node("C").process
    store = process.broker.override_store
    update = store.update

    async def expire_and_update(*arguments):
        site.expire(site.node("C"))
        await update(*arguments)

    monkeypatch.setattr(store, "update", expire_and_update)
    before = epoch_of(site, site.ids["C"])
    site.run(Abandoning(site, connect(site, "C")).add_user())
    pass_time(site, 5)
    assert epoch_of(site, site.ids["C"]) > before
    assert not stored_config(site.zookeeper, "users", USER)


def test_an_old_connection_serves_everything_but_admin_writes(site):
    old = connect(site, "A")
    site.expire(site.node("A"))
    pass_time(site, 5)
    assert call(site, old, k03.MetadataRequest(topics=[]), k03.MetadataResponse, 4).brokers
    deletion = k21.DeleteRecordsRequest(topics=[]), k21.DeleteRecordsResponse, 0
    assert call(site, old, *deletion) is None
    assert call(site, connect(site, "A"), *deletion).topics == []


def test_a_write_survives_an_outage_within_the_session(site):
    link = connect(site, "A")
    site.node("A").process.store.disconnect()
    site.run(Abandoning(site, link).grant())
    site.wait(site.acls)


def test_a_request_that_stores_nothing_does_not_wait_for_zookeeper(site):
    link = connect(site, "A")
    site.zookeeper.cut.add(site.ids["A"])
    site.node("A").process.store.drop()
    loggers = k44.AlterConfigsResource(resource_type=8, resource_name=str(site.ids["A"]))
    request = k44.IncrementalAlterConfigsRequest(resources=[loggers])
    response = call(site, link, request, k44.IncrementalAlterConfigsResponse, 1)
    assert response.responses[0].error_code == ErrorCode.NONE
