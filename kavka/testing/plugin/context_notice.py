"""A plugin that warns of $KAVKA_CONTEXT, which directs a test's commands to another cluster."""

from collections.abc import Generator
from typing import Any

import pytest

from kavka.runtime.children import CONTEXT_ENV
from kavka.testing.plugin.hooks import brokers_of


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Mark the reports of the tests that hold a broker."""
    report = (yield).get_result()
    if brokers_of(item) or "kavka_broker" in getattr(item, "fixturenames", ()):
        report.kavka_has_broker = True  # an attribute also reaches the main process of pytest-xdist


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Write the notice. A Python warning would fail the suites that treat warnings as errors."""
    reports = (each for group in terminalreporter.stats.values() for each in group)
    if any(hasattr(each, "kavka_has_broker") for each in reports):
        terminalreporter.write_line(
            f"Kavka: {CONTEXT_ENV} is set, so a kavka command in a test acts on that cluster, or "
            f"fails if it has KAVKA_BOOTSTRAP_SERVER. Unset {CONTEXT_ENV}, or pass -b",
            yellow=True,
        )
