"""Handling of a log's I/O errors.

An I/O error becomes KafkaError(KAFKA_STORAGE_ERROR) and leaves the log unchanged. A transient
error, such as a full disk, has no other effect. Any other error means that the disk is unreliable:
the log goes offline and notifies its owner, which takes the whole log directory offline.
"""

from collections.abc import Callable
from types import TracebackType

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.storage.fs import FailedSync, is_transient, storage_error


class LogHealth:
    """The online or offline state of a log."""

    __slots__ = ("_directory", "_topic_partition", "offline", "on_error")

    def __init__(self, topic_partition: TopicPartition, directory: str) -> None:
        self._topic_partition = topic_partition
        self._directory = directory
        self.offline: str | None = None
        """The reason why the log is offline, or None while it is online."""
        self.on_error: Callable[[OSError], None] | None = None
        """Callback for the error that took the log offline, and for any later failed sync."""

    def require_online(self) -> None:
        """Raise KAFKA_STORAGE_ERROR if the log is offline."""
        if self.offline is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, self.offline)

    def handle_error(self, error: OSError, doing: str, *, fatal: bool = False) -> KafkaError:
        """Take the log offline unless ``error`` is transient, and return the error for the client.

        ``doing`` names the operation in the error message, such as "append to". With ``fatal``, the
        log goes offline even for a transient error. Set ``fatal`` for operations whose failure
        leaves the log in an inconsistent state.
        """
        client_error = storage_error(error, f"{doing} {self._topic_partition} in {self._directory}")
        if self.offline is not None and isinstance(error, FailedSync):
            self._notify(error)  # the first error may have been one that loses no writes
        elif fatal or not is_transient(error):
            self.go_offline(error, str(client_error))
        return client_error

    def during(self, doing: str, *, fatal: bool = False) -> "_ErrorGuard":
        """Return a context manager that converts an OSError in its block to a KafkaError.

        The conversion is done by :meth:`handle_error`, which may also take the log offline.
        """
        return _ErrorGuard(self, doing, fatal)

    def go_offline(self, error: OSError, reason: str) -> None:
        """Fail all further operations with KAFKA_STORAGE_ERROR, and notify the log's owner."""
        if self.offline is None:
            self.offline = reason
            self._notify(error)

    def _notify(self, error: OSError) -> None:
        if self.on_error is not None:
            self.on_error(error)


class _ErrorGuard:
    __slots__ = ("_doing", "_fatal", "_health")

    def __init__(self, health: LogHealth, doing: str, fatal: bool) -> None:
        self._health = health
        self._doing = doing
        self._fatal = fatal

    def __enter__(self) -> None:
        """Do nothing."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        if isinstance(error, OSError):
            raise self._health.handle_error(error, self._doing, fatal=self._fatal) from error
