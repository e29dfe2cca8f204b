"""The group coordinator's acknowledgements and tombstones in rare circumstances."""

import asyncio
import logging
from unittest import mock

import pytest

from kavka.broker.coordination.journal import Journal
from kavka.broker.groups import records
from kavka.broker.groups.offsets import zookeeper
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.store.base import StoreError
from kavka.runtime.clock import ManualClock
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.harness import T0, Harness, MemoryLog

STRAY = "g"  # belongs in the second of two partitions


def partition_is_gone(*_):
    raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)


def live_keys(log, partition):
    latest = {each.key: each.value for each in log.records(partition)}
    return {key for key, value in latest.items() if value is not None}


def test_a_commit_fails_if_its_partition_is_removed_after_the_append():
    harness = Harness()
    harness.log.when_replicated = partition_is_gone
    assert harness.commit(5) is ErrorCode.NOT_COORDINATOR


def test_a_removed_partition_does_not_count_as_replicated():
    log, codes = MemoryLog(), []
    log.when_replicated = partition_is_gone
    journal = Journal(log, ManualClock(), 0, 1_000, logging.getLogger(__name__))
    journal.when_all_replicated(0, codes.append)
    assert codes == [ErrorCode.NOT_LEADER_OR_FOLLOWER]


def test_a_commit_to_zookeeper_fails_with_the_store():
    store = mock.Mock(set=mock.AsyncMock(side_effect=StoreError("it is down")))
    with pytest.raises(KafkaError, match="it is down"):
        asyncio.run(zookeeper.write(store, "g", T0, 5))


def test_a_stray_group_with_an_open_transaction_gets_no_tombstone():
    before = Harness()
    before.commit(5, group=STRAY)
    key = records.offset_key(STRAY, T0)
    pending = records.offset_value(CommittedOffset(9, commit_timestamp=before.clock.wall_ms()))
    before.log.append_records(0, [(key, pending)], producer_id=7)
    after = Harness(partitions=2, log=before.log)
    assert after.groups.registry.partition_of(STRAY) == 1
    assert live_keys(after.log, 0) == {key}


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_stray_group_that_has_moved_leaves_no_metadata_behind(protocol):
    before = ConsumerHarness()
    assert before.commit(5, group=STRAY) is ErrorCode.NONE
    if protocol == "classic":
        before.stable(STRAY)
    else:
        before.join_consumer()
    assert len(live_keys(before.log, 0)) > 1
    after = Harness(partitions=2, log=before.log)
    assert after.fetch(STRAY) == 5
    assert not live_keys(after.log, 0)
