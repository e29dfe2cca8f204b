"""Damage that makes a batch's header claim other offsets misleads no search."""

from unittest.mock import Mock

import pytest

from kavka.broker.fetch.conversion import _cut_at_damage
from kavka.broker.share.fetch.reader import ReadableBatches
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.log.log import Log
from kavka.storage.log.verification import screen_slice
from kavka.storage.log.walk import walk
from tests.support.logs import PartitionDir, append, batch, offset_for_timestamp

SIZE = len(batch("v")[1])
BASE_OFFSET, DELTA = (0, 8), (23, 4)  # a field's position and size
FAR = 1 << 25


@pytest.fixture(params=["cached positions", "reopened"])
def log(request, tmp_path) -> Log:
    """A log of six batches, each with one record whose timestamp is 1,000 plus its offset."""
    return filled(tmp_path, 6, reopened=request.param == "reopened")


def filled(path, count: int, *, reopened: bool = True) -> Log:
    directory = PartitionDir(str(path))
    log = directory.open()
    for offset in range(count):
        append(log, "v", timestamp=1_000 + offset)
    if not reopened:
        return log
    log.close()
    return directory.open()


def damage(log: Log, offset: int, field: tuple[int, int], value: int) -> None:
    position, size = field
    with open(log.files.active.path, "r+b") as file:
        file.seek(offset * SIZE + position)
        file.write(value.to_bytes(size))


@pytest.mark.parametrize(
    "claim", [(1, DELTA, 2), (1, DELTA, FAR), (1, BASE_OFFSET, 3), (0, BASE_OFFSET, 3)], ids=str
)
def test_a_read_starts_at_the_intact_batch(log: Log, claim) -> None:
    damage(log, *claim)
    assert log.read(3, 1 << 20, 6).position == 3 * SIZE


def test_a_fetch_that_an_index_of_kafka_has_misled_must_be_repeated(tmp_path) -> None:
    log = filled(tmp_path, 12)
    log.files.active.offset_index.append(9, 5 * SIZE)  # for an append of five batches
    damage(log, 5, BASE_OFFSET, 9)
    part = log.read(9, 1 << 20, 12)
    with pytest.raises(KafkaError) as raised:
        _cut_at_damage(Mock(), log, part, screen_slice(log, part))
    assert raised.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert log.read(9, 1 << 20, 12).position == 9 * SIZE


@pytest.mark.parametrize("offset", [1, 5])
def test_a_share_group_does_not_take_a_damaged_offset_for_a_gap(log: Log, offset: int) -> None:
    damage(log, offset, BASE_OFFSET, FAR)
    with pytest.raises(KafkaError) as raised:
        ReadableBatches(log, log.read(offset, 1 << 20, 6))
    assert raised.value.code is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("claim", [(1, BASE_OFFSET, 3), (1, BASE_OFFSET, FAR), (5, BASE_OFFSET, 9)])
def test_a_search_by_time_stops_at_a_damaged_offset(log: Log, claim) -> None:
    damage(log, *claim)
    with pytest.raises(KafkaError) as raised:
        offset_for_timestamp(log, 1_000 + claim[0])
    assert raised.value.code is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("delta", [1, FAR])
def test_a_walk_checks_the_last_batch_of_a_step_too(tmp_path, delta: int) -> None:
    log = filled(tmp_path, 6)
    damage(log, 2, DELTA, delta)
    steps = walk(log, 0, 6, step_bytes=3 * SIZE)
    assert [each.base_offset for each in next(steps)[1]] == [0, 1]
    with pytest.raises(KafkaError):
        next(steps)
