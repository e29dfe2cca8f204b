"""Group configs and ListConfigResources on a standalone broker."""

import pytest

from kavka.config import limits
from kavka.protocol.errors import ErrorCode
from kavka.testing import Kavka
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.config_client import (
    APPEND,
    BROKER,
    BROKER_LOGGER,
    CLIENT_METRICS,
    DELETE,
    GROUP,
    TOPIC,
    ConfigClient,
)

OK = (0, None)
RESET, LIMIT = "share.auto.offset.reset", "share.delivery.count.limit"
HEARTBEAT = "consumer.heartbeat.interval.ms"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": "1", "group.share.delivery.count.limit": "4"}
    with running_broker(tmp_path_factory.mktemp("configs") / "data", settings) as running:
        with ConfigClient(running.port) as client:
            client.create_topics("t")
        yield running


@pytest.fixture
def client(broker):
    with ConfigClient(broker.port) as connected:
        yield connected


@pytest.mark.parametrize("group", ["plain", ".", "..", "%2E", "<default>", "a/b c", "kůň\0"])
def test_configs_are_set_listed_and_deleted_for_any_group_id(client, group):
    assert client.change(GROUP, group, {RESET: "earliest"}) == OK
    assert client.change(GROUP, group, {LIMIT: "7"}) == OK
    assert client.overrides(group) == {RESET: "earliest", LIMIT: "7"}
    assert (GROUP, group) in client.resources(GROUP)[1]
    assert client.replace(GROUP, group, {LIMIT: "3"}) == OK
    assert client.overrides(group) == {LIMIT: "3"}
    for _ in range(2):
        assert client.change(GROUP, group, {LIMIT: None}, DELETE) == OK
    assert client.overrides(group) == {}
    assert (GROUP, group) not in client.resources(GROUP)[1]


def test_synonyms_show_the_broker_setting_and_the_change_is_audited(broker, client):
    assert client.change(GROUP, "sources", {LIMIT: "7"}) == OK
    entry = client.describe(GROUP, "sources")[LIMIT]
    assert [(each.name, each.value, each.source) for each in entry.synonyms] == [
        (LIMIT, "7", 8),
        (f"group.{LIMIT}", "4", 4),
        (f"group.{LIMIT}", "5", 5),
    ]
    wait_for("the audit line", lambda: "Configs done resource=Group:sources" in broker.log())


@pytest.mark.parametrize(
    ("configs", "message"),
    [
        ({"share.nothing": "1"}, "Unknown group config name: share.nothing"),
        ({LIMIT: "11"}, "less than or equal to group.share.max.delivery.count.limit"),
        ({HEARTBEAT: "4999"}, "greater than or equal to group.consumer.min.heartbeat.interval.ms"),
        ({LIMIT: "many"}, "Not a number of type INT"),
        ({RESET: "none"}, "must be either 'earliest', 'latest'"),
        ({RESET: "earliest" + " " * 100}, "longer than 100 characters"),
    ],
)
def test_an_invalid_config_changes_nothing(client, configs, message):
    valid = {"share.isolation.level": "read_committed"}
    assert client.replace(GROUP, "invalid", {LIMIT: "6"}) == OK
    for alter in (client.change, client.replace):
        code, text = alter(GROUP, "invalid", {**valid, **configs})
        assert code == ErrorCode.INVALID_CONFIG and message in text
    assert client.change(GROUP, "invalid", valid, APPEND)[0] == ErrorCode.INVALID_CONFIG
    assert client.change(GROUP, "invalid", valid, validate_only=True) == OK
    assert client.overrides("invalid") == {LIMIT: "6"}


def test_a_bad_resource_does_not_fail_the_others(client):
    too_long = "g" * (limits.GROUP_CONFIG_ID_CHARACTERS_MAX + 1)
    results = client.describe_all(
        (GROUP, ""), (GROUP, too_long), (CLIENT_METRICS, "m"), (99, "x"), (TOPIC, "t")
    )
    assert [each.error_code for each in results] == [42, 0, 42, 42, 0]
    for group in ("", too_long):
        assert client.change(GROUP, group, {LIMIT: "3"})[0] == ErrorCode.INVALID_REQUEST


def test_resources_are_listed_by_type(client):
    assert client.resources(BROKER, BROKER_LOGGER) == (0, [(BROKER, "1"), (BROKER_LOGGER, "1")])
    assert {(TOPIC, "t"), (BROKER, "1")} <= set(client.resources()[1])
    assert client.resources(CLIENT_METRICS) == client.resources(version=0) == (0, [])
    assert client.resources(TOPIC, 99) == (ErrorCode.UNSUPPORTED_VERSION, [])


def test_a_live_group_follows_its_heartbeat_interval(client):
    client.find_coordinator("live")
    assert wait_for("the coordinator", lambda: client.heartbeat_interval("live")) == 5000
    for value in (6000, 7000):
        assert client.change(GROUP, "live", {HEARTBEAT: str(value)}) == OK
        assert client.heartbeat_interval("live") == value
    assert client.heartbeat_interval("other") == 5000
    assert client.replace(GROUP, "live", {}) == OK
    assert client.heartbeat_interval("live") == 5000


def test_configs_survive_a_crash_and_are_clamped_to_new_bounds(tmp_path):
    settings = {"offsets.topic.num.partitions": "1"}
    first = BrokerProcess(tmp_path / "data", settings).start()
    try:
        with ConfigClient(first.port) as client:
            assert client.change(GROUP, "g", {HEARTBEAT: "15000", RESET: "earliest"}) == OK
    finally:
        first.kill()
    settings["group.consumer.max.heartbeat.interval.ms"] = "9000"
    with running_broker(tmp_path / "data", settings) as second, ConfigClient(second.port) as client:
        assert client.overrides("g") == {HEARTBEAT: "9000", RESET: "earliest"}
        client.find_coordinator("g")
        assert wait_for("the coordinator", lambda: client.heartbeat_interval("g")) == 9000


def connect(kavka):
    return ConfigClient(int(kavka.bootstrap_servers.rpartition(":")[2]))


def test_the_number_of_groups_with_configs_is_limited(monkeypatch):
    monkeypatch.setattr("kavka.broker.config_admin.GROUPS_WITH_CONFIGS_MAX", 2)
    with Kavka() as kavka, connect(kavka) as client:
        codes = [client.change(GROUP, group, {LIMIT: "3"})[0] for group in "abca"]
        assert codes == [0, 0, ErrorCode.POLICY_VIOLATION, 0]
        assert client.replace(GROUP, "a", {}) == OK
        assert client.change(GROUP, "c", {LIMIT: "3"}) == OK


@pytest.mark.parametrize(
    ("compatibility", "version", "code"),
    [("latest", "4.3-IV0", 0), ("2.3.0", "2.3-IV1", 42), ("1.1.0", "1.1-IV0", 42)],
)
def test_compatibility_caps_the_version_and_hides_groups(compatibility, version, code):
    with Kavka(settings={"compatibility": compatibility}) as kavka, connect(kavka) as client:
        broker, group = client.describe_all((BROKER, "1"), (GROUP, "g"), version=1)
    values = {entry.name: entry.value for entry in broker.configs}
    assert values["inter.broker.protocol.version"] == version
    assert any("share." in name for name in values) == (compatibility == "latest")
    assert group.error_code == code
