"""What those who serve requests ask of quotas; ``quotas/quotas.py`` answers."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.request import Request, Response


class Meter(Protocol):
    """Counts requests: one by one, or those of a lane together."""

    def arrived(self, request: "Request", size: int) -> None: ...

    def parked(self, request: "Request") -> None: ...

    def answered(self, request: "Request", response: "Response") -> "Response": ...

    def lets_pass(self, connection: "Connection") -> bool: ...

    def room(self, connection: "Connection") -> int: ...

    def passed(self, connection: "Connection", size: int) -> None: ...


class Metered(Protocol):
    """Who keeps to quotas: a broker."""

    @property
    def quotas(self) -> Meter | None:
        """None: nobody is limited."""
