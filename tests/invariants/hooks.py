"""Hooks that check the invariants after every load, roll, truncation, swap and role change.

Importing this module wraps the broker's functions, so the product has no code for the checks. The
hooks act on a simulated event loop and within :func:`collect_violations`. They report a violation
instead of raising it, because the broker would catch the exception.
"""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

from kavka.broker.coordination.ownership import OwnedPartition, PartitionOwnership
from kavka.broker.transactions.coordinator import TransactionCoordinator
from kavka.replication.partitions.partition import Partition
from kavka.replication.replicas.replica_manager import ReplicaManager
from kavka.storage.compaction.swap import Swap
from kavka.storage.loading import loader, lost_head
from kavka.storage.log import deletion, truncation
from kavka.storage.log.log import Log
from kavka.storage.manager import LogManager
from tests.invariants.coordinators import check_coordinator
from tests.invariants.logs import check_log
from tests.invariants.partitions import check_partition

_collectors: list[list[str]] = []


@contextmanager
def collect_violations() -> Iterator[list[str]]:
    """Check the invariants in all threads, and yield the list that receives the violations."""
    violations: list[str] = []
    _collectors.append(violations)
    try:
        yield violations
    finally:
        _collectors.pop()


def _reporter() -> Callable[[str], None] | None:
    """Return the function that takes a violation, or None if nothing is to be checked."""
    if sys.getprofile() is not None:  # a test is counting the broker's function calls
        return None
    loop = asyncio._get_running_loop()
    if hasattr(loop, "world"):  # a simulated process
        return lambda text: loop.world.violation(f"{loop.name}: {text}")
    return _collectors[-1].append if _collectors else None


def _check(subject: object) -> None:
    """Check a log, partition or coordinator partition. Ignore None and fakes."""
    match subject:
        case Log():
            check_log(subject)
        case Partition():
            _check(subject.log)
            check_partition(subject)
        case OwnedPartition():
            check_coordinator(subject)


def _describe(subject: object) -> str:
    match subject:
        case Partition():
            return f"the replica with {subject.log}"
        case OwnedPartition():
            return f"{type(subject).__name__} {subject.index}"
    return repr(subject)


def _after(event: str, owner: object, name: str, select: Callable[..., object]) -> None:
    """Make a function check what ``select`` finds in its positional arguments, once it returns."""
    original = getattr(owner, name)

    @wraps(original)
    def checked(*args: Any, **kwargs: Any) -> Any:
        report = _reporter()
        if report is None:
            return original(*args, **kwargs)
        subject = select(*args)
        result = original(*args, **kwargs)
        try:
            _check(subject)
        except Exception as error:  # a check that crashes must be noticed too
            report(f"after {event}, {_describe(subject)} is inconsistent: {error!r}")
        return result

    setattr(owner, name, checked)


def _first(*args: object) -> object:
    return args[0]


def _second(*args: object) -> object:
    return args[1]


def _owned(ownership: PartitionOwnership, index: int, *_: object) -> OwnedPartition | None:
    return ownership.get(index)


# Other modules import the public functions by name, so their private last steps are wrapped.
_after("a load", loader._Load, "finish", _second)
_after("a roll", Log, "roll", _first)
_after("a truncation", truncation, "_notify_owner", _first)
_after("a deletion", deletion, "_delete", _first)
_after("a deletion", lost_head, "_drop_before", _first)
_after("a swap", Swap, "commit", lambda swap: swap._log)
_after("a swap", LogManager, "replace", lambda logs, old, new, target: new)
_after("a swap", ReplicaManager, "log_moved", lambda own, old, new: own.find(*new.topic_partition))
_after("a role change", Partition, "become_leader", _first)
_after("a role change", Partition, "become_follower", _first)
_after("a role change", Partition, "mark_deleted", _first)
_after("a load", PartitionOwnership, "_loaded", lambda ownership, load: load.owned)
_after("a load", TransactionCoordinator, "_activate", _second)
_after("a role change", PartitionOwnership, "elected", _owned)
_after("a role change", PartitionOwnership, "resigned", _owned)
