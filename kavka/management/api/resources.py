"""Registry of the REST API's resource modules, and their URL prefix."""

from typing import Final

from kavka.management.http.routes import Route, routes_in

RESOURCES: Final = (
    "openapi",
    "brokers",
    "topics",
    "topic_lists",
    "retention",
    "records",
    "groups",
    "transactions",
    "leaders",
    "tasks",
    "products",
    "instances",
    "alarms",
    "audit",
    "access",
    "capacity",
    "certificates",
    "diagnosis",
    "listeners",
    "metrics",
    "figures",
    "health",
    "probes",
    "session",
    "me",
    "tokens",
    "roles",
    "manager_password",
)
"""Modules of this package that define routes."""

BASE: Final = "/api/v1"
_ROOT_PATHS: Final = frozenset(
    ("/livez", "/readyz", "/readyz/in-sync", "/metrics", "/openapi.json")
)
"""Paths served without the prefix, because external tools expect them at the root."""


def all_routes() -> list[Route]:
    """Return the routes of all resources."""
    return [route for name in RESOURCES for route in routes_in(f"kavka.management.api.{name}")]


def path_of(route: Route) -> str:
    """Return the full URL path of an API route."""
    return route.path if route.path in _ROOT_PATHS else BASE + route.path
