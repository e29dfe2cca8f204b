"""Discovery of the console's pages and readable API resources from its routes."""

import re

from kavka.management.api.resources import all_routes, path_of
from kavka.management.application import page_routes
from kavka.management.http.routes import Route
from tests.support.browser import Browser

NAME = "all-pages"
MISSING = "missing"
"""The value of a path parameter for which no sample resource exists."""

_SAMPLES = {
    "topic": NAME,
    "group": NAME,
    "broker": "1",
    "partition": "0",
    "offset": "0",
    "listener": "PLAINTEXT",
}


def create_samples(browser: Browser) -> None:
    """Create the topic, record and group that the discovered paths refer to."""
    reset = {"to": {"how": "earliest"}, "topics": {NAME: None}}
    for path, body in (
        ("/topics", {"topics": [{"name": NAME, "partitions": 1}]}),
        (f"/topics/{NAME}/records", {"value": "text"}),
        (f"/groups/{NAME}/offsets:reset", reset),
    ):
        response = browser.send("POST", f"/api/v1{path}", body)
        assert response.status == 200, response.text


def page_paths() -> list[str]:
    """Return one path for each page, except for endless streams."""
    routes = page_routes()
    return [_filled(route.path) for route in routes if _is_read(route, ":stream")]


def api_paths() -> list[str]:
    """Return one path for each API resource that can be read, except for endless streams."""
    return [_filled(path_of(route)) for route in all_routes() if _is_read(route, ":follow")]


def _is_read(route: Route, stream_suffix: str) -> bool:
    return route.method == "GET" and not route.path.endswith(stream_suffix)


def _filled(path: str) -> str:
    return re.sub(r"\{(\w+)[^}]*\}", lambda match: _SAMPLES.get(match[1], MISSING), path)
