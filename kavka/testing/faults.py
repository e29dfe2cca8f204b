"""The public API for fault injection.

A fault is built in three steps: which requests, what happens to them, and how often. It becomes
active with the third step::

    fault = k.faults.on(api="Produce").error("NOT_LEADER_OR_FOLLOWER").once()
    ...
    fault.assert_fired()
"""

import warnings
from typing import TYPE_CHECKING

from kavka.testing.fault_rules import (
    DELAY,
    DISCONNECT,
    ERROR,
    HOLD,
    LOSE_RESPONSE,
    SILENCE,
    Plan,
    State,
)

if TYPE_CHECKING:
    from kavka.testing.control import Control


class Faults:
    """The faults of a broker or cluster, available as ``k.faults``.

    Faults affect only client requests, never replication. At most one fault fires for each request.
    If several faults match, they are tried from oldest to newest, and the first one that is due
    according to its schedule fires.
    """

    def __init__(self, control: "Control") -> None:
        self._control = control
        self._faults: list[Fault] = []

    def on(
        self,
        api: str | None = None,
        *,
        client_id: str | None = None,
        topic: str | None = None,
        broker: int | None = None,
        partition: int | None = None,
        group: str | None = None,
    ) -> "RequestFilter":
        """Select the requests that a fault applies to. An omitted argument matches everything.

        An error fails only the selected topics and partitions of a request, unless it concerns the
        sender, as ``NOT_COORDINATOR`` does. The other actions affect the whole request.

        Activating the fault raises ValueError if ``group`` or ``partition`` can never match, and
        issues a RuntimeWarning if ``topic`` or ``broker`` cannot.

        Args:
            api: Kafka's name for the request type, such as ``"Produce"`` or ``"OffsetCommit"``.
            client_id: The client's ``client.id``.
            topic: A topic that the request refers to. With ``api`` or ``group``, joins and
                heartbeats refer to the topics that their group subscribes to.
            broker: The id of the cluster member that receives the request.
            partition: A partition that the request refers to.
            group: A ``group.id`` that the request names. Fetch requests name none.

        Returns:
            A :class:`RequestFilter`, on which you choose the action.

        Example::

            k.faults.on(api="Fetch", topic="orders").delay(0.5).always()
        """
        plan = Plan("", api, client_id, topic, broker, partition=partition, group=group)
        return RequestFilter(self, plan)

    def assert_all_fired(self) -> None:
        """Check that every fault has fired at least once.

        Raises:
            AssertionError: If one has not.
        """
        __tracebackhide__ = True
        for fault in self._faults:
            fault.assert_fired()

    def clear(self) -> None:
        """Remove all faults and release the responses that they hold."""
        self._control.clear_faults()
        self._faults.clear()

    def put(self, plan: Plan) -> "Fault":
        """Activate a complete :class:`Plan`. Most tests use :meth:`on` instead.

        Raises:
            ValueError: If the plan is invalid.
        """
        fault_id = self._control.add_fault(plan)
        if warning := self._control.fault_warning(fault_id):
            try:
                warnings.warn(warning, RuntimeWarning, stacklevel=4)
            except RuntimeWarning:  # such a selector is valid, also under -W error
                with warnings.catch_warnings(action="always"):
                    warnings.warn(warning, RuntimeWarning, stacklevel=4)
        fault = Fault(self._control, plan, fault_id)
        self._faults.append(fault)
        return fault


class RequestFilter:
    """The requests selected by :meth:`Faults.on`.

    Each method chooses an action and returns a :class:`FaultSchedule`.
    """

    def __init__(self, faults: Faults, plan: Plan) -> None:
        self._faults = faults
        self._plan = plan

    def error(self, name: str | int) -> "FaultSchedule":
        """Respond with a Kafka error instead of handling the request. Requires an ``api``.

        Args:
            name: The error's name, such as ``"NOT_COORDINATOR"``, or its numeric code, such as
                ``16`` or ``confluent_kafka.KafkaError.NOT_COORDINATOR``.
        """
        return self._action(ERROR, error=name)

    def delay(self, seconds: float) -> "FaultSchedule":
        """Handle the request, but send the response ``seconds`` later."""
        return self._action(DELAY, seconds=seconds)

    def disconnect(self, *, after: bool = False) -> "FaultSchedule":
        """Close the connection instead of responding.

        Args:
            after: Handle the request first, so that only the response is lost. A producer without
                idempotence then writes a duplicate when it retries.
        """
        return self._action(LOSE_RESPONSE if after else DISCONNECT)

    def silence(self) -> "FaultSchedule":
        """Ignore the request and all later ones on its connection, like a network black hole.

        The connection is closed when the fault is released or removed.
        """
        return self._action(SILENCE)

    def hold(self) -> "FaultSchedule":
        """Handle the request, but hold the response back until :meth:`Fault.release`."""
        return self._action(HOLD)

    def _action(
        self, action: str, *, error: str | int | None = None, seconds: float = 0.0
    ) -> "FaultSchedule":
        plan = self._plan._replace(action=action, error=error, seconds=seconds)
        return FaultSchedule(self._faults, plan)


class FaultSchedule:
    """A fault under construction: its action has been chosen, but not yet how often it fires.

    Each method chooses the frequency, activates the fault and returns a :class:`Fault`. The methods
    raise ValueError if the fault's API, error or a number is invalid. If the test calls none of the
    methods, a RuntimeWarning is issued.
    """

    def __init__(self, faults: Faults, plan: Plan) -> None:
        self._faults = faults
        self._plan = plan
        self._activated = False

    def once(self) -> "Fault":
        """Fire for the next matching request."""
        return self._activate(self._plan._replace(times=1))

    def times(self, count: int) -> "Fault":
        """Fire for the next ``count`` matching requests."""
        return self._activate(self._plan._replace(times=count))

    def on_call(self, number: int) -> "Fault":
        """Fire only for the ``number``-th matching request, counting from 1."""
        return self._activate(self._plan._replace(on_call=number))

    def probability(self, share: float) -> "Fault":
        """Fire at random, for the fraction ``share`` (0 to 1) of the matching requests.

        The random choices are the same in every test run.
        """
        return self._activate(self._plan._replace(probability=share))

    def always(self) -> "Fault":
        """Fire for every matching request until the fault is removed."""
        return self._activate(self._plan)

    def _activate(self, plan: Plan) -> "Fault":
        self._activated = True
        return self._faults.put(plan)

    def __del__(self) -> None:
        if not self._activated:
            warnings.warn(
                f"the {self._plan.action!r} fault was never activated: add .once(), .times(n), "
                ".on_call(n), .probability(p) or .always()",
                RuntimeWarning,
                stacklevel=2,
            )


class Fault:
    """An active fault.

    Example::

        fault = k.faults.on(api="Produce").hold().once()
        producer.produce("orders", b"one")
        fault.wait()  # the request has arrived, and the producer is waiting for the response
        fault.release()
    """

    def __init__(self, control: "Control", plan: Plan, fault_id: int) -> None:
        self._control = control
        self._plan = plan
        self._id = fault_id
        self._final_state: State | None = None

    @property
    def fired(self) -> int:
        """The number of times that the fault has fired."""
        return (self._final_state or self._control.fault(self._id)).fired

    @property
    def holding(self) -> int:
        """The number of responses or connections that the fault is holding now."""
        return (self._final_state or self._control.fault(self._id)).holding

    def wait(self, fired: int = 1, *, timeout: float = 10.0) -> None:
        """Block until the fault has fired.

        Args:
            fired: How many times it must have fired in total.
            timeout: The maximum time to wait, in seconds.

        Raises:
            TimeoutError: If it has not fired that often in time.
        """
        if not self._control.wait_for_fault(self._id, fired, timeout):
            matched = self._control.fault(self._id).matched
            raise TimeoutError(
                f"{self} fired {self.fired} times, expected at least {fired} within {timeout} s; "
                f"{matched} requests matched it"
            )

    def release(self) -> None:
        """Send the responses that the fault holds, and stop it from firing again."""
        self._control.release_fault(self._id)

    def remove(self) -> None:
        """Send the responses that the fault holds back, and remove the fault from the broker.

        :attr:`fired` keeps its last value.
        """
        if self._final_state is None:
            try:
                self.release()
                self._final_state = self._control.fault(self._id)
            except (KeyError, ValueError):  # clear() or reset() has removed it already
                return
            self._control.remove_fault(self._id)

    def assert_fired(self, times: int | None = None) -> None:
        """Check that the fault has fired.

        Args:
            times: The exact number of times. By default, at least once.

        Raises:
            AssertionError: If it has not.
        """
        __tracebackhide__ = True
        fired = self.fired
        if not (fired if times is None else fired == times):
            expected = "at least 1" if times is None else times
            raise AssertionError(f"{self} fired {fired} times, expected {expected}")

    def __repr__(self) -> str:
        return str(self._plan)
