"""Cluster health as a function of facts, and what alarms do when facts are missing."""

import asyncio
import re

import pytest

from kavka.client.admin.statistics import Reading
from kavka.client.admin.topics import Partition, Topic
from kavka.client.diagnostics.health import CONDITIONS, assess
from kavka.client.diagnostics.health_checks import Facts
from kavka.config.broker import BrokerConfig
from kavka.management.alarms.channels import Channel, Log
from kavka.management.alarms.evaluation import MetricWindow, evaluate
from kavka.management.alarms.facts import alarm_values
from kavka.management.alarms.monitor import AlarmMonitor
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule
from kavka.management.http.logins import LoginManager
from kavka.management.metrics.exposition import exposition
from kavka.management.metrics.health import facts_of
from kavka.management.metrics.sampler import Sample
from kavka.management.metrics.values import values
from kavka.protocol.messages.k30007_describe_health import (
    ConfiguredFactor,
    DescribeHealthResponse,
    ReplicaRange,
    ShortIsr,
)
from tests.support.memory_store import AnyCredentials
from tests.unit.management.outages import LOST, OUTAGE, FailingStore, reading, report


def facts(reports: dict, min_isr: int | None = 2, name: str = "t") -> Facts:
    """Return facts whose metadata shows three healthy brokers that each lead one partition."""
    partitions = [Partition(index, index + 1, [1, 2, 3], [1, 2, 3], [], 0) for index in range(3)]
    minimums = {} if min_isr is None else {name: min_isr}
    return Facts(1, [1, 2, 3], reports, [Topic(name, None, False, partitions)], minimums)


def not_ok(observed: Facts) -> dict[str, tuple[str, int | None]]:
    checks = assess(observed).checks.by_name()
    return {name: (each.state, each.count) for name, each in checks.items() if each.state != "ok"}


ALL = {node: report(node) for node in (1, 2, 3)}
UNKNOWN = ("unknown", None)
SCHEMAS = Topic("_schemas", None, False, [Partition(0, 1, [1], [1], [], 0)])


def configured(factor: int) -> dict:
    return {"configured_factors": [ConfiguredFactor(topic="_schemas", replication_factor=factor)]}


def test_a_healthy_cluster_passes_every_check() -> None:
    assert assess(facts(ALL, min_isr=None)).state == "ok"


@pytest.mark.parametrize(("leader", "epoch"), [(1, 0), (2, 1)])
def test_a_leaders_report_outweighs_stale_metadata(leader: int, epoch: int) -> None:
    short = ShortIsr(topic="t", partition=0, leader_epoch=epoch, isr=[leader])
    assert not_ok(facts({**ALL, leader: report(leader, short_isrs=[short])})) == {
        "under_min_isr": ("critical", 1),
        "under_replicated": ("warning", 1),
        "producers": ("critical", 1),
    }


@pytest.mark.parametrize(
    ("isr", "epoch", "problems"),
    [
        ([1, 2, 3], 1, set()),
        ([1, 2], 1, {"under_replicated"}),
        ([1, 2, 3], 0, {"under_min_isr", "under_replicated", "producers"}),
    ],
    ids=["all have joined", "one has joined", "of an earlier leader epoch"],
)
def test_followers_count_once_their_leader_has_added_them(isr, epoch, problems) -> None:
    own = ShortIsr(topic="t", partition=0, leader_epoch=epoch, isr=isr)
    short = [own] if len(isr) < 3 else []
    observed = facts({**ALL, 1: report(1, short_isrs=short, expanded_isrs=[own])})
    [topic] = observed.topics
    topic.partitions[0] = Partition(0, 1, [1, 2, 3], [1], [], 1)
    assert not_ok(observed).keys() == problems


def test_a_leaders_lower_minimum_counts_while_replicas_are_added() -> None:
    short = ShortIsr(topic="t", partition=0, leader_epoch=0, isr=[1], min_isr=1)
    observed = facts({**ALL, 1: report(1, short_isrs=[short])})
    assert not_ok(observed) == {"under_replicated": ("warning", 1)}


@pytest.mark.parametrize(
    ("copied", "names_copy", "blames_disk"),
    [(["t-0", "t-1"], True, False), (["t-0"], True, True), (["t-2"], False, True)],
)
def test_a_copy_is_named_as_the_cause_of_a_short_isr(copied, names_copy, blames_disk) -> None:
    reports = {3: report(3, copied_partitions=copied)}
    for leader in (1, 2):
        short = ShortIsr(topic="t", partition=leader - 1, leader_epoch=0, isr=[1, 2])
        reports[leader] = report(leader, short_isrs=[short])
    advice = assess(facts(reports)).checks.under_replicated.advice
    assert ("copied to broker 3: t-0" in advice) == names_copy
    assert ("disk and network" in advice) == blames_disk


def test_a_replica_that_is_being_added_is_not_missing() -> None:
    short = ShortIsr(topic="t", partition=0, leader_epoch=0, isr=[1, 2], expected_replicas=2)
    reports = {**ALL, 1: report(1, short_isrs=[short])}
    assert not_ok(facts(reports)) == {}
    del reports[2]  # it has failed, but is still in the ISR
    assert "t-0" in assess(facts(reports)).checks.under_replicated.partitions


def test_the_report_of_a_deposed_leader_is_ignored() -> None:
    short = ShortIsr(topic="t", partition=0, leader_epoch=0, isr=[2])
    observed = facts({**ALL, 2: report(2, short_isrs=[short])})
    [topic] = observed.topics
    topic.partitions[0] = Partition(0, 1, [1, 2, 3], [1, 2, 3], [], 1)
    assert not_ok(observed) == {}


def test_a_zookeeper_server_that_is_down_affects_no_other_check() -> None:
    observed = facts({**ALL, 1: report(1, zookeeper_servers_down=["zk2:2181"])})
    assert not_ok(observed) == {"zookeeper": ("warning", 0)}


def test_registered_brokers_that_do_not_respond_lose_their_roles() -> None:
    assert not_ok(facts({3: report(3)})) == {
        "brokers": ("critical", 2),
        "controller": ("critical", 1),
        "damaged_records": UNKNOWN,
        "log_directories": UNKNOWN,
        "capacity": UNKNOWN,
        "truncated_records": UNKNOWN,
        "offline_partitions": ("critical", 2),
        "under_min_isr": ("critical", 3),
        "under_replicated": ("warning", 3),
        "producers": ("critical", 3),
    }


def test_a_broker_without_a_report_makes_health_unknown() -> None:
    observed = facts({**ALL, 2: None})
    assert assess(observed).state == "unknown"
    assert not_ok(observed).keys() >= {"zookeeper", "capacity", "producers"}


def damaged(node: int, *partitions: int, topic: str = "t") -> DescribeHealthResponse:
    ranges = [ReplicaRange(topic=topic, partition=index) for index in partitions]
    return report(node, damaged_partitions=len(ranges), damaged_ranges=ranges)


@pytest.mark.parametrize(
    ("second", "count", "partial", "names"),
    [
        (damaged(2, 0, 2), 2, False, ["t-0", "t-2"]),
        (damaged(2, 0, topic="hidden"), 2, False, ["t-0"]),
        (report(2, damaged_partitions=3), 3, True, ["t-0"]),  # an older broker
    ],
)
def test_damage_is_counted_by_partition(second, count, partial, names) -> None:
    check = assess(facts({**ALL, 1: damaged(1, 0), 2: second})).checks.damaged_records
    assert (check.count, check.partial, check.partitions) == (count, partial, names)


def test_a_failed_directory_and_damage_do_not_hide_each_other() -> None:
    observed = facts({**ALL, 1: damaged(1, 0), 2: report(2, failed_directories=2)})
    assert not_ok(observed) == {
        "damaged_records": ("critical", 1),
        "log_directories": ("critical", 2),
    }


def test_an_unknown_min_isr_makes_the_count_partial() -> None:
    check = assess(facts({1: report(1), 2: report(2)}, min_isr=None)).checks.under_min_isr
    assert (check.count, check.partial) == (1, True)


def test_lost_records_are_reported_only_once_all_replicas_are_back() -> None:
    topics = [Topic("t", None, False, [Partition(0, None, [2, 3], [], [], 0)])]
    waiting = facts({1: report(1), 2: report(2)})._replace(topics=topics)
    assert not_ok(waiting)["complete_replicas"] == UNKNOWN
    assert not_ok(waiting._replace(reports=ALL))["complete_replicas"] == ("critical", 1)


def test_cached_metadata_proves_nothing_healthy() -> None:
    found = not_ok(facts({node: report(node, LOST) for node in ALL}))
    assert found.pop("zookeeper") == ("critical", 3)
    assert set(found.values()) == {UNKNOWN}
    assert found.keys() >= {"controller", "offline_partitions", "under_replicated", "producers"}


def test_the_capacity_threshold_blocks_only_user_partitions_led_by_the_full_broker() -> None:
    reports = {**ALL, 2: report(2, capacity_rejections=["full"])}
    assert assess(facts(reports)).checks.producers.partitions == ["t-1"]
    assert not_ok(facts(reports, name="__consumer_offsets")) == {"capacity": ("critical", 1)}


@pytest.mark.parametrize("jumps", [(1,), (1, 0), (1, 1)], ids=["alone", "caught up", "together"])
def test_a_jump_after_which_the_clocks_agree_is_healthy(jumps: tuple[int, ...]) -> None:
    reports = {n: report(n, wall_ms=n, clock_jump_ms=j * 600_000) for n, j in enumerate(jumps, 1)}
    assert not_ok(Facts(1, list(reports), reports, [], {})) == {}


def test_a_harmless_jump_has_a_metric() -> None:
    now = reading()
    now.brokers[1].report.clock_jump_ms = 600_000
    text = exposition(Sample(now, {}), "c", 1, 0, ["dms"])
    assert re.search(r"^kavka_clock_jump_seconds\S* 600", text, re.MULTILINE)


@pytest.mark.parametrize(
    ("brokers", "fields", "state"),
    [
        ([1, 2, 3], configured(1), "ok"),
        ([1], configured(3), "ok"),
        ([1, 2], configured(3), "warning"),
        ([1, 2], {}, "unknown"),
    ],
)
def test_one_internal_replica_is_a_problem_only_if_more_are_due(brokers, fields, state) -> None:
    reports = {node: report(node, **fields) for node in brokers}
    assert assess(Facts(1, brokers, reports, [SCHEMAS], {})).state == state


# -- alarms ---------------------------------------------------------------------------------


def events(rule: Rule, readings: list[Reading]) -> list[tuple[str, tuple[str, ...]]]:
    window, open_, found = MetricWindow(), [], []
    for number, each in enumerate(readings):
        current, gaps = alarm_values(None, each, values(None, each))
        window.add(number * 60, current, [rule], gaps)
        result = evaluate({"r": rule}, open_, window, number * 60)
        open_ = result.open
        found += [(alarm.state, alarm.key) for alarm in result.changed]
    return found


def rule_on(metric: str, threshold: float, comparison: str = ">", **fields) -> Rule:
    return Rule(
        name="r", figure=metric, comparison=comparison, threshold=threshold, periods=1, **fields
    )


@pytest.mark.parametrize(
    "rule",
    [
        rule_on("group_msgs", 15),
        rule_on("consumer_messages_remained", 15),
        rule_on("topic_messages_remained", 15),
        rule_on("messages_remained", 5, where={"partition": "1"}),
        rule_on("topic_data_size", 6_000),
        rule_on("broker_disk_usage", 50, where={"broker": "2"}),
        rule_on("broker_disk_usage", 100, statistic="sum", period=2, where={"broker": "2"}),
    ],
    ids=lambda rule: f"{rule.figure}-{rule.statistic}",
)
def test_a_long_outage_clears_no_alarm(rule: Rule) -> None:
    readings = [reading()] * 3 + [reading(second_is_up=False)] * 30 + [reading()]
    assert [state for state, _ in events(rule, readings)] == ["raised"]


def test_a_group_without_a_coordinator_keeps_its_alarm_until_it_is_known_to_be_gone() -> None:
    rule, deleted = rule_on("consumer_messages_remained", 15), reading()._replace(groups={})
    readings = [reading(), *[deleted._replace(has_all_groups=False)] * 30]
    assert events(rule, readings) == [("raised", ("g",))]
    assert events(rule, readings + [deleted] * 10)[1:] == [("cleared", ("g",))]


def test_a_lower_bound_can_prove_only_that_a_value_is_too_high() -> None:
    partial = [reading(second_is_up=False)]
    assert events(rule_on("group_msgs", 5), partial) == [("raised", ())]
    assert events(rule_on("group_msgs", 15, "<"), partial) == []


def test_every_condition_has_an_enabled_rule() -> None:
    for name, each in CONDITIONS.items():
        rule = each.alarm if isinstance(each.alarm, str) else name.replace("_", "-")
        assert BUILT_IN_RULES[rule].enabled


@pytest.mark.parametrize(
    ("name", "fields", "cause"),
    [
        ("slow_disk", {"slow_directories": ["/data"]}, "/data"),
        ("slow_disk", {"slow_directories": ["/data"], "failed_directories": 1}, "/data"),
        ("damaged_records", {"damaged_partitions": 1, "damaged_places": ["t-0"]}, "t-0"),
        ("security_problem", {"security_problems": ["reload failed"]}, "reload failed"),
        ("zookeeper_servers_down", {"zookeeper_servers_down": ["zk2:2181"]}, "zk2:2181"),
        ("clock_skew", {"wall_ms": 40_000}, "brokers 1, 2"),
        ("clock_jump", {"wall_ms": 600_000, "clock_jump_ms": 600_000}, "broker 2"),
        ("internal_topic_replicas", configured(3), "_schemas"),
        (
            "dead_letters_waiting",
            {"dead_letter_partitions": 1, "dead_letter_problems": ["cannot write to dlq.a"]},
            "dlq.a",
        ),
    ],
)
def test_a_lasting_problem_has_a_metric_and_an_alarm(name: str, fields: dict, cause: str) -> None:
    good, bad = reading(), reading()
    bad.topics["_schemas"] = SCHEMAS
    bad.brokers[1].report.wall_ms = 0
    bad.brokers[2] = bad.brokers[2]._replace(report=report(2, **fields))
    assert assess(facts_of(bad)).state in ("warning", "critical")
    for value, each in enumerate((good, bad)):
        text = exposition(Sample(each, {}), "c", 2, 0, ["dms"])
        assert f'kavka_health_condition{{condition="{name}"}} {value}' in text

    async def run() -> None:
        monitor = AlarmMonitor(FailingStore({}), "c", "")
        edited = rule_on("broker_disk_usage", 99)
        await monitor.rule_store.put("disk-usage", edited)
        for minute, each in enumerate((bad, good, bad, bad, bad, good), 1):
            await monitor.on_minute(minute * 60, {}, each)
            alarms = [alarm for alarm in (await monitor.snapshot()).open if alarm.figure == name]
            assert any(a.state == "raised" and cause in a.cause for a in alarms) == (minute == 5)
        assert (await monitor.rules())["disk-usage"] == edited

    asyncio.run(run())


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_a_zookeeper_outage_is_notified_once_by_several_consoles(order, monkeypatch) -> None:
    sent = []

    async def send(channel, message, command, recipients) -> None:
        sent.append((message.rule, message.event))

    monkeypatch.setattr("kavka.management.alarms.notifier.send", send)

    async def run() -> None:
        kept: dict = {}
        monitors = [AlarmMonitor(FailingStore(kept, node), "c", "") for node in (1, 2)]
        await monitors[0].channels.put("log", Channel(name="log", target=Log()))
        # An installation that has stored rules gets new built-in rules too.
        await monitors[0].rule_store.put("disk-usage", BUILT_IN_RULES["disk-usage"])
        for number, is_down in enumerate((False, True, True, False, False), 1):
            kept.update(OUTAGE) if is_down else kept.pop(("outage", ""), None)
            now = reading(zookeeper=LOST) if is_down else reading()
            for monitor in (monitors[index] for index in order):
                await monitor.on_minute(number * 60, {}, now)
                await monitor.notifier.wait()
            for monitor in monitors:
                raised = [each.rule for each in (await monitor.snapshot()).open]
                assert raised == ["zookeeper-unreachable"] * is_down

    asyncio.run(run())
    assert sent == [("zookeeper-unreachable", "raised"), ("zookeeper-unreachable", "cleared")]


def test_an_alarm_raised_while_only_this_console_was_cut_off_is_sent_later(monkeypatch) -> None:
    sent = []

    async def send(channel, message, command, recipients) -> None:
        sent.append((message.rule, message.event))

    monkeypatch.setattr("kavka.management.alarms.notifier.send", send)

    async def run() -> None:
        kept: dict = {}
        monitor = AlarmMonitor(FailingStore(kept), "c", "")
        await monitor.channels.put("log", Channel(name="log", target=Log()))
        await monitor.rule_store.put("lag", rule_on("group_msgs", 15))
        kept.update(OUTAGE)
        await monitor.on_minute(60, values(None, reading()), reading())
        await monitor.notifier.wait()
        assert not sent
        del kept["outage", ""]
        await monitor.on_minute(120, values(None, reading()), reading())
        await monitor.notifier.wait()

    asyncio.run(run())
    assert sent == [("lag", "raised")]


def test_a_session_begun_without_zookeeper_lasts_until_zookeeper_is_back(monkeypatch) -> None:
    monkeypatch.setattr("kavka.management.http.logins._CACHE_SECONDS", -1)

    async def run() -> None:
        kept: dict = {}
        logins = LoginManager(FailingStore(kept), BrokerConfig({}), AnyCredentials())
        earlier = await logins.begin("alice", "127.0.0.1")
        kept.update(OUTAGE)
        during, ended = [await logins.begin("bob", "127.0.0.1") for _ in range(2)]
        await logins.end("bob", (await logins.find(ended, "session"))[0])
        found = [await logins.find(each, "session") for each in (earlier, during, ended)]
        assert [each and each[1].user for each in found] == ["alice", "bob", None]
        del kept["outage", ""]
        assert await logins.find(earlier, "session") and not await logins.find(during, "session")

    asyncio.run(run())


def test_a_revoked_outage_session_does_not_return_in_the_next_outage(monkeypatch) -> None:
    monkeypatch.setattr("kavka.management.http.logins._CACHE_SECONDS", -1)

    async def run() -> None:
        kept: dict = dict(OUTAGE)
        logins = LoginManager(FailingStore(kept), BrokerConfig({}), AnyCredentials())
        secret = await logins.begin("bob", "127.0.0.1")
        del kept["outage", ""]
        await logins.end_all("bob")
        kept.update(OUTAGE)
        assert await logins.find(secret, "session") is None

    asyncio.run(run())


def test_an_outage_session_in_use_does_not_become_idle(monkeypatch) -> None:
    monkeypatch.setattr("kavka.management.http.logins._CACHE_SECONDS", -1)
    now_ms = 0
    monkeypatch.setattr("kavka.management.http.logins._now_ms", lambda: now_ms)

    async def run() -> None:
        nonlocal now_ms
        config = BrokerConfig({"management.session.idle.minutes": "10"})
        logins = LoginManager(FailingStore(dict(OUTAGE)), config, AnyCredentials())
        used, idle = [await logins.begin("bob", "127.0.0.1") for _ in range(2)]
        for _ in range(3):
            now_ms += 6 * 60_000
            assert await logins.find(used, "session")
        assert await logins.find(idle, "session") is None

    asyncio.run(run())


@pytest.mark.parametrize(
    ("listeners", "machines", "lacking"),
    [
        pytest.param(["AB", "AB", "A"], "xyz", [3], id="one lacks it"),
        pytest.param(["AB", "A", "A"], "xyy", [2, 3], id="one machine lacks it"),
        pytest.param(["AB", "A", "A"], "xyz", [], id="one has more"),
        pytest.param(["AB", "A"], "xy", [], id="one is down"),
        pytest.param(["AB", "A", ""], "xyz", [], id="one is older"),
        pytest.param(["AB", "AB", "AB", "A"], "wxyz", [], id="without partitions"),
    ],
)
def test_only_a_listener_of_all_others_is_required(listeners, machines, lacking) -> None:
    reports = {
        node: report(node, listeners=list(names), machine=machine)
        for node, (names, machine) in enumerate(zip(listeners, machines, strict=True), 1)
    }
    assert assess(facts(reports)).checks.listeners.brokers == lacking
