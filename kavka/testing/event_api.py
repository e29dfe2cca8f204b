"""The public API for events by name and for chaos."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from kavka.testing import waiting

if TYPE_CHECKING:
    from kavka.testing.control import Control


class Chaos:
    """Random events that a healthy Kafka also causes, available as ``k.chaos``.

    With pytest, use ``--kavka-chaos`` or the marker ``kavka_chaos`` instead.
    """

    def __init__(self, control: "Control") -> None:
        self._control = control

    def start(
        self,
        seed: int | None = None,
        *,
        events: Collection[str] = (),
        exclude: Collection[str] = (),
        clients: Collection[str] = (),
        exclude_clients: Collection[str] = (),
    ) -> int:
        """Follow the plan of ``seed``, or of a random seed, until ``reset()``. Return the seed.

        Args:
            seed: Selects the events, and the requests at which they fire.
            events: Plan exactly the events with these names, such as ``"lost-ack"``. With
                ``"all"``, the seed draws from all events, also those that are off by default.
            exclude: Drop these events from the plan.
            clients: Disturb only these client ids, in which ``*`` matches any text.
            exclude_clients: Spare these client ids. They still take part in rebalances.

        Raises:
            ValueError: If an event is unknown.
        """
        return self._control.start_chaos(
            seed, events=events, exclude=exclude, clients=clients, exclude_clients=exclude_clients
        )

    def stop(self) -> None:
        """Cause no more events, and forget those that have fired."""
        self._control.stop_chaos()

    @property
    def events(self) -> list[str]:
        """Descriptions of the events that have fired, oldest first."""
        return self._control.chaos().events


class EventMethods:
    """The methods of the test brokers that cause events in topics, groups and transactions.

    Consumers notice an event with their next heartbeat or commit.
    """

    if TYPE_CHECKING:

        @property
        def control(self) -> Control: ...

    @property
    def chaos(self) -> Chaos:
        """Random events from a seed; see :meth:`Chaos.start`."""
        return vars(self)["chaos"] if "chaos" in vars(self) else Chaos(self.control)

    @chaos.setter
    def chaos(self, value: Any) -> None:
        vars(self)["chaos"] = value  # a subclass may use the name for something of its own

    def wait_until_assigned(
        self, group: str, members: int = 1, *, timeout: float = 10.0
    ) -> dict[str, list[tuple[str, int]]]:
        """Block until a group has finished rebalancing and has partitions.

        This waits up to three more seconds for the first fetches, so that a consumer with
        ``auto.offset.reset=latest`` gets the records that the test writes next.

        Args:
            group: The ``group.id``.
            members: The minimum number of members.
            timeout: The maximum time to wait, in seconds.

        Returns:
            The ``(topic, partition)`` pairs of each member, by member id.

        Raises:
            TimeoutError: If the group has no such assignment after ``timeout``.
        """
        status = waiting.until_assigned(self.control, group, members, timeout)
        return {each.member_id: each.assignment for each in status.members}

    def redeliver(self, group: str, topic: str | None = None, *, last: int | None = None) -> None:
        """Deliver records to a consumer group again, by means of :meth:`set_offsets`.

        Args:
            group: The ``group.id``.
            topic: Rewind only this topic.
            last: Repeat only this many committed records of each partition, instead of all.

        Raises:
            KafkaError: If the group has not read any topic, or ``topic`` does not exist.

        Example::

            k.wait_until_consumed("billing")
            k.redeliver("billing")
            k.wait_until_consumed("billing")
            assert len(k.records("invoices")) == 1
        """
        self.control.redeliver(group, topic, last)

    def set_offsets(self, group: str, offsets: Mapping[tuple[str, int], int]) -> None:
        """Set a consumer group's committed offsets. The group does not have to exist yet.

        Running members are expelled, so that they rejoin and resume from the committed offsets.

        Args:
            group: The ``group.id``.
            offsets: The next offset to read, by ``(topic, partition)``.

        Raises:
            KafkaError: If a partition does not exist.
            ValueError: If ``offsets`` is empty or invalid.
        """
        if not all(isinstance(key, tuple) for key in offsets):
            raise ValueError("the keys of offsets must be (topic, partition) tuples")
        self.control.set_offsets(group, offsets)

    def rebalance(self, group: str) -> None:
        """Start a rebalance. Members can still commit while their partitions are revoked.

        A classic group with a cooperative assignor revokes nothing; use :meth:`expel` for that.

        Raises:
            KafkaError: If the consumer group has no members.
        """
        self.control.rebalance(group)

    @contextmanager
    def another_member(self, group: str) -> Iterator[None]:
        """Let another member take its share of a group's partitions during a ``with`` block.

        It reads and commits nothing. It leaves early if the other members do.

        Raises:
            KafkaError: If the consumer group has no members, or its assignor needs data from the
                application, as that of Kafka Streams does.

        Example::

            with k.another_member("billing"):
                k.wait_until_assigned("billing", members=2)
                k.seed({"orders": [("alice", 1), ("bob", 2)]})
            k.wait_until_consumed("billing")
        """
        self.control.add_guest(group)
        try:
            yield
        finally:
            self.control.remove_guest(group)

    def expel(self, group: str, member: str | None = None) -> None:
        """Remove a member as a session timeout does: it loses its partitions, and cannot commit.

        Args:
            group: The ``group.id``.
            member: A ``client.id`` or a member id. By default, all members are removed.

        Raises:
            KafkaError: If the group has no such member.
        """
        self.control.expel(group, member)

    def add_partitions(self, topic: str, count: int = 1) -> None:
        """Add ``count`` partitions to a topic. Clients notice when they refresh their metadata.

        Raises:
            KafkaError: If the topic does not exist.
        """
        self.control.add_partitions(topic, count)

    def delete_records(
        self, topic: str, before: int | None = None, *, partition: int | None = None
    ) -> None:
        """Delete a topic's oldest records, as retention does. Committed offsets stay as they are.

        Args:
            topic: The topic's name.
            before: The new log start offset. By default, all records are deleted.
            partition: Change only this partition.

        Raises:
            KafkaError: If a partition does not exist or ends before that offset, or if the topic's
                ``cleanup.policy`` is only ``compact``. Nothing is deleted then.
        """
        self.control.delete_records(topic, before, partition)

    def add_marker(self, topic: str, partition: int = 0) -> None:
        """Append a transaction marker, which takes an offset that no consumer receives.

        Raises:
            KafkaError: If the partition does not exist.
        """
        self.control.add_marker(topic, partition)

    def fence_producer(self, transactional_id: str) -> None:
        """Fence a producer and abort its transaction, as a second instance of it would.

        Raises:
            KafkaError: If no producer has initialized this ``transactional.id``.
        """
        self.control.fence_producer(transactional_id)
