"""Errors of the REST API, with Confluent's error codes."""

from enum import IntEnum


class Code(IntEnum):
    """The ``error_code`` of a response. Its first three digits are the HTTP status."""

    BAD_REQUEST = 400
    FORBIDDEN = 40301
    NO_SUCH_PATH = 404
    SUBJECT_NOT_FOUND = 40401
    VERSION_NOT_FOUND = 40402
    SCHEMA_NOT_FOUND = 40403
    SUBJECT_SOFT_DELETED = 40404
    SUBJECT_NOT_SOFT_DELETED = 40405
    VERSION_SOFT_DELETED = 40406
    VERSION_NOT_SOFT_DELETED = 40407
    CONFIG_NOT_FOUND = 40408
    MODE_NOT_FOUND = 40409
    METHOD_NOT_ALLOWED = 405
    INCOMPATIBLE = 409
    INVALID_BODY = 422
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_CONFIG = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    REFERENCED = 42206
    ID_TAKEN = 42207
    INVALID_SUBJECT = 42208
    TOO_LARGE = 42209
    CONTEXT_NOT_EMPTY = 42211
    INTERNAL = 500
    STORE_FAILED = 50001
    TIMED_OUT = 50002

    @property
    def status(self) -> int:
        return int(str(self.value)[:3])


class RegistryError(Exception):
    """An error to report to the client."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
