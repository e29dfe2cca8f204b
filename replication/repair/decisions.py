"""The decisions of a rebuild, as cases of which the first that fits decides. No I/O.

A *damaged* log, of a leader or a follower, is rebuilt only if it cannot be patched in place. An
*outdated* log is a follower's that its leader's cannot continue, and its rebuild is a
*replacement*. Any other log needs no repair.

Whether a log must be replaced at all is decided by ``Continuation`` and ``missing_markers`` in
``fetching/deletions.py``, by ``OutOfRange`` in ``fetching/reconciliation.py``, and by
``Partition.lacks_compacted_records``.
"""

from enum import Enum, auto


class Rebuild(Enum):
    """The cases of how much a rebuild takes from another replica."""

    OUTDATED = auto()  # everything: the leader's log cannot continue this one
    NEVER_COMPACTED = auto()  # the damaged ranges: all replicas have the same batches there
    EXACT_COPIES = auto()  # the damaged ranges: a peer has the very batches that were there
    COMPACTED = auto()  # everything: two states of compaction together could revive a deleted key

    @property
    def is_whole(self) -> bool:
        """Whether the log's own intact batches are replaced too."""
        return self in (Rebuild.OUTDATED, Rebuild.COMPACTED)


def rebuild_case(*, is_outdated: bool, was_compacted: bool, has_exact_copies: bool) -> Rebuild:
    """Return how much to copy. ``was_compacted`` is true if that holds for any replica."""
    if is_outdated:
        return Rebuild.OUTDATED
    if not was_compacted:
        return Rebuild.NEVER_COMPACTED
    if has_exact_copies:
        return Rebuild.EXACT_COPIES
    return Rebuild.COMPACTED


class AfterReplacement(Enum):
    """The cases of whether a replica fetches after an attempt to replace its outdated log."""

    NOT_A_FOLLOWER = auto()  # no: it leads, has no leader or was deleted
    NEEDS_NEW_START = auto()  # yes: a peer lacked the offsets, and the leader knows where to begin
    LACKS_MARKERS = auto()  # no: fetching could take it into the ISR without them
    MAY_FOLLOW = auto()  # yes: even after a failure, the leader's response shows what is needed

    @property
    def fetches(self) -> bool:
        """Whether the replica follows its leader again."""
        return self in (AfterReplacement.NEEDS_NEW_START, AfterReplacement.MAY_FOLLOW)


def after_replacement(
    *, is_follower: bool, peer_lacks_batches: bool, lacks_markers: bool
) -> AfterReplacement:
    """Return how a replica goes on, whether the attempt has succeeded or not."""
    if not is_follower:
        return AfterReplacement.NOT_A_FOLLOWER
    if peer_lacks_batches:
        return AfterReplacement.NEEDS_NEW_START
    if lacks_markers:
        return AfterReplacement.LACKS_MARKERS
    return AfterReplacement.MAY_FOLLOW
