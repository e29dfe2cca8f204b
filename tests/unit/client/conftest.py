"""Fixtures for the tests of Kavka's own client."""

from tests.support.shared_broker import broker, topic

__all__ = ["broker", "topic"]
