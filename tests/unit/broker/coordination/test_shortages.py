"""A coordinator that meets a shortage while it loads tries again, but not after other errors."""

import errno
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import contextmanager
from unittest import mock

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.storage.log.health import LogHealth
from tests.unit.broker.groups.harness import Harness, View

LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


def failing(number: int) -> mock.Mock:
    return mock.Mock(side_effect=OSError(number, os.strerror(number)))


@contextmanager
def failing_to_open(harness: Harness, number: int):
    """Fail as a log does if it cannot open a segment."""

    def read(*_):
        with LogHealth(TopicPartition("__consumer_offsets", 0), "/data").during("read"):
            attempts()

    attempts = failing(number)
    with mock.patch.object(harness.log, "read", read):
        yield attempts


def failing_to_read(harness: Harness, number: int):
    return mock.patch.object(View, "view", failing(number))


def committed() -> Harness:
    harness = Harness()
    harness.commit(7)
    return harness


@pytest.mark.parametrize("fault", [failing_to_open, failing_to_read])
@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM])
def test_a_load_is_repeated_with_a_backoff_until_a_shortage_ends(fault: Callable, number: int):
    harness = committed()
    with fault(harness, number) as attempts:
        harness.reload()
        harness.timers.advance(60)
        assert harness.fetch() is LOADING
        assert 10 < attempts.call_count < 20
    harness.timers.advance(5)
    assert harness.fetch() == 7
    assert harness.groups.failed_partitions() == []


@pytest.mark.parametrize("fault", [failing_to_open, failing_to_read])
def test_a_load_is_not_repeated_on_a_failed_disk(fault: Callable):
    harness = committed()
    with fault(harness, errno.EIO) as attempts:
        harness.reload()
        harness.timers.advance(60)
    assert attempts.call_count == 1
    assert harness.groups.failed_partitions() == [0]


def test_a_repeated_load_that_finds_damage_is_the_last():
    harness = committed()
    with failing_to_open(harness, errno.EMFILE):
        harness.reload()
    intact = harness.log.batches[0][0]
    harness.log.batches[0][0] = intact[:-1] + b"\xff"
    harness.timers.advance(5)
    harness.log.batches[0][0] = intact
    harness.timers.advance(60)
    assert harness.groups.failed_partitions() == [0]


def test_a_partition_that_was_given_up_is_not_loaded_again():
    harness = committed()
    with failing_to_open(harness, errno.EMFILE) as attempts:
        harness.reload()
        harness.groups.on_resigned(0)
        harness.timers.advance(60)
    assert attempts.call_count == 1
    assert harness.fetch() is ErrorCode.NOT_COORDINATOR


def test_a_topic_that_is_deleted_during_a_shortage_loses_its_offsets():
    harness = committed()
    with failing_to_open(harness, errno.EMFILE):
        harness.reload()
        harness.groups.on_partitions_deleted([TopicPartition("t", 0)])
    harness.timers.advance(5)
    assert harness.fetch() == -1


def test_the_first_wait_for_replication_needs_no_import():
    program = (
        "import sys, kavka.broker.coordination.state_log\n"
        "assert 'kavka.replication.partitions.delayed_append' in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
