"""Fixtures for the tests of the console's tasks."""

from tests.support.shared_broker import broker, topic

__all__ = ["broker", "topic"]
