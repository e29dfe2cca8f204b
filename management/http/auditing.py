"""A line in the audit log for each request that is to change something, however it ends.

No handler has to think of it: the line names the method and the path. One that knows better words
says them by :func:`about`, or writes lines of its own, which then stand instead. What brokers are
asked for on the way they note themselves, as for any client.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from starlette.requests import Request

from kavka.broker.logging.audit import audit_person, log
from kavka.management.http.people import ANYBODY
from kavka.management.http.problems import Problem
from kavka.management.http.routes import address_of
from kavka.protocol.errors import ErrorCode

_DONE: Final = "done"
_BY_STATUS: Final = {
    401: ErrorCode.SASL_AUTHENTICATION_FAILED,
    404: ErrorCode.RESOURCE_NOT_FOUND,
    409: ErrorCode.OPERATION_NOT_ATTEMPTED,
}
"""The log knows Kafka's errors only: these stand for those of the console."""


class Record:
    """What is known of one request."""

    def __init__(self, request: Request) -> None:
        self.person = ANYBODY
        self.address = address_of(request)
        self.action = "Console"
        self.resource = f"{request.method} {request.url.path}"
        self.done = False  # a page may only have asked whether it should
        self.problem: Problem | None = None
        self.told: set[bool] = set()  # of the lines that it has already: whether they say done

    def write(self, action: str, resource: str, problem: Problem | None) -> None:
        """Write a line for it."""
        code = ErrorCode.NONE
        if problem is not None:
            like = _BY_STATUS.get(problem.status, ErrorCode.INVALID_REQUEST)
            code = ErrorCode.__members__.get(problem.code, like)
        audit_person(self.person, self.address, action, resource, code)


_current: Final[ContextVar[Record]] = ContextVar("record")


@contextmanager
def recorded(record: Record) -> Iterator[None]:
    """Around the answer to a request: at its end the audit log tells of it."""
    token = _current.set(record)
    try:
        yield
    finally:
        _current.reset(token)
        done = record.problem is None
        if (record.done or not done) and done not in record.told:
            record.write(record.action, record.resource, record.problem)


def about(action: str, resource: str) -> None:
    """Say what the request wants, before it is tried."""
    record = _current.get()
    record.action, record.resource = action, resource


def part(action: str, resource: str, problem: Problem | None) -> None:
    """Write a line for one of several things that the request wants."""
    _current.get().write(action, resource, problem)


def failed(problem: Problem) -> None:
    """Say that the request has failed, though its answer is a page like others."""
    if (record := _current.get(None)) is not None:
        record.problem = problem


def _notice(line: logging.LogRecord) -> bool:
    """Sees every line of the audit log, and holds none back."""
    if (record := _current.get(None)) is not None:
        record.told.add(line.getMessage().split()[1] == _DONE)
    return True


log.addFilter(_notice)
