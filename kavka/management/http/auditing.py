"""Audit logging for console requests that change something, whether they succeed or fail.

By default, each such request gets an audit entry that names its HTTP method and path, so handlers
need not do anything. A handler can name a more specific action with :func:`set_action`. It can also
write its own entries with :func:`log`, which replace the default entry. The Kafka requests that a
handler sends are audited by the brokers, as for any client. Every entry of a dry run has the action
``DryRun``, whichever action the handler names.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import msgspec
from starlette.requests import Request

from kavka.audit.log import Change, audit_console_user
from kavka.management.forwarding import ANONYMOUS
from kavka.management.http.routes import Route, address_of
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode

_READ_ONLY_POSTS: Final = (":plan", ":progress")
"""Path suffixes of read-only routes that use POST only because they need a body."""
_TOKEN_SECRET: Final = re.compile(r"(?<=/tokens/)kavka_.*")
"""An API token that was given in place of its ID."""
_BY_STATUS: Final = {
    401: ErrorCode.SASL_AUTHENTICATION_FAILED,
    404: ErrorCode.RESOURCE_NOT_FOUND,
    409: ErrorCode.OPERATION_NOT_ATTEMPTED,
}
"""The Kafka error code to record in the audit log for each HTTP status.

The audit log accepts only Kafka's error codes. This table is used for console errors that have no
Kafka code.
"""


class RequestAudit:
    """Audit state of one HTTP request."""

    def __init__(self, request: Request) -> None:
        self.user = ANONYMOUS
        self.address = address_of(request)
        self.action = "Console"
        self.resource = f"{request.method} {_TOKEN_SECRET.sub('(secret)', request.url.path)}"
        self.change: Change = {}
        self.is_dry_run = False
        self.done = False  # stays false if a page only asked for confirmation
        self.problem: Problem | None = None
        self.logged: set[bool] = (
            set()
        )  # outcomes already logged: True for success, False for failure

    def write(self, action: str, resource: str, code: ErrorCode, change: Change) -> None:
        """Write an audit entry for this request."""
        self.logged.add(code is ErrorCode.NONE)
        if self.is_dry_run:
            action, change = "DryRun", {}
        audit_console_user(self.user, self.address, action, resource, code, change)


_current: Final[ContextVar[RequestAudit]] = ContextVar("record")


@contextmanager
def audited(audit: RequestAudit, route: Route) -> Iterator[None]:
    """Wrap the handling of a request, and write its audit log entry when the block exits.

    No entry is written for a read-only request, or if the handler has already logged the outcome.
    """
    modifies = route.method != "GET" and not route.path.endswith(_READ_ONLY_POSTS)
    token = _current.set(audit)
    try:
        yield
    finally:
        _current.reset(token)
        succeeded = audit.problem is None
        if modifies and (audit.done or not succeeded) and succeeded not in audit.logged:
            audit.write(audit.action, audit.resource, code_of(audit.problem), audit.change)


def code_of(problem: Problem | None) -> ErrorCode:
    """Return the Kafka error code that the audit log records for ``problem``."""
    if problem is None:
        return ErrorCode.NONE
    fallback = _BY_STATUS.get(problem.status, ErrorCode.INVALID_REQUEST)
    return ErrorCode.__members__.get(problem.code, fallback)


def set_action(action: str, resource: str, **change: str) -> None:
    """Set the action, resource and change that the current request's audit entry will name.

    Call this before attempting the action, so that the entry is also correct if the action fails.
    """
    audit = _current.get()
    if not audit.is_dry_run:  # the entry of a dry run keeps the method and path
        audit.action, audit.resource, audit.change = action, resource, change


def log(action: str, resource: str, code: ErrorCode = ErrorCode.NONE, /, **change: str) -> None:
    """Write an audit entry for the current request immediately."""
    _current.get().write(action, resource, code, change)


def change_of[T: msgspec.Struct](before: T | None, after: T) -> Change:
    """Say that an entry was created, or name the fields in which it was changed."""
    if before is None:
        return {"change": "created"}
    old, new = msgspec.structs.asdict(before), msgspec.structs.asdict(after)
    changed = [name for name, value in new.items() if value != old[name]]
    return {"change": "changed", "settings": ",".join(changed)}


def log_denied(code: ErrorCode) -> None:
    """Write an audit entry for a denied request, even a read-only one."""
    audit = _current.get()
    audit.write(audit.action, audit.resource, code, {})


def log_login(name: str) -> None:
    """Log a successful login, and attribute the rest of the request to that user."""
    _current.get().user = name
    log("Login", "Console")


def set_failed(problem: Problem) -> None:
    """Record the current request as failed in the audit log, even if its response is a normal page.

    This is for forms that are shown again with an error message.
    """
    _current.get().problem = problem
