"""A group's consume rate."""

import pytest

from kavka.management.metrics.group_progress import consume_rate
from kavka.management.metrics.sampler import Sample
from kavka.protocol.topics import TopicPartition
from tests.support.monitoring_samples import broker, reading


@pytest.mark.parametrize(
    ("before", "now", "rate"),
    [
        pytest.param([10, 20], [70, 80], 2, id="consuming"),
        pytest.param([10], [10], 0, id="stopped"),
        pytest.param([10], [70, 9000], 1, id="a partition's first commit"),
        pytest.param([10, 20], [0, 80], None, id="reset"),
        pytest.param([], [70], None, id="new group"),
    ],
)
def test_the_rate_follows_the_committed_offsets(before, now, rate) -> None:
    def at(seconds, offsets):
        committed = {TopicPartition("t", index): each for index, each in enumerate(offsets)}
        committed[TopicPartition("hidden", 0)] = seconds
        return reading(broker())._replace(at=seconds, groups={"g": committed})

    assert consume_rate(Sample(at(60, now), {}, at(0, before)), "g", ["t"]) == rate
