"""The lowering of committed offsets that have outlived their records.

A coordinator lowers an offset when it serves it, from the losses in the partition's metadata. It
needs no write and asks no other broker, so every coordinator gives the same answer, whether or not
it was running at the loss.

A standalone broker also stores the lowered offsets after a power loss, for readers of the log and
because metadata can forget a loss. A cluster does not, since a longer log can still undo the loss.

A commit that followed a loss is a position among the new records, and stays. Any one of three signs
shows that order:

* Its coordinator knew of the loss, and noted that in the commit.
* Its client has named a leader epoch that began with the loss, or later.
* Its time is later. This covers a coordinator with late metadata, or of an older release.

Without a sign, the commit counts as earlier. It is then lowered even if a coordinator's slow clock
has hidden the only sign, and the group repeats the records since the loss.
"""

from kavka.broker.groups.offsets.committed import NO_LEADER_EPOCH, CommittedOffset
from kavka.replication.losses import Loss, Losses


def after_losses(value: CommittedOffset, losses: Losses) -> CommittedOffset:
    """Return a new commit, with the note that it follows its partition's known losses."""
    return value._replace(loss_epoch=losses[-1].leader_epoch) if losses else value


def lowered(value: CommittedOffset, losses: Losses) -> CommittedOffset:
    """Return a commit as its group gets it: no higher than any loss that came after it."""
    for loss in losses:
        if loss.offset < value.offset and not _follows(value, loss):
            return value._replace(offset=loss.offset, leader_epoch=NO_LEADER_EPOCH)
    return value


def _follows(value: CommittedOffset, loss: Loss) -> bool:
    coordinator_knew = value.loss_epoch >= loss.leader_epoch
    has_read_new_records = value.leader_epoch >= loss.leader_epoch
    is_later = value.commit_timestamp > loss.time_ms
    return coordinator_knew or has_read_new_records or is_later
