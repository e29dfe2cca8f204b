"""The last 15 minutes of the metrics, and the charts that pages embed."""

import asyncio
from types import SimpleNamespace

from kavka.management.metrics import live, recent
from kavka.management.metrics.recent import RecentHistory
from kavka.management.web.metric_charts import RecentCharts
from kavka.wire_client import BrokerUnavailable

START = 1_000_000
TOPICS = "current_topics"


def history_of(*samples):
    history = RecentHistory()
    for seconds, values in samples:
        history.add(START + seconds, values)
    return history


def read(history, seconds, metric=TOPICS, key=()):
    return [(at - START, value) for at, value in history.points(metric, key, START + seconds)]


def test_samples_are_kept_in_steps_of_ten_seconds_for_fifteen_minutes():
    history = history_of(*((at + 3, {TOPICS: {(): at}}) for at in range(0, 2000, 10)))
    assert read(history, 1995) == [(at, at) for at in range(1100, 2000, 10)]


def test_samples_a_minute_apart_are_connected_and_longer_silences_are_gaps():
    history = history_of(*((at, {TOPICS: {(): 1}}) for at in (0, 60, 300)))
    assert read(history, 500) == [(0, 1), (60, 1), (70, None), (300, 1), (500, None)]


def test_a_missing_value_is_unknown_even_in_a_reused_slot():
    history = history_of((0, {TOPICS: {(): 1}}), (910, {}))
    assert read(history, 910) == [(910, None)]


def test_the_number_of_series_is_bounded_and_viewed_series_have_priority(monkeypatch):
    monkeypatch.setattr(recent, "SERIES_MAX", 2)
    values = {TOPICS: {(): 3}, "topic_messages": {(name,): 7 for name in "abc"}}
    history = history_of((0, values))
    assert read(history, 0, "topic_messages", ("c",)) == [(0, None)]
    history.add(START + 10, values)
    assert read(history, 10, "topic_messages", ("c",)) == [(0, None), (10, 7)]
    assert read(history, 10, "topic_messages", ("a",)) == [(0, None), (10, None)]
    assert read(history, 10) == [(0, 3), (10, 3)]


def test_brokers_are_overlaid_and_their_total_is_unknown_while_one_is(monkeypatch):
    def sample(alive, rates):
        return {
            "broker_alive": {(str(broker),): value for broker, value in alive.items()},
            "broker_messages_in_rate": {(str(broker),): value for broker, value in rates.items()},
        }

    history = history_of(
        (0, sample({2: 1}, {2: 10})),
        (10, sample({2: 1, 10: 1}, {2: 10, 10: 20})),
        (20, sample({2: 1, 10: 0}, {2: 10})),
    )
    monkeypatch.setattr("time.time", lambda: START + 20)
    charts = RecentCharts(SimpleNamespace(metrics=SimpleNamespace(live=history)))
    overlaid = charts.chart("broker_messages_in_rate", {}, total=False)
    assert [line.label for line in overlaid.lines] == ["Broker 2", "Broker 10"]
    total = charts.chart("broker_messages_in_rate", {}, total=True)
    assert total.readings["values"] == [["10/s", "30/s", "–"]]


def test_the_brokers_are_polled_only_after_a_chart_was_viewed():
    polls = []

    async def poll():
        polls.append(1)
        raise BrokerUnavailable("down")

    async def run():
        latest = SimpleNamespace(reading=SimpleNamespace(at=START), values={TOPICS: {(): 4}})
        sampler = SimpleNamespace(
            on_minute=lambda _: None, poll=poll, latest=latest, is_plausible=lambda *_: True
        )
        metrics = live.LiveMetrics(sampler)
        await asyncio.sleep(0)
        assert not polls
        for _ in range(2):
            assert metrics.points(TOPICS, (), START) == [(START, 4)]
        await asyncio.sleep(0)
        assert polls == [1]

    asyncio.run(run())
