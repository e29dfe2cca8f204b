"""Fixtures shared by the unit tests."""

import pytest

from tests.support.certificates import Certificates


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """A certificate authority, with key stores for a broker and a client."""
    return Certificates(tmp_path_factory.mktemp("certificates"))
