"""Log truncation by leader epoch: the scenarios of KIP-101 and KIP-279, and random ones."""

from dataclasses import dataclass, field

from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.replication.fetching.reconciliation import truncation
from kavka.storage.log.epochs import EpochEndOffset, LeaderEpochCache
from tests.support.scale import scaled

# A record is identified by its leader epoch and the offset at which that leader wrote it.
Record = tuple[int, int]


@dataclass
class Replica:
    """A minimal log with the real leader epoch cache."""

    records: list[Record] = field(default_factory=list)
    epochs: LeaderEpochCache = field(default_factory=lambda: LeaderEpochCache("epochs"))
    high_watermark: int = 0

    @property
    def end(self) -> int:
        return len(self.records)

    def lead(self, epoch: int) -> None:
        self.epochs.assign(epoch, self.end)

    def write(self, epoch: int, count: int) -> None:
        for _ in range(count):
            self.epochs.assign(epoch, self.end)
            self.records.append((epoch, self.end))

    def copy(self, leader: "Replica", count: int) -> None:
        for record in leader.records[self.end : self.end + count]:
            self.epochs.assign(record[0], self.end)
            self.records.append(record)

    def cut(self, offset: int) -> None:
        del self.records[offset:]
        self.epochs.truncate_from_end(self.end)
        self.high_watermark = min(self.high_watermark, self.end)


def compare(follower: Replica, leader: Replica) -> int:
    """Truncate a follower as a fetcher does, and return the number of round trips."""
    for rounds in range(1, 100):
        epoch = follower.epochs.latest_epoch
        if epoch < 0:
            follower.cut(min(follower.high_watermark, follower.end))
            return rounds
        result = leader.epochs.end_offset_for(epoch, leader.end)
        found = truncation(result, follower.epochs, follower.end, follower.high_watermark)
        assert found.offset <= follower.end
        follower.cut(found.offset)
        if found.done:
            return rounds
    raise AssertionError("the comparison does not terminate")


def replica(*epochs: int) -> Replica:
    """Return a log with one record for each of the given epochs."""
    made = Replica()
    for epoch in epochs:
        made.write(epoch, 1)
    return made


def test_kip_101_high_watermark_truncation_followed_by_immediate_leader_election() -> None:
    """B has an acknowledged record above its high watermark, and must keep it after a restart."""
    a, b = replica(0, 0), replica(0, 0)
    b.high_watermark = 1
    a.lead(0)
    compare(b, a)
    assert b.records == [(0, 0), (0, 1)]
    b.lead(1)  # A has failed, and nothing is lost
    compare(a, b)
    assert a.records == [(0, 0), (0, 1)]


def test_kip_101_replica_divergence_on_restart_after_multiple_hard_failures() -> None:
    """A lost its second record and wrote another one at that offset. B still has the lost one."""
    b = replica(0, 0)
    a = replica(0)
    b.high_watermark = 2
    a.lead(1)
    a.write(1, 1)
    compare(b, a)
    assert b.records == [(0, 0)]
    b.copy(a, 1)
    assert b.records == a.records == [(0, 0), (1, 1)]


def test_kip_279_fast_leader_failover() -> None:
    """The follower's latest epoch is unknown to the leader, and must be truncated entirely."""
    follower = replica(0, 0, 1, 1, 1)
    leader = replica(0, 0)
    leader.lead(2)
    leader.write(2, 4)
    compare(follower, leader)
    assert follower.records == [(0, 0), (0, 1)]


def test_kip_279_follower_has_epochs_that_the_leader_never_saw() -> None:
    """Two unclean elections, each followed by different records (figure 3 of the KIP)."""
    follower = replica(0, 1, 1, 4, 4)
    leader = replica(0, 1, 2, 2, 3, 3)
    leader.lead(5)
    rounds = compare(follower, leader)
    assert follower.records == [(0, 0), (1, 1)]
    assert rounds == 2


def test_truncation_terminates_after_an_epoch_without_records() -> None:
    """The follower led briefly without writing, so its latest epoch has no records."""
    follower, leader = replica(0, 0), replica(0, 0)
    follower.lead(3)
    leader.lead(4)
    leader.write(4, 2)
    compare(follower, leader)
    assert follower.records == [(0, 0), (0, 1)]


def test_a_follower_without_epochs_truncates_to_its_high_watermark() -> None:
    follower, leader = replica(0, 0, 0), replica(1)
    follower.epochs.clear()
    follower.high_watermark = 2
    compare(follower, leader)
    assert follower.end == 2


def test_an_undefined_end_offset_truncates_to_the_high_watermark() -> None:
    follower = replica(5, 5, 5)
    follower.high_watermark = 1
    found = truncation(EpochEndOffset(-1, -1), follower.epochs, 3, 1)
    assert found == (1, True)


def test_an_old_leader_that_returns_no_epoch_is_trusted_for_the_offset() -> None:
    epochs = replica(5, 5, 5).epochs
    assert truncation(EpochEndOffset(-1, 2), epochs, 3, 1) == (2, True)
    assert truncation(EpochEndOffset(-1, 9), epochs, 3, 1) == (3, True)


# Each step of a history: the elected replica, how many records it writes, and how many each replica
# fetches (-1 if it misses the election).
histories = st.lists(
    st.tuples(
        st.integers(0, 3),
        st.integers(0, 3),
        st.tuples(*(st.integers(-1, 6) for _ in range(4))),
    ),
    max_size=12,
)


def common(one: Replica, other: Replica) -> int:
    length = 0
    for ours, theirs in zip(one.records, other.records, strict=False):
        if ours != theirs:
            break
        length += 1
    return length


@settings(deadline=None, max_examples=scaled(300))
@given(histories)
def test_truncation_removes_exactly_the_diverging_records(
    history: list[tuple[int, int, tuple[int, int, int, int]]],
) -> None:
    """After any elections, a follower keeps exactly the prefix it shares with its leader.

    Logs that agree on one record also agree on all earlier ones.
    """
    replicas = [Replica() for _ in range(4)]
    for epoch, (elected, count, copies) in enumerate(history):
        leader = replicas[elected]
        leader.lead(epoch)
        leader.write(epoch, count)
        for number, copied in enumerate(copies):
            follower = replicas[number]
            if follower is leader or copied < 0:
                continue
            shared = common(follower, leader)
            compare(follower, leader)
            assert follower.end == shared
            follower.copy(leader, copied)
        for one in replicas:
            for other in replicas:
                shared = common(one, other)
                rest = zip(one.records[shared:], other.records[shared:], strict=False)
                assert all(ours != theirs for ours, theirs in rest)
