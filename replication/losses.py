"""The points at which a partition's log went on, although acknowledged records may have been lost.

New records reuse the offsets of the lost ones, so a group that has committed a higher offset would
skip them. A loss is therefore part of the partition's state. It is stored before the next leader
accepts a record, and reaches every coordinator with the metadata that names that leader.

Every writer of a partition's state keeps its losses. Kafka and releases before 2.0.0 drop them,
after which groups get their offsets as they were committed.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config import limits

if TYPE_CHECKING:
    from kavka.protocol.messages.k04_leader_and_isr import PartitionLoss

END_OF_TIME: Final = 2**63 - 1


class Loss(NamedTuple):
    """A possible loss of the records from ``offset``, at which ``leader_epoch`` begins."""

    leader_epoch: int
    offset: int
    time_ms: int  # of the decision to go on


type Losses = tuple[Loss, ...]
"""The latest losses of a partition. Their leader epochs and their offsets both ascend."""


def with_loss(earlier: Losses, loss: Loss, log_epoch: int) -> Losses:
    """Add a loss. ``log_epoch`` is the latest leader epoch in the log that goes on, or -1."""

    def still_counts(each: Loss) -> bool:
        is_covered = loss.offset <= each.offset
        # A longer log from before that loss has the records after all, as on a disk that returns.
        is_undone = 0 <= log_epoch < each.leader_epoch
        return not (is_covered or is_undone)

    return (*filter(still_counts, earlier), loss)[-limits.LOSSES_KEPT :]


def from_request(losses: Iterable["PartitionLoss"]) -> Losses:
    """Return the losses in a partition state that the controller has sent."""
    return tuple(Loss(each.leader_epoch, each.offset, each.time_ms) for each in losses)
