"""``kavka copy``: copying topics with their offsets between clusters and backup directories.

A copy is a series of passes (``copier.py``). Each pass describes both sides, plans what the target
lacks, and writes it. The target's log end offsets are the only record of progress, so a second run,
a retry after a failure and ``--follow`` are all just another pass.
"""
