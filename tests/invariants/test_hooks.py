"""A bug that is planted in a load, roll, truncation, swap or role change is reported at once."""

import subprocess
import sys
from pathlib import Path

import pytest

from kavka.broker.groups.classic.membership import ClassicMembership
from kavka.broker.transactions.table import TransactionTable
from kavka.replication.partitions.partition import Partition
from kavka.storage.loading.loader import _Load
from kavka.storage.log.deletion import delete_oldest
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.log import Log
from kavka.storage.log.segments import Segments
from kavka.storage.log.truncation import truncate, truncate_fully
from kavka.storage.producers.manager import ProducerStateManager
from tests.invariants.hooks import collect_violations
from tests.support.logs import TP, PartitionDir
from tests.support.partitions import Case
from tests.unit.broker.groups.harness import Harness as Groups
from tests.unit.broker.transactions.harness import Harness as Transactions
from tests.unit.storage.cleaner_support import Cleaning, put


def skipped(*_):
    """Replace a step that the planted bug forgets."""


def reopen(cleaning):
    cleaning.log.close()
    cleaning.partition_dir.open(recovery_point=3)


def assert_reported(event, action):
    with collect_violations() as violations:
        action()
    assert violations
    assert violations[0].startswith(f"after a {event},")
    assert "AssertionError" in violations[0]


@pytest.mark.parametrize(
    ("event", "owner", "step", "action"),
    [
        ("load", _Load, "_load_producers", reopen),
        ("roll", Segments, "_link", lambda it: it.log.roll()),
        ("truncation", LeaderEpochCache, "truncate_from_end", lambda it: truncate(it.log, 1)),
        ("truncation", ProducerStateManager, "reset", lambda it: truncate_fully(it.log, 9)),
        ("deletion", Log, "start_at", lambda it: delete_oldest(it.log, 1, "test")),
        ("swap", Segments, "_link", Cleaning.clean),
    ],
)
def test_a_log_is_checked(tmp_path, monkeypatch, event, owner, step, action):
    cleaning = Cleaning(PartitionDir(str(tmp_path), cleanup_policy=("compact",)))
    for epoch in range(3):
        cleaning.log.roll()
        put(cleaning.log, (b"key", b"value"), epoch=epoch)
    monkeypatch.setattr(owner, step, skipped)
    assert_reported(event, lambda: action(cleaning))


@pytest.mark.parametrize(
    ("step", "action"),
    [
        ("_sort_remotes", lambda partition: partition.become_leader(6)),
        ("_set_leader", lambda partition: partition.become_follower(2, 6)),
        ("_set_leader", lambda partition: partition.mark_deleted(elsewhere=False)),
    ],
)
def test_a_partition_is_checked(monkeypatch, step, action):
    partition = Case(isr=(1, 2)).partition
    partition.assign([1, 2, 3], [1, 2, 3], 1, 1)
    monkeypatch.setattr(Partition, step, skipped)
    assert_reported("role change", lambda: action(partition))


def test_loaded_groups_are_checked(monkeypatch):
    harness = Groups()
    harness.stable()
    monkeypatch.setattr(ClassicMembership, "add", skipped)
    assert_reported("load", harness.reload)


def test_transactions_are_checked(monkeypatch):
    def put_without_index(table, transaction):
        table.by_id[transaction.transactional_id] = transaction

    monkeypatch.setattr(TransactionTable, "put", put_without_index)
    harness = Transactions()
    harness.add(harness.producer(), TP)
    assert_reported("role change", lambda: harness.transactions.on_elected(0, 6))
    assert_reported("role change", lambda: harness.transactions.on_resigned(0))
    assert_reported("load", lambda: harness.transactions.on_elected(0, 7))


SIMULATION = """
from kavka.replication.partitions.partition import Partition
from tests.simulator.cluster import Cluster

Partition._sort_remotes = lambda partition: None
Cluster()
"""


def test_a_simulated_broker_is_checked_without_pytest():
    root = Path(__file__).parents[2]
    command = [sys.executable, "-c", SIMULATION]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert "InvariantViolation: broker 1.1: after a role change" in result.stderr
