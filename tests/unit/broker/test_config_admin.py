"""Dynamic configs: DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from kavka.broker.broker_overrides import BrokerOverrides
from kavka.broker.config_admin import ConfigAdmin
from kavka.broker.config_changes import AlterConfigOp, ConfigChange, ConfigResourceType
from kavka.broker.config_describer import ConfigDescriber, ConfigSource
from kavka.broker.handlers import (
    k32_describe_configs,
    k33_alter_configs,
    k44_incremental_alter_configs,
)
from kavka.broker.logging import levels
from kavka.config import limits
from kavka.config.broker import BrokerConfig
from kavka.config.options import BROKER_OPTIONS, ConfigType
from kavka.protocol import codec
from kavka.protocol.messages import k32_describe_configs as m32
from kavka.protocol.messages import k33_alter_configs as m33
from kavka.protocol.messages import k44_incremental_alter_configs as m44
from kavka.replication.store.base import StoreUnavailable
from kavka.runtime.clock import ManualClock
from tests.unit.broker.stub_broker import stub_broker

TOPIC, BROKER, LOGGER = 2, 4, 8
SET, DELETE, APPEND, SUBTRACT = range(4)
STATIC = {"log.retention.hours": "24", "log.segment.bytes": "1048576", "super.users": "User:a"}


class Store:
    """The overrides of all entities, in memory."""

    def __init__(self) -> None:
        self.entities: dict[tuple[str, str], dict[str, str]] = {}
        self.subscribers: list[tuple[str, Callable[[str, Mapping[str, str]], None]]] = []
        self.broken = False

    def subscribe(
        self, entity_type: str, subscriber: Callable[[str, Mapping[str, str]], None]
    ) -> None:
        self.subscribers.append((entity_type, subscriber))

    async def describe(self, entity_type: str, name: str) -> dict[str, str]:
        return await self.read(entity_type, name)

    async def read(self, entity_type: str, name: str) -> dict[str, str]:
        if self.broken:
            raise StoreUnavailable("nobody there")
        return dict(self.entities.get((entity_type, name), {}))

    def topic_overrides(self, name: str) -> dict[str, str]:
        return self.entities.get(("topics", name), {})

    async def read_versioned(self, entity_type: str, name: str) -> tuple[dict[str, str], int]:
        return await self.read(entity_type, name), 0

    async def alter(self, entity_type, name, overrides, version=-1, topic_id=None) -> None:
        if self.broken:
            raise StoreUnavailable("nobody there")
        self.entities[entity_type, name] = dict(overrides)
        for kind, subscriber in self.subscribers:
            if kind == entity_type:
                subscriber(name, overrides)


def request_stub(key: int, version: int) -> Any:
    """Return a stub with the request attributes that the handlers use."""
    connection = SimpleNamespace(
        principal="User:ANONYMOUS",
        client_host="/127.0.0.1",
        client_id="",
        endpoint=SimpleNamespace(name="PLAINTEXT"),
    )
    return SimpleNamespace(key=key, version=version, connection=connection, client_id="admin")


class Harness:
    """Broker 7 with topics t1 and t2, and its three handlers."""

    def __init__(self, static: Mapping[str, str] = STATIC) -> None:
        self.store = Store()
        self.config = BrokerConfig(static)
        metadata = SimpleNamespace(topics={"t1": None, "t2": None}, topic_id=lambda name: None)
        BrokerOverrides(self.config, 7, self.store)
        config_admin = ConfigAdmin(self.config, 7, metadata, self.store)  # type: ignore[arg-type]
        self.broker: Any = SimpleNamespace(
            config=self.config,
            node_id=7,
            config_admin=config_admin,
            config_describer=ConfigDescriber(self.config, 7, metadata, self.store),
            authorizer=None,
            clock=ManualClock(),
            scheduler=stub_broker().scheduler,
        )

    def describe(
        self,
        *resources: tuple[int, str, list[str] | None],
        synonyms: bool = True,
        docs: bool = False,
    ) -> list[m32.DescribeConfigsResult]:
        body = m32.DescribeConfigsRequest(
            resources=[
                m32.DescribeConfigsResource(
                    resource_type=kind, resource_name=name, configuration_keys=keys
                )
                for kind, name, keys in resources
            ],
            include_synonyms=synonyms,
            include_documentation=docs,
        )
        request = request_stub(32, 4)
        return asyncio.run(k32_describe_configs.handle(self.broker, request, body)).results

    def shown(
        self, kind: int, name: str, *keys: str
    ) -> dict[str, m32.DescribeConfigsResourceResult]:
        (result,) = self.describe((kind, name, list(keys) or None))
        assert (result.error_code, result.error_message) == (0, None)
        return {config.name: config for config in result.configs}

    def synonyms(self, kind: int, name: str, key: str) -> list[tuple[str, str | None, int]]:
        return [(s.name, s.value, s.source) for s in self.shown(kind, name, key)[key].synonyms]

    def alter(
        self,
        kind: int,
        name: str,
        overrides: list[tuple[str, str | None]],
        *,
        version: int = 1,
        validate_only: bool = False,
    ) -> tuple[int, str | None]:
        body = m33.AlterConfigsRequest(
            resources=[
                m33.AlterConfigsResource(
                    resource_type=kind,
                    resource_name=name,
                    configs=[m33.AlterableConfig(name=n, value=v) for n, v in overrides],
                )
            ],
            validate_only=validate_only,
        )
        request = request_stub(33, version)
        (result,) = asyncio.run(k33_alter_configs.handle(self.broker, request, body)).responses
        assert (result.resource_type, result.resource_name) == (kind, name)
        return result.error_code, result.error_message

    def change(
        self,
        kind: int,
        name: str,
        *changes: tuple[str, int, str | None],
        version: int = 0,
        validate_only: bool = False,
    ) -> tuple[int, str | None]:
        body = m44.IncrementalAlterConfigsRequest(
            resources=[
                m44.AlterConfigsResource(
                    resource_type=kind,
                    resource_name=name,
                    configs=[
                        m44.AlterableConfig(name=n, config_operation=op, value=v)
                        for n, op, v in changes
                    ],
                )
            ],
            validate_only=validate_only,
        )
        request = request_stub(44, version)
        (result,) = asyncio.run(
            k44_incremental_alter_configs.handle(self.broker, request, body)
        ).responses
        assert (result.resource_type, result.resource_name) == (kind, name)
        return result.error_code, result.error_message

    def overrides(self, topic: str = "t1") -> dict[str, str]:
        return self.store.entities.get(("topics", topic), {})


@pytest.fixture
def broker() -> Harness:
    return Harness()


# -- describe ------------------------------------------------------------------------------


def test_values_are_checked_before_the_topic_is_looked_up(broker: Harness) -> None:
    assert broker.alter(TOPIC, "missing", [("retention.ms", "x")])[0] == 40


def test_all_topic_configs_are_described(broker: Harness) -> None:
    broker.alter(TOPIC, "t1", [("retention.ms", "1000"), ("cleanup.policy", " compact ")])
    configs = broker.shown(TOPIC, "t1")
    assert len(configs) == 42
    assert all(not c.read_only and not c.is_sensitive for c in configs.values())
    assert (configs["cleanup.policy"].value, configs["cleanup.policy"].config_source) == (
        "compact",
        1,
    )
    assert broker.synonyms(TOPIC, "t1", "cleanup.policy") == [
        ("cleanup.policy", "compact", 1),
        ("log.cleanup.policy", "delete", 5),
    ]
    assert configs["segment.bytes"].config_source == 4
    assert broker.synonyms(TOPIC, "t1", "segment.bytes") == [
        ("log.segment.bytes", "1048576", 4),
        ("log.segment.bytes", "1073741824", 5),
    ]
    # The broker config is set only in hours, under a synonym's name, so no synonyms are listed.
    assert broker.synonyms(TOPIC, "t1", "retention.ms") == [("retention.ms", "1000", 1)]
    assert broker.synonyms(TOPIC, "t2", "retention.ms") == []
    assert broker.shown(TOPIC, "t2")["retention.ms"].value == "86400000"
    assert broker.shown(TOPIC, "t2")["retention.ms"].config_source == 5
    assert broker.synonyms(TOPIC, "t1", "flush.ms") == []
    assert broker.synonyms(TOPIC, "t1", "leader.replication.throttled.replicas") == []
    assert configs["leader.replication.throttled.replicas"].value == ""
    assert configs["min.cleanable.dirty.ratio"].value == "0.5"


def test_version_0_reports_is_default(broker: Harness) -> None:
    broker.alter(TOPIC, "t1", [("retention.ms", "1000")])
    configs = broker.shown(TOPIC, "t1")
    assert not configs["retention.ms"].is_default
    assert not configs["segment.bytes"].is_default  # static
    assert configs["flush.ms"].is_default


def test_only_requested_configs_are_described(broker: Harness) -> None:
    assert set(broker.shown(TOPIC, "t1", "retention.ms", "bogus")) == {"retention.ms"}
    for everything in ([], None):
        assert len(broker.describe((TOPIC, "t1", everything))[0].configs) > 20
        assert len(broker.describe((BROKER, "7", everything))[0].configs) > 100
    (plain,) = broker.describe((TOPIC, "t1", ["segment.bytes"]), synonyms=False)
    assert plain.configs[0].synonyms == []
    assert plain.configs[0].documentation is None
    assert plain.configs[0].config_type == 3
    (full,) = broker.describe((TOPIC, "t1", ["segment.bytes"]), docs=True)
    assert full.configs[0].documentation


def test_all_broker_configs_are_described(broker: Harness) -> None:
    configs = broker.shown(BROKER, "7")
    typed = [each for each in BROKER_OPTIONS.values() if each.type is not ConfigType.UNKNOWN]
    assert len(configs) == len(typed) + 1  # plus super.users, which is set
    hours = configs["log.retention.hours"]
    assert (hours.value, hours.config_source, hours.read_only) == ("24", 4, True)
    assert broker.synonyms(BROKER, "7", "log.retention.hours") == [
        ("log.retention.hours", "24", 4),
        ("log.retention.hours", "72", 5),
    ]
    assert configs["log.retention.ms"].value is None
    assert configs["log.retention.ms"].config_source == 5
    assert broker.synonyms(BROKER, "7", "log.retention.ms") == []
    assert configs["log.flush.scheduler.interval.ms"].read_only
    assert configs["num.partitions"].read_only
    assert configs["num.partitions"].value == "3"
    assert configs["log.cleaner.io.max.bytes.per.second"].value == "1.7976931348623157E308"
    users = configs["super.users"]
    assert (users.value, users.is_sensitive, users.read_only) == (None, True, True)
    assert broker.synonyms(BROKER, "7", "super.users") == [("super.users", None, 4)]
    password = configs["ssl.key.password"]
    assert (password.value, password.is_sensitive, password.config_type) == (None, True, 9)


def test_passwords_are_never_shown() -> None:
    broker = Harness({"ssl.key.password": "secret", "listener.name.x.ssl.key.password": "secret"})
    configs = broker.shown(BROKER, "7")
    for name in ("ssl.key.password", "listener.name.x.ssl.key.password"):
        assert configs[name].value is None
        assert configs[name].is_sensitive
        assert {s.value for s in configs[name].synonyms} == {None}
    assert [s.name for s in configs["listener.name.x.ssl.key.password"].synonyms] == [
        "listener.name.x.ssl.key.password",
        "ssl.key.password",
    ]


def test_compatibility_hides_later_settings() -> None:
    broker = Harness({**STATIC, "compatibility": "2.3.0"})
    assert len(broker.shown(TOPIC, "t1")) == 26
    assert len(broker.shown(BROKER, "7")) == 191  # as a 2.3.0 broker does


def test_dynamic_configs_are_listed_in_order_of_precedence(broker: Harness) -> None:
    broker.alter(
        BROKER,
        "7",
        [
            ("log.retention.ms", "7200000"),
            ("leader.replication.throttled.rate", "55"),
            ("foo.bar", "z"),
        ],
    )
    broker.alter(BROKER, "", [("log.retention.ms", "3600000"), ("log.roll.ms", "999999")])
    assert broker.synonyms(BROKER, "7", "log.retention.ms") == [
        ("log.retention.ms", "7200000", 2),
        ("log.retention.ms", "3600000", 3),
        ("log.retention.hours", "24", 4),
        ("log.retention.hours", "72", 5),
    ]
    configs = broker.shown(BROKER, "7")
    assert (configs["log.retention.ms"].value, configs["log.retention.ms"].config_source) == (
        "7200000",
        2,
    )
    foo = configs["foo.bar"]
    assert (foo.value, foo.is_sensitive, foo.read_only, foo.config_source) == (None, True, True, 2)
    assert configs["leader.replication.throttled.rate"].value == "55"
    assert broker.synonyms(BROKER, "7", "log.roll.ms") == [
        ("log.roll.ms", "999999", 3),
        ("log.roll.hours", "168", 5),
    ]
    defaults = broker.shown(BROKER, "")
    assert {name: c.value for name, c in defaults.items()} == {
        "log.retention.ms": "3600000",
        "log.roll.ms": "999999",
    }
    assert broker.synonyms(BROKER, "", "log.retention.ms") == [("log.retention.ms", "3600000", 3)]
    topic = broker.shown(TOPIC, "t2", "retention.ms")["retention.ms"]
    assert (topic.value, topic.config_source) == ("7200000", 2)


def test_resources_fail_independently(broker: Harness) -> None:
    results = broker.describe(
        (TOPIC, "nope", None),
        (TOPIC, "a b", None),
        (TOPIC, "", None),
        (BROKER, "8", None),
        (BROKER, "x", None),
        (BROKER, "", None),
        (TOPIC, "t1", ["retention.ms"]),
    )
    assert [r.error_code for r in results] == [3, 17, 17, 42, 42, 0, 0]
    assert results[3].error_message == (
        "Unexpected broker id, expected 7 or empty string, but received 8"
    )
    assert results[4].error_message == "Broker id must be an integer, but it is: x"
    assert results[2].error_message
    assert [(r.resource_type, r.resource_name) for r in results[:2]] == [(2, "nope"), (2, "a b")]
    assert len(results[6].configs) == 1


@pytest.mark.parametrize(("kind", "word"), [(3, "UNKNOWN"), (16, "CLIENT_METRICS")])
def test_an_unknown_resource_type_fails_only_its_resource(
    broker: Harness, kind: int, word: str
) -> None:
    results = broker.describe((kind, "x", None), (TOPIC, "t1", None))
    assert [(r.error_code, r.error_message) for r in results] == [
        (42, f"Unexpected resource type {word} for resource x"),
        (0, None),
    ]
    assert broker.alter(kind, "x", []) == (42, f"Unknown resource type {kind}")
    assert broker.change(kind, "x") == (42, f"Unknown resource type {kind}")


# -- alter ---------------------------------------------------------------------------------


def test_altering_replaces_all_overrides(broker: Harness) -> None:
    assert broker.alter(TOPIC, "t1", [("retention.ms", "1"), ("segment.ms", "2")]) == (0, None)
    assert broker.overrides() == {"retention.ms": "1", "segment.ms": "2"}
    assert broker.alter(TOPIC, "t1", [("flush.ms", "3")]) == (0, None)
    assert broker.overrides() == {"flush.ms": "3"}
    assert broker.alter(TOPIC, "t1", []) == (0, None)
    assert broker.overrides() == {}


def test_validate_only_writes_nothing(broker: Harness) -> None:
    assert broker.alter(TOPIC, "t1", [("retention.ms", "1")], validate_only=True) == (0, None)
    assert broker.alter(BROKER, "7", [("log.roll.ms", "9")], validate_only=True) == (0, None)
    assert broker.change(TOPIC, "t1", ("retention.ms", SET, "1"), validate_only=True) == (0, None)
    assert broker.alter(TOPIC, "t1", [("retention.ms", "x")], validate_only=True)[0] == 40
    assert broker.store.entities == {}


@pytest.mark.parametrize(
    ("name", "overrides", "code", "message"),
    [
        (
            "t1",
            [("retention.ms", "x")],
            40,
            "Invalid value x for configuration retention.ms: Not a number of type LONG",
        ),
        ("t1", [("foo", "x")], 40, "Unknown topic config name: foo"),
        ("a b", [], 17, None),
        ("", [], 42, "Default topic resources are not allowed."),
        ("nope", [("retention.ms", "1")], 3, "The topic 'nope' does not exist."),
        ("t1", [("retention.ms", None)], 42, "Null value not supported for : retention.ms"),
        (
            "t1",
            [("retention.ms", "5"), ("retention.ms", "6")],
            42,
            "Error due to duplicate config keys : retention.ms",
        ),
    ],
)
def test_invalid_topic_configs_are_rejected(
    broker: Harness,
    name: str,
    overrides: list[tuple[str, str | None]],
    code: int,
    message: str | None,
) -> None:
    changes = [(key, SET, value) for key, value in overrides]
    results = [broker.alter(TOPIC, name, overrides, version=version) for version in range(3)]
    results += [broker.change(TOPIC, name, *changes, version=version) for version in range(2)]
    for result in results:
        assert result[0] == code
        assert message is None or result[1] == message
    assert broker.store.entities == {}


def test_a_duplicate_resource_is_not_altered(broker: Harness) -> None:
    body = m33.AlterConfigsRequest(
        resources=[
            m33.AlterConfigsResource(
                resource_type=TOPIC,
                resource_name=name,
                configs=[m33.AlterableConfig(name="retention.ms", value=value)],
            )
            for name, value in (("t1", "5"), ("t2", "5"), ("t1", "6"))
        ]
    )
    results = asyncio.run(
        k33_alter_configs.handle(broker.broker, request_stub(33, 1), body)
    ).responses
    assert [(a.resource_name, a.error_code) for a in results] == [("t1", 42), ("t2", 0), ("t1", 42)]
    assert results[0].error_message == "Each resource must appear at most once."
    assert broker.overrides() == {}


def test_per_broker_and_cluster_wide_configs_are_altered(broker: Harness) -> None:
    assert broker.alter(BROKER, "7", [("log.roll.ms", "9")]) == (0, None)
    assert broker.alter(BROKER, "", [("log.roll.ms", "8"), ("foo.bar", "z")]) == (0, None)
    assert broker.store.entities == {
        ("brokers", "7"): {"log.roll.ms": "9"},
        ("brokers", "<default>"): {"log.roll.ms": "8", "foo.bar": "z"},
    }
    assert broker.config.roll_ms == 9
    assert broker.alter(BROKER, "7", []) == (0, None)
    assert broker.config.roll_ms == 8


def test_other_brokers_configs_are_not_applied(broker: Harness) -> None:
    asyncio.run(broker.store.alter("brokers", "8", {"log.roll.ms": "9"}))
    assert not broker.config.is_set("log.roll.ms")


def test_invalid_broker_configs_are_rejected(broker: Harness) -> None:
    assert broker.alter(BROKER, "7", [("log.retention.hours", "5")]) == (
        42,
        "Cannot update these configs dynamically: Set(log.retention.hours)",
    )
    assert broker.alter(BROKER, "7", [("log.segment.bytes", "1")]) == (
        42,
        "Invalid value 1 for configuration log.segment.bytes: Value must be at least 14",
    )
    assert broker.alter(BROKER, "", [("advertised.listeners", "X://x:1")]) == (
        42,
        "Cannot update these configs at default cluster level, broker id must be specified: "
        "Set(advertised.listeners)",
    )
    assert broker.alter(BROKER, "8", []) == (42, "Unexpected broker id, expected 7 but received 8")
    assert broker.alter(BROKER, "x", [])[0] == 42
    assert broker.store.entities == {}


def test_a_store_failure_is_reported(broker: Harness) -> None:
    broker.store.broken = True
    error = (56, "The metadata store failed: nobody there")
    assert broker.alter(TOPIC, "t1", [("retention.ms", "1")]) == error
    assert broker.change(BROKER, "7", ("log.roll.ms", SET, "1")) == error
    results = broker.describe((TOPIC, "t1", None), (BROKER, "7", None))
    assert [r.error_code for r in results] == [56, 0]


def test_overrides_are_bounded(broker: Harness) -> None:
    big = "x" * limits.STRING_BYTES_MAX
    most = [(f"a{i:02}", big) for i in range(limits.CONFIG_CHARACTERS_MAX // (len(big) + 3))]
    assert broker.alter(BROKER, "7", most) == (0, None)
    assert broker.alter(BROKER, "7", [*most, ("b", big)])[0] == 42
    assert broker.change(BROKER, "7", ("b", SET, big))[0] == 42
    assert set(broker.store.entities["brokers", "7"]) == {name for name, _ in most}


def test_a_value_too_long_for_a_response_is_rejected(broker: Harness) -> None:
    replicas = ",".join(f"{i}:1" for i in range(3_000))
    name = "leader.replication.throttled.replicas"
    assert broker.change(TOPIC, "t1", (name, SET, replicas))[0] == 0
    assert broker.change(TOPIC, "t1", (name, APPEND, replicas.replace(":1", ":2")))[0] == 42
    (described,) = broker.describe((TOPIC, "t1", [name]))
    assert described.configs[0].value == replicas


# -- incremental ---------------------------------------------------------------------------


def test_setting_and_deleting_leave_the_rest_alone(broker: Harness) -> None:
    broker.alter(TOPIC, "t1", [("retention.ms", "1"), ("segment.ms", "2")])
    assert broker.change(
        TOPIC,
        "t1",
        ("retention.ms", DELETE, None),
        ("flush.ms", SET, "3"),
        ("foo", DELETE, ""),
    ) == (0, None)
    assert broker.overrides() == {"segment.ms": "2", "flush.ms": "3"}
    assert broker.change(TOPIC, "t1") == (0, None)
    assert broker.overrides() == {"segment.ms": "2", "flush.ms": "3"}


@pytest.mark.parametrize(
    ("before", "operation", "value", "after"),
    [
        ("delete", APPEND, "compact", "delete,compact"),
        ("delete,compact", APPEND, "compact", "delete,compact"),
        (None, APPEND, "compact", "delete,compact"),  # from the default
        ("delete,compact", SUBTRACT, "delete", "compact"),
        ("compact", SUBTRACT, "delete", "compact"),
        ("compact,delete", SUBTRACT, " delete , compact ", ""),
        (None, SUBTRACT, "delete", ""),
        ("", APPEND, "compact", "compact"),
    ],
)
def test_append_and_subtract_change_topic_lists(
    broker: Harness, before: str | None, operation: int, value: str, after: str
) -> None:
    if before is not None:
        broker.alter(TOPIC, "t1", [("cleanup.policy", before)])
    assert broker.change(TOPIC, "t1", ("cleanup.policy", operation, value)) == (0, None)
    assert broker.overrides() == {"cleanup.policy": after}


def test_append_and_subtract_change_broker_lists(broker: Harness) -> None:
    assert broker.change(BROKER, "7", ("log.cleanup.policy", APPEND, "compact")) == (0, None)
    assert broker.config.get_list("log.cleanup.policy") == ["delete", "compact"]
    assert broker.change(BROKER, "", ("log.cleanup.policy", SET, "compact")) == (0, None)
    assert broker.store.entities["brokers", "<default>"] == {"log.cleanup.policy": "compact"}


def test_append_and_subtract_are_rejected_for_non_lists(broker: Harness) -> None:
    error = "Config value append is not allowed for config key: retention.ms"
    assert broker.change(TOPIC, "t1", ("retention.ms", APPEND, "1")) == (40, error)
    error = "Config value subtract is not allowed for config key: num.io.threads"
    assert broker.change(BROKER, "7", ("num.io.threads", SUBTRACT, "1")) == (40, error)
    assert broker.change(BROKER, "7", ("foo.bar", APPEND, "1"))[0] == 40
    error = "Unknown topic config name: foo"
    assert broker.change(TOPIC, "t1", ("foo", APPEND, "x")) == (40, error)


@pytest.mark.parametrize("name", ["7", ""])
def test_ignored_broker_settings_are_logged_once(
    broker: Harness, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    ignored = ("fetch.max.bytes", "log.retension.ms", "num.io.threads")
    assert broker.change(BROKER, name, *((each, SET, "4") for each in ignored)) == (0, None)
    assert broker.change(BROKER, name, ("log.roll.ms", SET, "60000")) == (0, None)
    (warning,) = (each.message for each in caplog.records if each.levelno == logging.WARNING)
    assert warning.endswith(f"have no effect in Kavka names={','.join(ignored)}")


def test_malformed_changes_are_rejected(broker: Harness) -> None:
    assert broker.change(TOPIC, "t1", ("retention.ms", 9, "1"))[0] == 42
    assert broker.change(TOPIC, "t1", ("retention.ms", SET, None)) == (
        42,
        "Null value not supported for : retention.ms",
    )
    assert broker.change(TOPIC, "t1", ("cleanup.policy", APPEND, None))[0] == 42
    assert broker.overrides() == {}


# -- loggers -------------------------------------------------------------------------------


@pytest.fixture
def logger() -> Iterator[logging.Logger]:
    logger = logging.getLogger("kavka.test.configs")
    yield logger
    logger.setLevel(logging.NOTSET)


def test_loggers_are_described_and_changed(broker: Harness, logger: logging.Logger) -> None:
    assert broker.change(LOGGER, "7", (logger.name, SET, "DEBUG")) == (0, None)
    assert logger.level == logging.DEBUG
    configs = broker.shown(LOGGER, "7")
    assert configs[logger.name].value == "DEBUG"
    assert configs[logger.name].config_source == 6
    assert "root" in configs
    assert all(name == "root" or name.startswith("kavka") for name in configs)
    assert broker.change(LOGGER, "7", (logger.name, DELETE, None)) == (0, None)
    assert logger.level == logging.NOTSET


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (("kavka.nobody", SET, "INFO"), 40),
        (("kavka.test.configs", SET, "LOUD"), 40),
        (("kavka.test.configs", APPEND, "INFO"), 42),
        (("kavka.test.configs", SET, None), 42),
        (("root", DELETE, None), 42),
    ],
)
def test_invalid_logger_changes_are_rejected(
    broker: Harness, logger: logging.Logger, change: tuple[str, int, str | None], code: int
) -> None:
    other = logging.getLogger("kavka.test.configs.other")
    assert broker.change(LOGGER, "7", (other.name, SET, "DEBUG"), change)[0] == code
    assert logger.level == other.level == logging.NOTSET


def test_loggers_change_only_by_an_incremental_request_to_this_broker(
    broker: Harness, logger: logging.Logger
) -> None:
    assert broker.change(LOGGER, "8", (logger.name, SET, "DEBUG"))[0] == 42
    assert broker.change(LOGGER, "", (logger.name, SET, "DEBUG"))[0] == 42
    assert broker.change(LOGGER, "7", (logger.name, SET, "DEBUG"), validate_only=True)[0] == 0
    assert broker.alter(LOGGER, "7", [(logger.name, "DEBUG")])[0] == 42
    assert logger.level == logging.NOTSET


def test_compatibility_2_3_has_no_logger_configs() -> None:
    broker = Harness({"compatibility": "2.3.0"})
    assert broker.describe((LOGGER, "7", None))[0].error_code == 42
    assert broker.change(LOGGER, "7", ("root", SET, "INFO"))[0] == 42


@pytest.mark.parametrize(
    ("level", "word"), [(50, "FATAL"), (35, "WARN"), (30, "WARN"), (7, "TRACE"), (1, "TRACE")]
)
def test_log_levels_use_kafkas_names(logger: logging.Logger, level: int, word: str) -> None:
    logger.setLevel(level)
    assert levels.levels()[logger.name] == word


def test_enum_values_match_the_wire_codes() -> None:
    assert [s.value for s in ConfigSource] == [1, 2, 3, 4, 5, 6, 8]
    assert ConfigResourceType.GROUP == 32


def test_responses_encode_in_every_version(broker: Harness) -> None:
    results = broker.describe(
        (TOPIC, "t1", None), (BROKER, "7", None), (LOGGER, "7", None), (TOPIC, "nope", None),
        docs=True,
    )  # fmt: skip
    described = m32.DescribeConfigsResponse(results=results)
    for version in range(5):
        read = codec.decode(m32.DescribeConfigsResponse, codec.encode(described, version), version)
        assert [len(r.configs) for r in read.results] == [len(r.configs) for r in results]
        (segment,) = (c for c in read.results[0].configs if c.name == "segment.bytes")
        assert segment.value == "1048576"
        assert segment.config_source == (-1 if version == 0 else 4)
        assert bool(segment.documentation) is (version >= 3)
        assert read.results[3].error_code == 3


def test_simultaneous_changes_of_a_topic_take_turns() -> None:
    harness = Harness()
    sizes_read = []

    async def read_slowly(entity_type, name):
        overrides = await harness.store.read(entity_type, name)
        sizes_read.append(len(overrides))
        await asyncio.sleep(0)
        return overrides, 0

    async def change(key):
        changes = [ConfigChange(key, AlterConfigOp.SET, "1000")]
        admin = harness.broker.config_admin
        await admin.change(ConfigResourceType.TOPIC, "t1", changes, validate_only=False)

    async def scenario():
        await asyncio.gather(*map(change, ["retention.ms", "retention.bytes", "segment.ms"]))

    harness.store.read_versioned = read_slowly
    asyncio.run(scenario())
    assert sizes_read == [0, 1, 2]
