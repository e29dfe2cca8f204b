"""Flushing all logs of a directory at startup and shutdown, while nothing else uses them.

Flushing one log takes up to six syncs, each of which waits for the file system's journal. For
thousands of logs it is much faster to do all the writes first and then sync the whole volume.
"""

import errno
from collections.abc import Sequence
from threading import Lock
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.runtime.thread_pool import take_turns
from kavka.storage.log.flush import FlushJob, sync_together
from kavka.storage.log.log import Log

VOLUME_SYNC_MIN: Final = 32
"""The number of logs from which the whole volume is synced instead of each file.

A volume sync also waits for the writes of other programs, so it is not worthwhile for a few logs.
"""


def flush_all(logs: Sequence[Log], turn: "Lock | None" = None) -> dict[Log, OSError]:
    """Make all changes to ``logs`` durable, and return the error of each log that failed.

    The logs must be online and on the same ``FileSystem``. As with :meth:`Log.flush`, a failed log
    goes offline unless its error is transient. The files of the flushed logs are closed afterwards.
    Threads that call this at the same time share a ``turn``. *Blocks.*
    """
    turn = turn or Lock()
    due = [each for each in logs if _is_due(each)]
    volume = None
    if len(due) >= VOLUME_SYNC_MIN:
        volume = due[0].fs.shared_volume([each.directory for each in due])
    errors: dict[Log, OSError] = {}
    jobs: dict[Log, FlushJob] = {}
    for each in take_turns(due, turn):
        try:
            job = each.begin_flush()
        except KafkaError as error:
            errors[each] = OSError(errno.EIO, str(error))
            continue
        if volume is None:
            job.run()
            _finish(each, job, errors)
        else:
            job.write_unsynced()  # now, because its savepoint holds a file until then
            job.skip_plain_indexes()  # reopening all would slow a shutdown by a fifth
            jobs[each] = job
        for segment in each.segments:
            segment.release()
    if volume is not None:
        failure = sync_together(due[0].fs, volume, jobs.values())
        for job in take_turns(jobs.values(), turn):
            # The kernel may forget the error of a closed file, so its own sync would prove nothing.
            if failure is not None:
                job.fail(failure)
            job.run(is_volume_synced=True)
        for each, job in jobs.items():
            _finish(each, job, errors)
    return errors


def _is_due(log: Log) -> bool:
    return (
        log.unsynced.needs_flush_before_append
        or log.log_end_offset > log.recovery_point
        or log.leader_epochs.dirty
        or log.savepoints.is_requested
    )


def _finish(log: Log, job: FlushJob, errors: dict[Log, OSError]) -> None:
    try:
        log.finish_flush(job)
    except KafkaError:
        assert job.error is not None
        errors[log] = job.error
