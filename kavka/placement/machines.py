"""Machines as units of failure, for the brokers and for the tools that place replicas."""

from collections.abc import Mapping

Units = Mapping[int, str | int]
"""The unit of failure of each broker, by broker id. Brokers with equal values fail together."""


def failure_units(machines: Mapping[int, str | None]) -> Units:
    """Return each broker's unit of failure, given its machine, or None if that is unknown.

    The unit is the machine. A broker is a unit by itself if its machine is unknown, or if the
    cluster has only one, whose failure no rule could help with.
    """
    if len(set(machines.values()) - {None}) < 2:
        return {broker: broker for broker in machines}
    return {broker: machine or broker for broker, machine in machines.items()}


def are_shared(units: Units) -> bool:
    """Return whether any brokers fail together."""
    return len(set(units.values())) < len(units)
