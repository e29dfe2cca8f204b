"""The series of a leader's appends that have failed through the broker's own fault."""

from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError

LASTING_SECONDS: Final = 120.0
_PAUSE_SECONDS_MAX: Final = 90.0  # below LASTING_SECONDS, so a lasting series has three failures
_OWN_FAULTS: Final = (ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.UNKNOWN_SERVER_ERROR)


class FailedWrites(NamedTuple):
    """Failed appends at one log end offset. A success moves that offset, and so needs no code."""

    end_offset: int
    first_at: float
    last_at: float
    error: str

    def is_ongoing(self, end_offset: int, now: float) -> bool:
        """Return whether nothing has been appended since, and the last failure is recent."""
        return end_offset == self.end_offset and now - self.last_at <= _PAUSE_SECONDS_MAX

    @property
    def is_lasting(self) -> bool:
        """Whether the series is long enough to be reported."""
        return self.last_at - self.first_at >= LASTING_SECONDS


def with_failure(
    series: FailedWrites | None, error: Exception, end_offset: int, now: float
) -> FailedWrites | None:
    """Return the series after a failed append. A rejection of its records changes nothing."""
    if isinstance(error, KafkaError) and error.code not in _OWN_FAULTS:
        return series
    text = str(error) if isinstance(error, KafkaError) else repr(error)
    if series is not None and series.is_ongoing(end_offset, now):
        return series._replace(last_at=now, error=text)
    return FailedWrites(end_offset, now, now, text)
