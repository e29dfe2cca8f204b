"""The list of a process's standing problems, which health checks, metrics and alarms report.

To report a further problem, add a :class:`Kind` here and its row in
``kavka/client/diagnostics/standing.py``. Then call :meth:`StandingProblems.set` where the problem
occurs. If a component's state already shows the problem, add a function to
``broker/health/inspections.py`` instead, so that no code has to clear it.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum, auto
from itertools import islice
from typing import Final

DETAILS_MAX: Final = 20  # per kind
EVENT_SECONDS: Final = 600.0  # how long an event stands, so that a series is one incident
_DETAIL_CHARACTERS: Final = 400


class Kind(StrEnum):
    """The kind of a standing problem. The value is the name of its health condition."""

    IMPORT_FAILED = auto()
    ENCRYPTION_KEY_MISSING = auto()
    CONNECTIONS_EXHAUSTED = auto()
    LISTENER_FAILED = auto()
    COORDINATOR_FAILED = auto()
    GROUP_LIMIT_REACHED = auto()
    HANGING_TRANSACTION = auto()
    CLEANUP_STOPPED = auto()
    CREDENTIAL_INVALID = auto()
    METADATA_INVALID = auto()
    CONSOLE_FAILED = auto()
    CONSOLE_ERROR = auto()
    MOVE_FAILED = auto()
    BROKER_CRASHED = auto()
    RECURRING_ERROR = auto()
    PACKAGE_REPLACED = auto()
    CHANNEL_FAILING = auto()
    HEALTH_UNREPORTED = auto()
    SUPERVISOR_DOWN = auto()
    SUPERVISOR_ERROR = auto()
    ZOOKEEPER_CRASHING = auto()
    GROUP_OVERTAKEN = auto()
    TOKEN_EXPIRING = auto()
    SCRAPE_REJECTED = auto()
    RECORDS_LOST = auto()
    WRITES_FAILING = auto()
    REGISTRY_READ_ONLY = auto()


class StandingProblems:
    """The current problems, each with details in words. The event loop owns the list."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._by_kind: dict[Kind, tuple[list[str], float]] = {}  # the details, and when they end

    def set(self, kind: Kind, details: Iterable[str], *, seconds: float = math.inf) -> None:
        """Replace the details of a problem, which then stands for at most ``seconds``.

        Empty ``details`` clear the problem.
        """
        kept = [each[:_DETAIL_CHARACTERS] for each in islice(details, DETAILS_MAX)]
        self._by_kind[kind] = kept, self._monotonic() + seconds

    def __iter__(self) -> Iterator[tuple[Kind, list[str]]]:
        now = self._monotonic()
        for kind, (details, end) in self._by_kind.items():
            if details and now < end:
                yield kind, details
