"""HTTP error responses, with the body ``{"error": {"code", "message", "field"}}``.

The code is Kafka's error name where one exists. Handlers raise :class:`Problem` for errors that
they detect themselves, and let KafkaError and BrokerUnavailable propagate.
"""

from typing import Final

import msgspec
from starlette.responses import Response

from kavka.client.errors import LossNotAllowed
from kavka.config.option import ConfigError
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import plain, tr
from kavka.wire_client import BrokerUnavailable

_E = ErrorCode
_STATUS: Final = {
    **dict.fromkeys(
        (
            _E.TOPIC_AUTHORIZATION_FAILED,
            _E.GROUP_AUTHORIZATION_FAILED,
            _E.CLUSTER_AUTHORIZATION_FAILED,
            _E.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            _E.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
            _E.POLICY_VIOLATION,
        ),
        403,
    ),
    **dict.fromkeys(
        (
            _E.UNKNOWN_TOPIC_OR_PARTITION,
            _E.GROUP_ID_NOT_FOUND,
            _E.RESOURCE_NOT_FOUND,
            _E.UNKNOWN_TOPIC_ID,
            _E.TRANSACTIONAL_ID_NOT_FOUND,
        ),
        404,
    ),
    **dict.fromkeys(
        (
            _E.TOPIC_ALREADY_EXISTS,
            _E.NON_EMPTY_GROUP,
            _E.REASSIGNMENT_IN_PROGRESS,
            _E.GROUP_SUBSCRIBED_TO_TOPIC,
        ),
        409,
    ),
    **dict.fromkeys(
        (
            _E.NOT_CONTROLLER,
            _E.REQUEST_TIMED_OUT,
            _E.COORDINATOR_NOT_AVAILABLE,
            _E.COORDINATOR_LOAD_IN_PROGRESS,
            _E.NOT_COORDINATOR,
            _E.LEADER_NOT_AVAILABLE,
            _E.NOT_LEADER_OR_FOLLOWER,
            _E.BROKER_NOT_AVAILABLE,
        ),
        503,
    ),
    _E.THROTTLING_QUOTA_EXCEEDED: 429,
    _E.UNKNOWN_SERVER_ERROR: 500,
}


class Problem(Exception):
    """An error to report to the HTTP client, with its status and error code."""

    def __init__(
        self, status: int, code: str, message: str, field: str | None = None, **headers: str
    ) -> None:
        """Create the error. ``field`` is the path of the invalid value, such as ``partitions``.

        Other keyword arguments become response headers, as in ``retry_after="5"``.
        """
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message
        self.field = field
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}


def problem_of(error: Exception) -> Problem | None:
    """Convert a handler's exception to a Problem. Return None if the exception indicates a bug."""
    match error:
        case Problem():
            return error
        case KafkaError():
            return Problem(_STATUS.get(error.code, 400), error.code.name, str(error))
        case BrokerUnavailable():
            return Problem(503, ErrorCode.BROKER_NOT_AVAILABLE.name, str(error))
        case LossNotAllowed():
            return Problem(409, error.CODE, error.args[0], "allow_loss")
        case ConfigError():
            return Problem(400, ErrorCode.INVALID_CONFIG.name, error.message, error.name or None)
        case msgspec.ValidationError():
            message, _, path = str(error).partition(" - at `$")
            return Problem(400, "INVALID_BODY", message, path.rstrip("`").lstrip(".") or None)
        case msgspec.DecodeError():
            return Problem(
                400, "INVALID_BODY", tr("The body is not valid JSON: %(error)s", error=error)
            )
    return None


class ErrorDetail(msgspec.Struct):
    """Error details. ``field`` is the path of the invalid value in the request."""

    code: str
    message: str
    field: str | None = None


class ErrorResponse(msgspec.Struct):
    """Body of every error response."""

    error: ErrorDetail


def problem_response(problem: Problem) -> Response:
    """Return the JSON error response for ``problem``."""
    return Response(
        msgspec.json.encode(
            ErrorResponse(ErrorDetail(problem.code, problem.message, problem.field)), enc_hook=plain
        ),
        problem.status,
        problem.headers,
        media_type="application/json",
    )
