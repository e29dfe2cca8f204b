"""The overview's description of the brokers' versions."""

from types import SimpleNamespace

import pytest

from kavka.management.web.overview import _versions


@pytest.mark.parametrize(
    ("reported", "text"),
    [
        (["0.10.0", "0.10.0"], "Kavka 0.10.0"),
        (["0.10.0", "0.9.0"], "Mixed versions: Kavka 0.9.0, Kavka 0.10.0"),
        (["0.10.0", ""], "Mixed versions: an unknown version, Kavka 0.10.0"),
    ],
)
def test_versions_are_listed_from_the_oldest(reported, text):
    reports = {node: SimpleNamespace(version=each) for node, each in enumerate(reported)}
    assert _versions(SimpleNamespace(reports=reports)) == text
