"""The check that a dry run changes nothing, for every changing route of the OpenAPI document.

A few routes change something only in a cluster or in an instance, so three tests share the routes.
Each must supply a request for every route of its share, so a new route fails until it has one.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from tests.support.broker_process import wait_for
from tests.support.browser import Browser, HttpResponse
from tests.support.console_api import upload

API = "/api/v1"
_SETUPS = {
    "instance": ("/instances", "/failed-instances"),
    "cluster": ("/elections", "/reassignments", "/tasks/{task}:cancel"),
}


class Change(NamedTuple):
    """A valid request. ``names`` fills in the path parameters of ``route``."""

    route: str
    body: dict[str, Any] | None = None
    names: dict[str, object] | None = None
    is_upload: bool = False
    changes_state: bool = True
    same_response: bool = True  # false if a dry run cannot know the response, such as a task's ID

    def send(self, browser: Browser, query: str = "", **fields: object) -> HttpResponse:
        method, template = self.route.split()
        path = API + template.format(**self.names or {}) + query
        if self.is_upload:
            texts = {name: str(value) for name, value in fields.items()}
            return upload(browser, method, path, **self.body, **texts)
        if self.body is None and not fields:
            return browser.request(method, path)
        return browser.send(method, path, (self.body or {}) | fields)


def check_routes(
    browser: Browser, setup: str, changes: Iterable[Change], state: Callable[[], object]
) -> None:
    """Check that each of ``changes`` alters ``state()``, and that its dry runs do not."""
    routes = changing_routes(browser)
    checked = set()
    for change in changes:
        _check(browser, change, state, is_supported=routes[change.route])
        checked.add(change.route)
    assert checked == {route for route in routes if _setup_of(route.split()[1]) == setup}


def changing_routes(browser: Browser) -> dict[str, bool]:
    """Return whether each changing route of the OpenAPI document supports ``dry_run``."""
    return {
        f"{method.upper()} {path.removeprefix(API)}": any(
            each["name"] == "dry_run" for each in operation["parameters"]
        )
        for path, methods in browser.get("/openapi.json").json["paths"].items()
        for method, operation in methods.items()
        if method != "get"
    }


def _setup_of(path: str) -> str:
    return next((name for name, paths in _SETUPS.items() if path.startswith(paths)), "broker")


def _check(
    browser: Browser, change: Change, state: Callable[[], object], *, is_supported: bool
) -> None:
    before = state()
    dry_runs = [change.send(browser, "?dry_run=true"), change.send(browser, dry_run=True)]
    mistakes = [
        ("dryrun", change.send(browser, "?dryrun=true")),
        ("dryRun", change.send(browser, dryRun=True)),
        ("dry_run", change.send(browser, "?dry_run")),
        ("dry_run", change.send(browser, dry_run="yes")),
        ("dry_run", change.send(browser, "?dry_run=true&dry_run=false")),
        ("dry_run", change.send(browser, "?dry_run=true", dry_run=False)),
        ("dry_run", change.send(browser, "?dry_run=false", dry_run=True)),
    ]
    assert state() == before, change.route
    if not is_supported:
        mistakes += [("dry_run", each) for each in dry_runs]
    for name, response in mistakes:
        assert response.status == 400, (change.route, response.text)
        assert name in response.json["error"]["message"], change.route

    real = change.send(browser, "?dry_run=false")
    assert real.status in (200, 204), (change.route, real.text)
    assert "kavka-dry-run" not in real.headers
    for response in dry_runs if is_supported else ():
        assert response.status in (200, 204), (change.route, response.text)
        assert response.headers["kavka-dry-run"] == "true"
        assert not change.same_response or _outcome(response) == _outcome(real), change.route
    if change.changes_state:
        wait_for(f"the effect of {change.route}", lambda: state() != before)


def _outcome(response: HttpResponse) -> object:
    """Return a response's body, without the order and the wording of a batch's results."""
    if not response.text.startswith('{"results"'):
        # Other programs write to the same disk between two requests.
        return re.sub(r'"(now|peak|after)":\d+', r'"\1"', response.text)
    return {e["name"]: e["error"] and e["error"]["code"] for e in response.json["results"]}
