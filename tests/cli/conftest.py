"""Fixtures for the tests of the commands."""

from tests.support.shared_broker import broker, closed_address, topic

__all__ = ["broker", "closed_address", "topic"]
