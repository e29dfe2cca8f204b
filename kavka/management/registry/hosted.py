"""Setup of the schema registry that runs in a broker's management process."""

from typing import TYPE_CHECKING

from kavka.management.forwarding import ConsoleUser, console_cluster
from kavka.management.http.guards import allowed_hosts
from kavka.management.registry.access import (
    Authenticator,
    BrokerUser,
    anonymous_access,
    listener_host,
)
from kavka.management.registry.api import respond
from kavka.management.registry.application import application
from kavka.management.registry.cors import Cors
from kavka.management.registry.highest_ids import HighestIds
from kavka.management.registry.service import Registry
from kavka.management.registry.topic import TopicStore
from kavka.runtime.addresses import is_loopback
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from kavka.management.http.state import AppState

log = get_logger("kavka.management")


def attach(app: "AppState") -> "ASGIApp":
    """Create the registry, make it available to the console, and return its ASGI application.

    The topic ``_schemas`` is not read or created until the first request.
    """
    store = TopicStore(
        console_cluster(app.brokers),
        console_cluster(app.brokers),
        HighestIds(app.brokers),
        app.cluster_id,
        app.config.get_int("offsets.topic.replication.factor"),
        app.config.get_str("schema.registry.compatibility.level"),
    )
    registry = Registry(store, app.cluster_id)

    async def call(user: ConsoleUser, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        return await respond(registry, BrokerUser(app, user), method, target, body)

    app.schema_registry = call
    is_remote = not is_loopback(listener_host(app.config))
    if is_remote and not app.secure and anonymous_access(app.config) != "all":
        log.warning(
            "Schema registry passwords are sent unencrypted. Add a TLS listener to the broker"
        )
    hosts = allowed_hosts(app.config) | {listener_host(app.config).lower()} - {""}
    cors = Cors.of(app.config.get_str)
    return application(registry, Authenticator(app).authenticate, hosts, cors)
