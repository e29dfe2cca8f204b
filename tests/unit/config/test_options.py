"""The settings registry, parsing and error messages, compared with Kafka's."""

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kavka.config import listing
from kavka.config.broker_table import BUILT_IN_CLASS, NO_JAVA_CLASS
from kavka.config.kafka_table import UNSUPPORTED
from kavka.config.option import ConfigType, Range, Value, render
from kavka.config.options import (
    ALIASES,
    BROKER_OPTIONS,
    DYNAMIC_ONLY_OPTIONS,
    ConfigError,
    Option,
    base_name,
    option_of,
    synonyms_of,
)
from kavka.config.security_table import PRINCIPAL_BUILDER
from kavka.config.topic import TOPIC_OPTIONS
from tests.lint import MAPPED, ROOT

KAFKA = [
    line.split("\t")
    for line in (Path(__file__).parent / "kafka_2_3.tsv").read_text().splitlines()
    if not line.startswith("#")
]
BROKER_ROWS = {row[1]: row[2:] for row in KAFKA if row[0] == "broker"}
TOPIC_ROWS = {row[1]: row[2:] for row in KAFKA if row[0] == "topic"}

# The newest Kafka's defaults. The manual must list each one that differs in Kavka.
NEWEST = [
    line.split("\t")
    for line in (Path(__file__).parent / "kafka_newest.tsv").read_text().splitlines()
    if not line.startswith("#")
]
NEWEST_BROKER = {name: default for scope, name, _, default in NEWEST if scope == "broker"}
NEWEST_TOPIC = {name: default for scope, name, _, default in NEWEST if scope == "topic"}


def shown(value: Value) -> str:
    text = render(value)
    return "not set" if text in (None, "") else f"`{text}`"


def listed(title: str) -> dict[str, tuple[str, str]]:
    """Return Kavka's and Kafka's default by name, from the manual's table under ``title``."""
    manual = (ROOT / "docs" / "configuration.md").read_text()
    section = manual.split(f"## {title}\n")[1].split("\n## ")[0]
    rows = re.findall(r"^\| `(.+?)` \| (.+?) \| (.+?) \| .+ \|$", section, re.MULTILINE)
    return {name: (ours, theirs) for name, ours, theirs in rows}


NARROWER = {
    "alter.config.policy.class.name",
    "authorizer.class.name",
    "broker.id",
    "client.quota.callback.class",
    "compression.type",
    "create.topic.policy.class.name",
    "log.message.timestamp.difference.max.ms",
    "offsets.topic.compression.codec",
    "port",
    "principal.builder.class",
    "replica.socket.receive.buffer.bytes",
    "sasl.client.callback.handler.class",
    "sasl.enabled.mechanisms",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.server.callback.handler.class",
    "security.inter.broker.protocol",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
}
LATER_OR_OWN = {
    "allow.everyone.if.no.acl.found",
    "allowed.principals",
    "broker.machine",
    "brokers.per.machine",
    "brokers.per.machine.step",
    "cluster.id",
    "compatibility",
    "errors.deadletterqueue.auto.create.topics.enable",
    "errors.deadletterqueue.topic.name.prefix",
    "event.loop.pause.log.ms",
    "fast.failover.enable",
    "fast.failover.grace.ms",
    "fast.failover.timeout.ms",
    "group.max.count",
    "log.dir.stall.timeout.ms",
    "management.hosts",
    "management.listener",
    "management.local.access",
    "management.metrics.open",
    "management.path.prefix",
    "management.probes.open",
    "management.records.visible",
    "management.session.idle.minutes",
    "management.session.max.hours",
    "management.login.outage.seconds",
    "management.alarm.command",
    "management.schema.registry.basic.auth.user.info",
    "management.schema.registry.ssl.keystore.location",
    "management.schema.registry.ssl.keystore.password",
    "management.schema.registry.ssl.truststore.location",
    "management.schema.registry.ssl.truststore.password",
    "management.schema.registry.url",
    "schema.registry.access.control.allow.headers",
    "schema.registry.access.control.allow.methods",
    "schema.registry.access.control.allow.origin",
    "schema.registry.anonymous.access",
    "schema.registry.compatibility.level",
    "schema.registry.listener",
    "instance.bandwidth.bytes",
    "instance.flavour",
    "max.connection.creation.rate",
    "log.encryption.enable",
    "log.encryption.key.command",
    "log.encryption.key.location",
    "log.initial.task.delay.ms",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "log.level",
    "log.validate.all.batches",
    "kafka.defaults",
    "kafka.strict",
    "producer.id.expiration.check.interval.ms",
    "producer.id.expiration.ms",
    "profile",
    "public.bandwidth.mbits",
    "quota.burst.seconds",
    "source.allow",
    "source.deny",
    "source.rule.sets",
    "capacity.threshold.percent",
    "capacity.policy",
    "capacity.budget.bytes",
    "log.truncated.retention.ms",
    "log.scrub.bytes.per.second",
    "log.scrub.interval.ms",
    "log.verify.old.reads",
    "replica.repair.bytes.per.second",
    "log.truncated.retention.bytes",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "replica.selector.class",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.plain.stored.users",
    "sasl.required",
    "sasl.sessions.end.with.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.truststore.certificates",
    "super.users",
    "zookeeper.digest",
    "zookeeper.max.request.bytes",
    "zookeeper.ssl.cipher.suites",
    "zookeeper.ssl.client.enable",
    "zookeeper.ssl.enabled.protocols",
    "zookeeper.ssl.endpoint.identification.algorithm",
    "zookeeper.ssl.keystore.location",
    "zookeeper.ssl.keystore.password",
    "zookeeper.ssl.truststore.location",
    "zookeeper.ssl.truststore.password",
}


def shown_validator(option: Option) -> str:
    valid = option.valid
    if valid is None:
        return ""
    if isinstance(valid, Range):
        return (
            f">= {valid.minimum}" if valid.maximum is None else f"{valid.minimum}..{valid.maximum}"
        )
    text = str(valid)
    if text.startswith("a Kafka version"):
        return "Kafka version string"
    if "partitionId" in text:
        return "p:b,... or *"
    words = text.strip("[]")
    return f"list of {words}" if option.type is ConfigType.LIST else words


def test_the_registry_has_kafkas_settings_and_only_listed_additions() -> None:
    assert len(BROKER_ROWS) == 190
    of_groups = {name for name in BROKER_OPTIONS if re.match(r"(group\.)?(share|consumer)\.", name)}
    assert of_groups <= set(NEWEST_BROKER)
    assert set(BROKER_OPTIONS) - set(BROKER_ROWS) - of_groups == LATER_OR_OWN
    assert set(BROKER_ROWS) - set(BROKER_OPTIONS) == set()


@pytest.mark.parametrize("name", sorted(BROKER_ROWS))
def test_broker_row_equals_kafkas(name: str) -> None:
    kind, _, valid, importance, dynamic = BROKER_ROWS[name]
    option = BROKER_OPTIONS[name]
    assert option.type.name == kind
    assert option.importance.name == importance.upper()
    if name not in NARROWER:
        assert shown_validator(option) == valid
    if name != "auto.create.topics.enable":  # dynamic in Kavka
        assert option.dynamic.value == dynamic


def test_the_manual_lists_every_default_that_differs_from_the_newest_kafka() -> None:
    def same(option: Option, default: str) -> bool:
        ours = shown(option.default)
        theirs = shown(None if default == "null" else default)
        return sorted(ours.strip("`").split(",")) == sorted(theirs.strip("`").split(","))

    differing = {
        name: (shown(option.default), shown(None if default == "null" else default))
        for name, option in BROKER_OPTIONS.items()
        if (default := NEWEST_BROKER.get(name)) is not None and not same(option, default)
    }
    assert listed("Defaults that differ from Kafka's") == differing
    # Topic defaults come from the broker.
    for name, option in TOPIC_OPTIONS.items():
        if name in NEWEST_TOPIC and not same(option, NEWEST_TOPIC[name]):
            key = {"log.retention.ms": "log.retention.hours"}.get(option.broker_key or "")
            assert (key or option.broker_key) in differing


def test_every_kafka_setting_is_implemented_or_has_a_reason() -> None:
    names = set(NEWEST_BROKER) - set(BROKER_OPTIONS) - ALIASES.keys() - {"config.providers"}
    assert len(NEWEST_BROKER) > 400
    assert names - set(UNSUPPORTED) == set()
    assert set(UNSUPPORTED) - set(NEWEST_BROKER) == set()
    assert all(each.reason and not each.reason.endswith(".") for each in UNSUPPORTED.values())


def test_topic_settings_are_kafkas_plus_listed_additions() -> None:
    assert len(TOPIC_ROWS) == 26
    later = set(NEWEST_TOPIC) - set(TOPIC_ROWS) | {"internal.segment.bytes"}
    own = {"encryption.enable", "validate.all.batches"}
    assert set(TOPIC_OPTIONS) == set(TOPIC_ROWS) | later | own
    assert {o.name for o in TOPIC_OPTIONS.values() if o.since} == later | own


@pytest.mark.parametrize("name", sorted(TOPIC_ROWS))
def test_topic_row_equals_kafkas(name: str) -> None:
    kind, _, valid, synonym, _ = TOPIC_ROWS[name]
    option = TOPIC_OPTIONS[name]
    assert option.type.name == kind
    assert shown_validator(option) == valid
    assert (option.broker_key or "–") == synonym


@pytest.mark.parametrize(
    "option",
    [*BROKER_OPTIONS.values(), *DYNAMIC_ONLY_OPTIONS.values(), *TOPIC_OPTIONS.values()],
    ids=lambda option: option.name,
)
def test_every_setting_has_a_valid_default_and_a_description(option: Option) -> None:
    assert option.default is None or option.parse(option.default_text) == option.default
    assert option.doc.endswith(".")
    assert option.sensitive is (option.type is ConfigType.PASSWORD)
    assert option.expected


def test_a_setting_that_no_code_reads_is_marked_ineffective() -> None:
    tables = {"broker_table.py", "security_table.py"}
    sources = [path for folder in (*MAPPED, "kavka") for path in (ROOT / folder).rglob("*.py")]
    code = "".join(path.read_text() for path in sources if path.name not in tables)
    unnamed = {
        option.name
        for option in BROKER_OPTIONS.values()
        # No code needs to read a setting that can only be empty or a built-in class.
        if option.effective
        and option.valid not in (NO_JAVA_CLASS, BUILT_IN_CLASS, PRINCIPAL_BUILDER)
        # One function reads all OAUTHBEARER settings and adds the prefix itself.
        if f'"{option.name.removeprefix("sasl.oauthbearer.")}"' not in code
    }
    assert unnamed == set()


def test_a_topic_setting_has_the_type_of_its_broker_setting() -> None:
    for option in TOPIC_OPTIONS.values():
        if option.broker_key is not None:
            assert BROKER_OPTIONS[option.broker_key].type is option.type, option.name
    without_effect = [o.name for o in TOPIC_OPTIONS.values() if not o.effective]
    tiered = [name for name in TOPIC_OPTIONS if name.startswith(("local.", "remote."))]
    validation = ["max.decompressed.message.bytes", "validate.all.batches"]
    assert without_effect == ["message.format.version", *tiered, *validation]


CODECS = "uncompressed, zstd, lz4, snappy, gzip, producer"


# Each message was recorded from a Kafka 2.3.0 broker.
@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("retention.ms", "x", "Not a number of type LONG"),
        ("retention.ms", "1.5", "Not a number of type LONG"),
        ("retention.ms", "1_000", "Not a number of type LONG"),
        ("retention.ms", "", "Not a number of type LONG"),
        ("retention.ms", "٣", "Not a number of type LONG"),
        ("retention.ms", "9223372036854775808", "Not a number of type LONG"),
        ("retention.ms", "9" * 5000, "Not a number of type LONG"),
        ("retention.ms", "-2", "Value must be at least -1"),
        ("segment.bytes", "13", "Value must be at least 14"),
        ("segment.bytes", "99999999999", "Not a number of type INT"),
        ("compression.type", "GZIP", "String must be one of: " + CODECS),
        ("preallocate", "yes", "Expected value to be either true or false"),
        ("min.cleanable.dirty.ratio", "1.5", "Value must be no more than 1"),
        ("min.cleanable.dirty.ratio", "x", "Not a number of type DOUBLE"),
        ("message.format.version", "9.9", "Version `9.9` is not a valid version"),
        ("message.format.version", "0.8", "Version `0.8` is not a valid version"),
        ("message.format.version", "1", "Version `1` is not a valid version"),
        ("max.compaction.lag.ms", "0", "Value must be at least 1"),
    ],
)  # fmt: skip
def test_invalid_values_get_kafkas_messages(name: str, text: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        TOPIC_OPTIONS[name].parse(text)
    assert caught.value.message == f"Invalid value {text} for configuration {name}: {message}"
    assert caught.value.name == name


def test_a_list_error_names_the_invalid_element() -> None:
    with pytest.raises(ConfigError, match=r"^Invalid value x for configuration cleanup\.policy: "):
        TOPIC_OPTIONS["cleanup.policy"].parse("compact,x")
    with pytest.raises(ConfigError) as caught:
        TOPIC_OPTIONS["leader.replication.throttled.replicas"].parse("1:2,x")
    assert caught.value.message == (
        "Invalid value [1:2, x] for configuration leader.replication.throttled.replicas: "
        "leader.replication.throttled.replicas must be the literal '*' or a list of replicas in "
        "the following format: [partitionId]:[brokerId],[partitionId]:[brokerId],..."
    )


def test_a_value_is_required_where_there_is_a_range() -> None:
    with pytest.raises(ConfigError, match="Value must be non-null"):
        TOPIC_OPTIONS["retention.ms"].parse(None)
    assert BROKER_OPTIONS["log.retention.ms"].parse(None) is None


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("retention.ms", " +5 ", 5),
        ("preallocate", "TRUE", True),
        ("cleanup.policy", " compact , delete ", ("compact", "delete")),
        ("cleanup.policy", "", ()),
        ("min.cleanable.dirty.ratio", "0.5d", 0.5),
        ("min.cleanable.dirty.ratio", "1e-1", 0.1),
        ("message.format.version", "0.10.2", "0.10.2"),
        ("message.format.version", "0.10.0-IV1", "0.10.0-IV1"),
        ("message.format.version", "2.3", "2.3"),
        ("leader.replication.throttled.replicas", "*", ("*",)),
        ("leader.replication.throttled.replicas", "1:2,3:4", ("1:2", "3:4")),
        ("leader.replication.throttled.replicas", "", ()),
    ],
)
def test_good_values(name: str, text: str, value: object) -> None:
    assert TOPIC_OPTIONS[name].parse(text) == value


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, None),
        (True, "true"),
        (False, "false"),
        (-1, "-1"),
        ("a b", "a b"),
        (("a", "b"), "a,b"),
        ((), ""),
        # Double.toString of a JVM
        (0.5, "0.5"),
        (0.001, "0.001"),
        (0.0001, "1.0E-4"),
        (9999999.0, "9999999.0"),
        (1e7, "1.0E7"),
        (123456789.125, "1.23456789125E8"),
        (1.7976931348623157e308, "1.7976931348623157E308"),
        (5e-324, "4.9E-324"),
        (-2e-5, "-2.0E-5"),
    ],
)
def test_values_are_formatted_as_in_java(value: None, text: str | None) -> None:
    assert render(value) == text


@given(st.floats(allow_nan=False, allow_infinity=False))
def test_a_formatted_double_round_trips(value: float) -> None:
    text = render(value)
    assert text is not None
    option = BROKER_OPTIONS["log.cleaner.io.max.bytes.per.second"]
    assert option.parse(text) == value
    assert re.fullmatch(r"-?\d+\.\d+(E-?\d+)?", text)


def test_base_name_strips_listener_prefixes() -> None:
    assert base_name("listener.name.internal.ssl.keystore.location") == "ssl.keystore.location"
    assert base_name("listener.name.x.scram-sha-256.sasl.jaas.config") == "sasl.jaas.config"
    assert base_name("listener.name.x.sasl.jaas.config") == "sasl.jaas.config"
    assert base_name("ssl.keystore.location") is None
    assert base_name("listener.name.x") is None
    found = option_of("listener.name.x.plain.sasl.jaas.config")
    assert found is not None and found.sensitive
    assert option_of("listener.name.x.nonsense") is None
    # Kafka accepts a mechanism prefix on all OAUTHBEARER settings, but on few others.
    name = "sasl.oauthbearer.expected.audience"
    assert base_name(f"listener.name.x.oauthbearer.{name}") == name
    assert option_of(f"listener.name.x.oauthbearer.{name}") == option_of(name)
    assert option_of(f"listener.name.x.plain.{name}") is None
    assert option_of("listener.name.x.oauthbearer.ssl.client.auth") is None


def test_synonym_groups() -> None:
    assert synonyms_of("log.retention.hours") == (
        "log.retention.ms",
        "log.retention.minutes",
        "log.retention.hours",
    )
    assert synonyms_of("log.flush.interval.ms")[1] == "log.flush.scheduler.interval.ms"
    assert synonyms_of("log.flush.scheduler.interval.ms") == ("log.flush.scheduler.interval.ms",)
    assert synonyms_of("listener.name.a.ssl.protocol") == (
        "listener.name.a.ssl.protocol",
        "ssl.protocol",
    )
    assert synonyms_of("num.partitions") == ("num.partitions",)


def test_the_listing_marks_every_setting_specific_to_kavka() -> None:
    marked = {
        name
        for name, option in BROKER_OPTIONS.items()
        if "Specific to Kavka." in " ".join(listing.text([option]).split())
    }
    assert marked == {name for name, option in BROKER_OPTIONS.items() if option.since == "kavka"}
    assert "capacity.policy" in marked
    assert not marked & (BROKER_ROWS.keys() | NEWEST_BROKER.keys())
