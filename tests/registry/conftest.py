"""An in-memory registry that is emptied after each test."""

import pytest

from kavka.testing import Kavka
from tests.support.registry_client import RegistryClient


@pytest.fixture(scope="module")
def shared_broker():
    with Kavka() as broker:
        yield broker


@pytest.fixture
def k(shared_broker):
    yield shared_broker
    shared_broker.reset()


@pytest.fixture
def registry(k):
    return RegistryClient(k.schema_registry_url)
