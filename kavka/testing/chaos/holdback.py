"""The records that a sweep holds back, so that a short test cannot end before a group's event.

Such an event follows a delivery, at the next heartbeat. But that delivery may be all that the test
waits for. So the event also fires once before the delivery is complete: the group gets the first of
several records, and the rest after the event. A lone record waits for the event.
"""

import math
from collections.abc import Iterable, Mapping
from typing import Final

from kavka.runtime.clock import real_monotonic
from kavka.testing.messages.targets import ClientRequest, Target

NOTICE_SECONDS: Final = 0.3  # for a client to act on the response to its heartbeat

_HEARTBEAT_OVERDUE_SECONDS: Final = 3.2  # just above the default heartbeat.interval.ms
_PATIENT_SECONDS: Final = 0.7  # a consumer that stops sooner was finished, or has crashed
_WAIT_SECONDS_MAX: Final = 6.0  # without partitions, KafkaJS sends no heartbeat for 5 s
_PROCESSING_SECONDS: Final = 0.5


class Holdback:
    """A group's wait for the records that were held back. Not thread-safe."""

    def __init__(self) -> None:
        self.is_sharing = False
        """Whether a guest has joined, and the group has not got its partitions back."""
        self._released: Mapping[Target, int] = {}  # end offsets
        self._waiting_since: float | None = real_monotonic()
        self._delivered_at = real_monotonic()
        self._fired_at = -math.inf
        self._unread: set[Target] = set()  # since the event
        self._has_left_waiting = False

    def release(self, end_offsets: Mapping[Target, int]) -> None:
        """Exempt the records so far from further pauses, so that none waits for two events."""
        self._released = end_offsets
        self._delivered_at = real_monotonic()

    def is_too_soon(self, heartbeat: ClientRequest) -> bool:
        """Return whether the event should let the application process its records first."""
        would_prolong_wait = heartbeat.api == "Heartbeat" and self._waiting_since is not None
        is_processing = real_monotonic() - self._delivered_at < _PROCESSING_SECONDS
        return is_processing and not would_prolong_wait

    def withholds(self, target: Target, offset: int) -> bool:
        """Return whether a pause applies to a record, and note that the group waits if so."""
        if offset < self._released.get(target, 0):
            return False
        if self._waiting_since is None:
            self._waiting_since = real_monotonic()
        return True

    def ends_fetch(self, waited: float, paused_until: float) -> bool:
        """Return whether a fetch that has ``waited`` must end without records.

        A client may be blocked in it. KafkaJS sends no heartbeat until then, and kafka-python
        would hand out the records before it rejoins.
        """
        now = real_monotonic()
        began = now - waited
        if began < paused_until <= now:
            return True  # its offsets are from before the rebalance
        if began < self._fired_at:
            return now > self._fired_at + NOTICE_SECONDS
        return waited > _HEARTBEAT_OVERDUE_SECONDS

    def on_event(self, has_guest: bool, end_offsets: Mapping[Target, int]) -> None:
        """Note that the event has fired. A guest prolongs a wait until the next heartbeat."""
        self.is_sharing = has_guest
        self._fired_at = real_monotonic()
        self._unread = {target for target, end in end_offsets.items() if end}
        is_prolonged = has_guest and self._waiting_since is not None
        self._waiting_since = self._fired_at if is_prolonged else None

    def on_delivery(self, targets: Iterable[Target]) -> None:
        """End the wait if the guest has taken no partition with records."""
        self._unread.difference_update(targets)
        if self.is_sharing and not self._unread:
            self._waiting_since = None

    def on_partitions_returned(self) -> None:
        """Note that the group has rebalanced without the guest."""
        self.is_sharing = False
        self._waiting_since = None

    def on_leave(self) -> None:
        """Note that a member leaves the group."""
        self._has_left_waiting = self.has_given_up()
        self._waiting_since = None

    def has_given_up(self) -> bool:
        """Return whether a member has left in the middle of a wait, or is in one now."""
        return self._has_left_waiting or _PATIENT_SECONDS < self._waited() < _WAIT_SECONDS_MAX

    def _waited(self) -> float:
        return 0.0 if self._waiting_since is None else real_monotonic() - self._waiting_since
