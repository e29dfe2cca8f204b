"""What the REST API consists of, and where it stands."""

from importlib import import_module
from typing import Final

from kavka.management.http.routes import Route, route_of

RESOURCES: Final = (
    "openapi",
    "brokers",
    "topics",
    "records",
    "groups",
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
    "probes",
    "session",
    "me",
    "tokens",
    "roles",
    "manager_password",
)
"""Modules of this package, one a resource."""

BASE: Final = "/api/v1"
_AT_THE_ROOT: Final = frozenset(("/livez", "/readyz", "/metrics", "/openapi.json"))
"""Paths of the API that others expect just there."""


def all_routes() -> list[Route]:
    """Those of every resource."""
    modules = (import_module(f"kavka.management.api.{name}") for name in RESOURCES)
    return [route_of(handler) for module in modules for handler in module.ROUTES]


def path_of(route: Route) -> str:
    """Where a route of the API stands."""
    return route.path if route.path in _AT_THE_ROOT else BASE + route.path
