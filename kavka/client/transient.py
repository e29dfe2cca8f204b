"""The errors that a long-running consumer or producer waits out. Kafka's ``RetriableException``."""

from collections.abc import Callable
from ssl import SSLCertVerificationError
from typing import Final

from kavka.client.connection import RETRIABLE_ERRORS
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.wire_client import BrokerUnavailable

_TRANSIENT_ERRORS: Final = RETRIABLE_ERRORS | {
    ErrorCode.BROKER_NOT_AVAILABLE,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
}


def is_transient(error: BaseException) -> bool:
    """Return whether an error can end when a broker returns or a topic is created."""
    if isinstance(error, KafkaError):
        return error.code in _TRANSIENT_ERRORS
    cause = error
    while isinstance(cause, BrokerUnavailable) and cause.__cause__ is not None:
        cause = cause.__cause__
    return isinstance(error, BrokerUnavailable) and not isinstance(cause, SSLCertVerificationError)


class suppress_transient:
    """A context manager that suppresses a transient error, and passes it to ``report``."""

    def __init__(self, report: Callable[[Exception], None] = lambda error: None) -> None:
        self._report = report

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if not isinstance(error, Exception) or not is_transient(error):
            return False
        self._report(error)
        return True
