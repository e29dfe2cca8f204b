"""Computation of metric values from one or two readings."""

from kavka.client.admin.statistics import Reading
from kavka.client.admin.topics import Partition, Topic
from kavka.management.alarms.facts import alarm_values
from kavka.management.metrics.names import DIMENSIONS, METRICS
from kavka.management.metrics.values import lower_bounds, values
from kavka.protocol.messages.k30000_describe_statistics import (
    ApiStatistics,
)
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse
from kavka.protocol.topics import TopicPartition
from tests.support.monitoring_samples import broker, reading


def test_gauges_are_computed_from_a_single_reading() -> None:
    found = values(None, reading(broker(), None))
    assert found["current_topics"] == {(): 1}
    assert found["current_partitions"] == {(): 2}
    assert found["broker_alive"] == {("1",): 1, ("2",): 0}
    assert found["broker_data_size"] == {("1",): 7_000}
    assert found["topic_data_size"] == {("a.b",): 5_000}  # excludes the follower replica
    assert found["partition_messages"] == {("a.b", "0"): 100}
    assert found["produced_messages"] == {("a.b", "0"): 110}
    assert found["messages_remained"] == {("g", "a.b", "0"): 10, ("ahead", "a.b", "0"): 0}
    assert found["messages_consumed"]["g", "gone", "0"] == 5  # its lag is unknown
    assert found["consumer_messages_consumed"] == {("g",): 105, ("ahead",): 111}
    assert found["group_msgs"] == {(): 10}
    assert found["broker_cpu_core_load"] == {("1",): 1.5}
    assert found["broker_memory_usage"] == {("1",): 50}
    assert found["broker_heap_usage"] == {("1",): 6.25}
    assert found["broker_disk_usage"] == {("1",): 75}
    assert not any(name.endswith("_rate") for name in found)


def test_rates_are_computed_from_counter_differences() -> None:
    before, now = broker(100.0, counted=10), broker(102.0, counted=30)
    found = values(reading(before), reading(now))
    assert found["topic_messages_in_rate"] == {("a.b",): 10}
    assert found["topic_bytes_in_rate"] == {("a.b",): 1_000}
    assert found["topic_bytes_out_rate"] == {("a.b",): 3_000}
    assert found["broker_bytes_out_rate"] == {("1",): 3_000}
    assert found["broker_total_bytes_in_rate"] == {("1",): 420}
    assert found["broker_public_bytes_in_rate"] == {("1",): 20}
    assert found["broker_produce_mean"] == {("1",): 1.5}
    assert found["broker_cpu_usage"] == {("1",): 25}
    assert found["broker_disk_write_await"] == {("1",): 2}
    assert "broker_fetch_mean" not in found  # there were no Fetch requests
    assert "broker_disk_read_await" not in found


def test_a_restarted_broker_has_no_rates_yet() -> None:
    found = values(reading(broker(50.0, counted=9)), reading(broker(3.0, started_ms=6, counted=1)))
    assert "broker_bytes_in_rate" not in found


def test_a_recreated_topic_counts_from_zero() -> None:
    before, now = broker(0.0, counted=50), broker(1.0, counted=20, topic_id=b"2")
    assert values(reading(before), reading(now))["topic_messages_in_rate"] == {("a.b",): 20}


def test_every_metric_is_computed_for_an_active_cluster() -> None:
    before, now = broker(0.0, counted=1), broker(1.0, counted=9)
    for each, count in ((before, 1), (now, 3)):
        each.counted.apis.append(ApiStatistics(key=1, count=count, time_us=count))
        each.machine.disks[0].reads = count
    found = values(reading(before), reading(now))
    assert set(found) == set(METRICS)
    for name, series in found.items():
        assert {len(key) for key in series} == {len(DIMENSIONS[METRICS[name].dimension])}


def test_disk_usage_is_the_higher_of_the_volume_and_the_budget() -> None:
    roomy, tight = broker(), broker()
    roomy.machine.budget, tight.machine.budget = 700_000, 7_000
    now = reading(roomy, tight, broker(), None)
    assert values(None, now)["broker_disk_usage"] == {("1",): 75, ("2",): 100, ("3",): 75}
    assert alarm_values(None, now, {})[0]["volume_usage"] == {("1",): 75, ("2",): 75}


def test_the_busier_direction_counts_against_the_bandwidth() -> None:
    reports = DescribeHealthResponse(bandwidth=4_000), DescribeHealthResponse()
    before = reading(broker(), broker())
    now = reading(*(broker(10, counted=100)._replace(report=each) for each in reports))
    assert alarm_values(before, now, values(before, now))[0]["bandwidth_usage"] == {("1",): 75}
    assert alarm_values(None, now, values(None, now))[0]["bandwidth_usage"] == {}


def test_sums_that_lack_a_partition_are_only_lower_bounds() -> None:
    def without_a_leader(found: Reading) -> Reading:
        partitions = [Partition(index, index + 1, [1, 2], [1, 2], [], 0) for index in (0, 1)]
        groups = {**found.groups, "both": {TopicPartition("a.b", p): 100 for p in (0, 1)}}
        return found._replace(topics={"a.b": Topic("a.b", None, False, partitions)}, groups=groups)

    now = without_a_leader(reading(broker(10, counted=5), None))
    found = values(reading(broker()), now)
    assert found["consumer_messages_remained"] == {("g",): 10, ("ahead",): 0}
    for name in ("group_msgs", "topic_messages", "topic_data_size", "topic_bytes_in_rate"):
        assert not found[name]
    assert lower_bounds(now) == {
        "topic_messages": {("a.b",): 100},
        "topic_data_size": {("a.b",): 5_000},
        "consumer_messages_remained": {("both",): 10},
        "topic_messages_remained": {("both", "a.b"): 10},
        "group_msgs": {(): 20},
    }


def test_the_total_lag_is_a_lower_bound_without_a_coordinator() -> None:
    now = reading(broker())._replace(has_all_groups=False)
    assert not values(None, now)["group_msgs"]
    assert lower_bounds(now)["group_msgs"] == {(): 10}


def test_the_brokers_cpu_usage_is_independent_of_the_hosts() -> None:
    before, now = broker(100.0, counted=10), broker(102.0, counted=30)
    assert "broker_event_loop_usage" not in values(reading(before), reading(now))  # not reported
    before.machine.loop_us = 1_000_000
    for loop_us, percent in ((1_020_000, 1), (3_010_000, 100)):
        now.machine.loop_us = loop_us
        found = values(reading(before), reading(now))
        assert found["broker_event_loop_usage"] == {("1",): percent}
        assert found["broker_cpu_usage"] == {("1",): 25}
