"""Helpers that scrape and parse ``/metrics`` with the Prometheus client library."""

from prometheus_client.parser import text_string_to_metric_families

from tests.support.browser import Browser

Series = dict[tuple[str, frozenset[tuple[str, str]]], float]


def scrape(browser: Browser, path: str = "/metrics") -> Series:
    response = browser.get(path)
    assert response.status == 200, response.text
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(response.text)
        for sample in family.samples
    }


def values(series: Series, name: str, **labels: str) -> list[float]:
    """Return the values of all series that have these labels, among others."""
    return [v for (n, given), v in series.items() if n == name and labels.items() <= given]


def of(series: Series, name: str, **labels: str) -> float:
    """Return the value of the only series that has these labels, among others."""
    (value,) = values(series, name, **labels)
    return value
