"""The mean and histogram of an API's request times, which are sampled."""

import random
from collections.abc import Callable

import pytest

from kavka.broker.statistics.counters import BUCKETS, ApiCounter, has_error
from kavka.protocol.messages.k00_produce import (
    LeaderIdAndEpoch,
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceResponse,
)
from kavka.protocol.messages.k12_heartbeat import HeartbeatResponse
from tests.support.scale import others_long

MS = 0.001


def serve(counter: ApiCounter, times: list[float], pause: float = 0.0, start: float = 1.0) -> int:
    """Count requests as the dispatcher does, and return how many were sampled."""
    now, measured = start, 0
    for seconds in times:
        counter.count += 1
        if counter.count >= counter.due:
            counter.record_sample(now, now + seconds)
            measured += 1
        now += seconds + pause
    return measured


@pytest.mark.parametrize(
    "time_of",
    others_long(
        lambda number, rng: rng.expovariate(1 / (0.05 * MS)),
        lambda number, rng: (0.02 if number % 2 else 0.2) * MS,
        lambda number, rng: (0.02 if number % 8 else 0.5) * MS,
        lambda number, rng: (0.02 if number % 16 < 8 else 0.2) * MS,
    ),
    ids=["random", "every other", "every eighth", "eight by eight"],
)
@pytest.mark.parametrize(("pause", "gap"), [(MS, 32), (0.0, 272)])
def test_the_mean_is_accurate_with_few_samples(
    time_of: Callable[[int, random.Random], float], pause: float, gap: int
) -> None:
    rng = random.Random(1)
    times = [time_of(number, rng) for number in range(5_000 * gap)]
    counter = ApiCounter()
    measured = serve(counter, times, pause)
    assert measured == pytest.approx(len(times) / gap, rel=0.02)
    assert counter.seconds / counter.count == pytest.approx(sum(times) / len(times), rel=0.05)
    assert sum(counter.histogram) == pytest.approx(counter.count, abs=gap + 32)


def test_rare_requests_are_all_sampled() -> None:
    rng = random.Random(1)
    times = [rng.uniform(0.01, 1) * MS for _ in range(50)]
    counter = ApiCounter()
    assert serve(counter, times, pause=0.1) == 50
    assert counter.seconds == pytest.approx(sum(times))
    assert sum(counter.histogram) == 50


def test_the_delay_of_every_delayed_request_is_counted() -> None:
    counter = ApiCounter()
    for number in range(1000):
        counter.count += 1
        waits = number % 10 == 0
        counter.waited += waits
        if counter.count >= counter.due:
            counter.record_sample(number * MS, (number + 0.01) * MS, immediate=not waits)
        if waits:
            counter.record_delay(0.5)
    assert counter.seconds == pytest.approx(50, rel=0.01)
    assert counter.histogram[19] == 100  # from 262 to 524 ms
    assert sum(counter.histogram) == pytest.approx(1000, abs=64)


def test_the_histogram_accepts_any_duration() -> None:
    counter = ApiCounter()
    for seconds in (0.0, 0.9e-6, 1.1e-6, 3600.0):
        counter.record_delay(seconds)
    assert counter.histogram[0] == 2
    assert counter.histogram[1] == 1
    assert counter.histogram[BUCKETS - 1] == 1


def test_nested_error_codes_are_found() -> None:
    assert not has_error(HeartbeatResponse())
    assert has_error(HeartbeatResponse(error_code=27))
    good = PartitionProduceResponse(index=0, current_leader=LeaderIdAndEpoch())
    bad = PartitionProduceResponse(index=1, error_code=3)
    response = ProduceResponse(
        responses=[TopicProduceResponse(name="t", partition_responses=[good])]
    )
    assert not has_error(response)
    response.responses[0].partition_responses.append(bad)
    assert has_error(response)


def test_short_bursts_are_not_taken_for_load() -> None:
    counter = ApiCounter()
    for second in range(100):
        for position in range(3):
            counter.count += 1
            assert counter.count >= counter.due
            began = second + position * 0.1 * MS
            counter.record_sample(began, began + 0.1 * MS)


def test_the_mean_between_readings_is_right_after_a_load_has_ended() -> None:
    counter = ApiCounter()
    serve(counter, [0.05 * MS] * 1000)
    counter.settle()
    assert counter.seconds == pytest.approx(50 * MS)
    serve(counter, [0.2 * MS] * 3, pause=1, start=5)
    counter.settle()
    assert counter.seconds == pytest.approx(50.6 * MS)
    assert sum(counter.histogram) == 1003
