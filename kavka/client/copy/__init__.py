"""``kavka copy``: copying topics with their offsets between clusters and backup directories.

A copy is a series of passes (``copier.py``). Each pass describes both sides, plans what the target
lacks, and writes it. The target's log end offsets are the only record of progress, so a second run,
a retry after a failure and ``--follow`` are all just another pass.

A backup has a format (``manifest.py``) and files (``store.py``). ``backup_run.py`` writes it with
``backup.py``, ``restore.py`` reads it, and ``history.py`` and ``prune.py`` serve ``kavka backup``.
"""
