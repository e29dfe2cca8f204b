"""Fixtures for the admin tests, whose metadata store would otherwise sync on every write."""

from tests.unit.replication.conftest import tmp_path

__all__ = ["tmp_path"]
