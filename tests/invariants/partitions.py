"""The invariants of a partition."""

from kavka.replication.partitions.partition import Partition


def check_partition(partition: Partition) -> None:
    """Check a replica's role and durable end, but not its log."""
    is_elected = partition.leader_id == partition.node_id and not partition.deleted
    assert partition.is_leader == is_elected, f"its role contradicts leader {partition.leader_id}"
    if partition.deleted or partition.log.offline is not None:
        return
    _check_durable_end(partition)
    if partition.is_leader:
        _check_leader_epoch(partition)
        _check_isr(partition)
    else:
        assert not partition.remotes, f"a follower tracks the followers {[*partition.remotes]}"


def _check_durable_end(partition: Partition) -> None:
    log = partition.log
    end = partition.durable_end
    assert log.recovery_point <= end <= log.log_end_offset, f"the durable end {end} is out of range"
    if log.recovery_point < partition.sync_end:
        assert end == log.recovery_point, f"the durable end {end} ignores a sync flag"
    if end < log.log_end_offset:
        assert partition.flush_due, f"the durable end {end} waits for a flush that is not due"


def _check_leader_epoch(partition: Partition) -> None:
    log = partition.log
    epoch = partition.leader_epoch
    latest = log.leader_epochs.latest_epoch
    assert latest == epoch, f"it leads in epoch {epoch}, but its log is in epoch {latest}"
    assert partition.epoch_start_offset <= log.log_end_offset, "its epoch starts past the log end"


def _check_isr(partition: Partition) -> None:
    isr = partition.isr
    followers = set(partition.replicas) - {partition.node_id}
    assert partition.node_id in isr.members, f"the leader is not in the ISR {isr.members}"
    assert set(isr.members).isdisjoint(isr.eligible), f"the ELR {isr.eligible} overlaps the ISR"
    assert partition.remotes.keys() == followers, f"it does not track exactly {followers}"
    electable = isr.maximal.union(isr.eligible) - {partition.node_id}
    awaited = {each.broker_id for each in partition._awaited}
    assert awaited == electable, f"the high watermark waits for {awaited}, not {set(electable)}"
    is_too_small = len(isr.members) < partition.min_isr
    assert partition.under_min_isr == is_too_small, f"under_min_isr is wrong for {isr.members}"
