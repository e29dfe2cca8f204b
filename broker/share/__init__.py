"""The records of share groups (KIP-932), imported on first use.

* ``fetch/``: delivery and acknowledgement on the partition leaders.
* ``state/``: the share coordinator, which stores the delivery states.
* ``dead_letter_topic.py``: the append of the dead letters that ``fetch/`` writes (KIP-1191).
* ``dead_letter_reminder.py``: the resumption of those writes after a leader change.
* ``end_offsets.py``: the high watermarks from which lag is computed.

Membership belongs to the group coordinator (``broker/groups/share_manager.py``).
"""
