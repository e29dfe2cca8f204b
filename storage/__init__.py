"""The storage layer: partition logs on disk, in Kafka's file formats.

Start with ``manager.py`` (all logs of a broker) and ``log/log.py`` (one log). By topic:
* Memory-mapped appends: ``log/segment_file.py``
* Zero-copy reads (``sendfile``): ``log/fetch_slice.py``
* Group commit (batched fsync): ``log/flush.py``
* Log recovery after a crash: ``loading/loader.py``
* Retention: ``log/retention.py`` and ``maintenance/``
* The log cleaner (compaction): ``compaction/``
* Idempotent and transactional producer state: ``producers/``
* Log directories, disk failures and disk capacity: ``directories/``
* Encryption at rest: ``encryption/``

*Blocks* or *May block long* in a docstring marks a call that waits for the disk.
"""
