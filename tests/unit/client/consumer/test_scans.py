"""Backward scans of logs whose offsets are not contiguous."""

from bisect import bisect_left
from collections import deque

import pytest

from kavka.client.consumer.batches import Batch, Fetched
from kavka.client.consumer.fetcher import FETCH_BYTES
from kavka.client.consumer.scan import BackwardScan, ForwardScan
from kavka.protocol.topics import TopicPartition


@pytest.mark.parametrize(
    "offsets", [[3, 10**6, 10**12], [*range(12_000), 10**9], [*range(0, 10**7, 1_000)]]
)
def test_gaps_take_few_fetches(offsets: list[int]) -> None:
    tp, end = TopicPartition("t", 0), offsets[-1] + 1
    scan, found, fetches = BackwardScan(tp, 0, end), [], 0
    while not scan.done:
        fetches += 1
        assert fetches < 200
        first, stop = bisect_left(offsets, scan.position), bisect_left(offsets, scan.high)
        read = offsets[first : min(stop, first + 2_000)]
        after = scan.high if first + len(read) == stop else read[-1] + 1
        batches = deque(
            Batch(b"", 0, 100, 2, start=at, stop=at + 1, base=at, end=at + 1) for at in read
        )
        scan.add(Fetched(b"", batches, {}, after, end, end), fetch_bytes=200_000)
        found += [each.start for each in scan.batches]
        scan.batches.clear()
    assert found == offsets[::-1]


def test_the_fetch_size_stays_valid_after_a_corrupt_batch() -> None:
    """The fetch that runs ahead may start after the scan of a long log was aborted."""
    end = 10**9
    scan = BackwardScan(TopicPartition("t", 0), 0, end)
    batch = Batch(b"", 0, 100_000, 2, start=end - 100, stop=end, base=end - 100, end=end)
    scan.add(Fetched(b"", deque([batch]), {}, end, end, end), fetch_bytes=200_000)
    scan.abort()
    assert 0 < scan.fetch_size(200_000) <= 200_000


def test_the_fetch_size_stays_valid_after_a_corrupt_length() -> None:
    scan = ForwardScan(TopicPartition("t", 0), 0, 10)
    scan.add(Fetched(b"", deque(), {}, 1, 10, 10, next_batch_bytes=2**31 - 1), fetch_bytes=200_000)
    assert scan.fetch_size(200_000) <= FETCH_BYTES
