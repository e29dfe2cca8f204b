"""The audit log: one line for each administrative action and each denied request.

::

    CreateTopics done resource=Topic:orders principal=User:alice host=10.0.0.7 listener=SASL_SSL …
    IncrementalAlterConfigs done resource=Topic:orders settings=retention.ms principal=…
    Fetch denied resource=Topic:orders operation=Read principal=User:bob host=10.0.0.9 …
    DeleteTopics failed resource=Topic:orders error=UNKNOWN_TOPIC_OR_PARTITION principal=…

A denied client may retry forever, so lines are rate limited per principal, action and outcome. The
number of suppressed lines is logged at the end of each minute.
"""

import asyncio
import contextlib
import logging
import re
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from kavka.audit.files import IS_CHANGE
from kavka.config.limits import (
    AUDIT_FAILURES_PER_MINUTE_MAX,
    AUDIT_LINES_PER_MINUTE_MAX,
    AUDIT_SOURCES_MAX,
    AUDIT_TEXT_CHARACTERS_MAX,
    AUDIT_TOTAL_FAILURES_PER_MINUTE_MAX,
)
from kavka.config.listeners import MANAGEMENT
from kavka.protocol.errors import ErrorCode
from kavka.runtime.clock import Clock, SystemClock

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Mapping, Sequence

    from kavka.config.listeners import Endpoint
    from kavka.protocol.topics import TopicPartition

log = logging.getLogger("kavka.audit")

ANONYMOUS: Final = "User:ANONYMOUS"
"""The principal of an unauthenticated client."""

WINDOW_SECONDS: Final = 60.0
DENIED: Final = frozenset(
    (
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
        ErrorCode.SASL_AUTHENTICATION_FAILED,
    )
)
_PLAIN: Final = re.compile(r"[\w.:/@*,=+-]+")
_OTHERS: Final = "(others)"
_ANYTHING: Final = "(anything)"
_DONE: Final = "done"

type Change = Mapping[str, str]
"""Fields that say what an action changed. They hold names, never values, which can be secrets."""
type Result = tuple[str, int] | tuple[str, int, Change]
"""A resource and the error code of an action on it, optionally with what the action changed."""


class AuditSource(NamedTuple):
    """The client that performs an action, and the listener that it uses."""

    principal: str
    host: str
    listener: str
    client_id: str


_BROKER_SOURCE: Final = AuditSource("(broker)", "(broker)", "(none)", "")


class _RateKey(NamedTuple):
    """The key by which audit lines are grouped for rate limiting.

    Anonymous clients all have the same principal, so their key also includes the client's host.
    """

    principal: str
    host: str
    action: str
    outcome: str


class _Count:
    """The numbers of similar audit events that occurred and were logged in the current minute."""

    __slots__ = ("seen", "written")

    def __init__(self) -> None:
        self.seen = 0
        self.written = 0


class AuditLog:
    """The rate-limited writer of audit lines."""

    def __init__(self, clock: Clock, logger: logging.Logger = log) -> None:
        self._clock = clock
        self._log = logger
        self._counts: dict[_RateKey, _Count] = {}
        self._failures = 0  # failed and denied lines written in this window
        self._ends = 0.0  # end of the current window
        self._timer: asyncio.TimerHandle | None = None

    def write(self, source: AuditSource, action: str, outcome: str, facts: str) -> None:
        """Write an audit line, or only count it as suppressed if the rate limit is exceeded.

        ``outcome`` is ``done``, ``failed`` or ``denied``.
        """
        if self._clock.monotonic() >= self._ends:
            self.end_window()
        count = self._count(source, action, outcome)
        count.seen += 1
        if not self._within_limit(count, outcome):
            self._end_window_later()
            return
        count.written += 1
        self._failures += outcome != _DONE
        client = f" client_id={quote_value(source.client_id)}" if source.client_id else ""
        self._log.info(
            "%s %s %s principal=%s host=%s listener=%s%s",
            action,
            outcome,
            facts,
            quote_value(source.principal),
            source.host,
            source.listener,
            client,
            extra={IS_CHANGE: outcome == _DONE},
        )

    def end_window(self) -> None:
        """Log how many lines the rate limit has suppressed, and start a new rate limit period."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        counts, self._counts = self._counts, {}
        self._failures = 0
        self._ends = self._clock.monotonic() + WINDOW_SECONDS
        summaries = 0
        for kind, count in counts.items():
            suppressed = count.seen - count.written
            if not suppressed:
                continue
            summaries += 1
            if summaries > AUDIT_FAILURES_PER_MINUTE_MAX:
                continue
            self._log.info(
                "%s %s: %d more within %.0f s principal=%s%s",
                kind.action,
                kind.outcome,
                suppressed,
                WINDOW_SECONDS,
                quote_value(kind.principal),
                f" host={kind.host}" if kind.host else "",
            )
        if summaries > AUDIT_FAILURES_PER_MINUTE_MAX:
            self._log.info(
                "the same goes for %d others within %.0f s",
                summaries - AUDIT_FAILURES_PER_MINUTE_MAX,
                WINDOW_SECONDS,
            )

    def _within_limit(self, count: _Count, outcome: str) -> bool:
        if outcome == _DONE:
            return count.written < AUDIT_LINES_PER_MINUTE_MAX
        return (
            count.written < AUDIT_FAILURES_PER_MINUTE_MAX
            and self._failures < AUDIT_TOTAL_FAILURES_PER_MINUTE_MAX
        )

    def _count(self, source: AuditSource, action: str, outcome: str) -> _Count:
        host = source.host if source.principal == ANONYMOUS else ""
        kind = _RateKey(source.principal, host, action, outcome)
        count = self._counts.get(kind)
        if count is None:
            if len(self._counts) >= AUDIT_SOURCES_MAX:
                kind = _RateKey(_OTHERS, "", _ANYTHING, outcome)
            count = self._counts.setdefault(kind, _Count())
        return count

    def _end_window_later(self) -> None:
        if self._timer is None:
            # without a loop, the next write ends the window
            with contextlib.suppress(RuntimeError):
                loop = asyncio.get_running_loop()
                delay = max(self._ends - self._clock.monotonic(), 0)
                self._timer = loop.call_later(delay, self.end_window)


def quote_value(text: str) -> str:
    """Format client-supplied text as the value of a ``key=value`` log field.

    Long text is truncated, and text that could be mistaken for further fields is quoted.
    """
    if len(text) > AUDIT_TEXT_CHARACTERS_MAX:
        text = f"{text[:AUDIT_TEXT_CHARACTERS_MAX]}…"
        return repr(text)
    return text if _PLAIN.fullmatch(text) else repr(text)


_audit_log: Final = AuditLog(SystemClock())
"""The process-wide audit log."""


class AuditedConnection(Protocol):
    """The attributes of a connection that identify its client."""

    @property
    def principal(self) -> str: ...
    @property
    def client_host(self) -> str: ...
    @property
    def client_id(self) -> str: ...
    @property
    def endpoint(self) -> "Endpoint": ...


class AuditedRequest(Protocol):
    """A request, of which the audit log needs only the connection."""

    @property
    def connection(self) -> AuditedConnection: ...


def audit(
    request: AuditedRequest, action: str, resource: str, result: int = ErrorCode.NONE
) -> None:
    """Log a request's ``action`` on ``resource``, such as ``Topic:orders``, with its error code."""
    _log_result(source_of(request.connection), action, resource, result)


def audit_login(connection: AuditedConnection, mechanism: str, reason: str) -> None:
    """Log a failed authentication."""
    facts = f"mechanism={quote_value(mechanism)} reason={quote_value(reason)}"
    _audit_log.write(source_of(connection), "Login", "denied", facts)


def audit_console_user(
    name: str,
    host: str,
    action: str,
    resource: str,
    result: int = ErrorCode.NONE,
    change: Change | None = None,
) -> None:
    """Log an action that the console itself performed or denied for one of its users.

    Such an action is not sent to a broker as a request, so no request handler logs it.
    """
    _log_result(AuditSource(f"User:{name}", host, MANAGEMENT, ""), action, resource, result, change)


def audit_rejected_connection(host: str, listener: str, rule: str) -> None:
    """Log that an IP allow/deny rule rejected a connection."""
    source = AuditSource(ANONYMOUS, host, listener, "")
    _audit_log.write(source, "Connect", "denied", f"rule={quote_value(rule)}")


class DeletedSegment(Protocol):
    """The offsets and the size in bytes of a deleted segment."""

    base_offset: int
    next_offset: int
    size: int


def audit_automatic_deletion(
    partition: "TopicPartition", deletions: "Sequence[DeletedSegment]"
) -> None:
    """Log that ``capacity.policy=time_base`` deleted records before their retention expired."""
    first, last = deletions[0].base_offset, deletions[-1].next_offset - 1
    facts = (
        f"resource={quote_value(f'Topic:{partition.topic}')} partition={partition.partition} "
        f"first_offset={first} last_offset={last} bytes={sum(one.size for one in deletions)}"
    )
    _audit_log.write(_BROKER_SOURCE, "AutomaticDeletion", _DONE, facts)


def audit_each(request: AuditedRequest, action: str, results: "Iterable[Result]") -> None:
    """Log the result for each resource of a request.

    Denied resources are skipped, because :func:`audit_denied` has already logged them.
    """
    for _ in audit_in_steps(request, action, results):
        pass


def audit_in_steps(
    request: AuditedRequest, action: str, results: "Iterable[Result]"
) -> "Generator[None]":
    """Work like :func:`audit_each`, but yield after each resource so that the caller can pause."""
    source = source_of(request.connection)
    for resource, result, *change in results:
        if result not in DENIED:
            _log_result(source, action, resource, result, *change)
        yield


def audit_denied(request: AuditedRequest, action: str, operation: str, resource: str) -> None:
    """Log that the authorizer denied ``operation``, which the API ``action`` requires."""
    facts = f"resource={quote_value(resource)} operation={operation}"
    _audit_log.write(source_of(request.connection), action, "denied", facts)


def source_of(connection: AuditedConnection) -> AuditSource:
    """Return the identity of a connection's client."""
    host = connection.client_host.removeprefix("/")
    return AuditSource(connection.principal, host, connection.endpoint.name, connection.client_id)


def _log_result(
    source: AuditSource, action: str, resource: str, result: int, change: Change | None = None
) -> None:
    facts = f"resource={quote_value(resource)}"
    # A failure changed nothing, and its names are unchecked: a misplaced password could be one.
    if result == ErrorCode.NONE:
        fields = [f"{name}={quote_value(text)}" for name, text in (change or {}).items() if text]
        _audit_log.write(source, action, _DONE, " ".join([facts, *fields]))
        return
    outcome = "denied" if result in DENIED else "failed"
    _audit_log.write(source, action, outcome, f"{facts} error={ErrorCode(result).name}")
