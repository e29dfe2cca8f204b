"""Fifteen fixed losses of data from the changelog, by which the explorer's hit rate is measured.

They were chosen before the explorer was written. Do not swap one that it misses for another.
"""

LOSSES = {
    # 0.11.0
    "unsynced-outcome": "A power loss changed the outcome of a synced topic's transaction.",
    "unsynced-rewind": "A power loss took a group's first position, or undid a rewind.",
    "offset-beyond-end": "After a standalone broker's power loss, restarted consumers skipped.",
    "reopened-transaction": "A kill reopened a transaction that compaction had removed.",
    # 0.10.0
    "removed-leader": "A replica that a reassignment had removed led until its broker restarted.",
    "recreated-epochs": "Running consumers skipped the records of a recreated topic.",
    "reused-epoch": "After a standalone broker's power loss, running consumers skipped.",
    "reissued-producer-id": "A restored broker issued producer ids again, and dropped records.",
    "copy-without-epochs": "Replicas of a compacted topic differed after one with a new disk led.",
    # 0.9.0
    "inherited-configs": "A recreated topic ran with the deleted topic's configs.",
    "inherited-offsets": "Groups kept a deleted topic's offsets.",
    "gap-as-damage": "After a kill soon after compaction, an intact batch counted as damaged.",
    "unclean-keys": "After an unclean election, followers lacked keys of a compacted topic.",
    # 0.8.0
    "vanished-segment": "A segment that vanished from a compacted topic went unnoticed.",
    "lost-config-change": "Of two simultaneous changes to a topic's configs, one was lost.",
}
