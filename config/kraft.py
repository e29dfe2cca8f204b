"""Support for configuration files that were written for Kafka in KRaft mode.

A single node that is both broker and controller is equivalent to a standalone Kavka broker. Its
controller listeners are not opened, because only other nodes would connect to them.
"""

from collections.abc import Mapping
from typing import Final

from kavka.config.option import ConfigError
from kavka.config.options import Setting

_ROLES: Final = "process.roles"
_CONTROLLERS: Final = "controller.listener.names"
_VOTERS: Final = "controller.quorum.voters"
_SERVERS: Final = "controller.quorum.bootstrap.servers"
_ZOOKEEPER: Final = "zookeeper.connect"


def to_standalone(settings: Mapping[str, Setting]) -> dict[str, Setting]:
    """Return ``settings`` without the controller role and its listeners.

    Raises ConfigError, listing every setting involved, if the node is part of a larger quorum.
    """
    lists = {
        name: [each.strip() for each in settings[name].value.split(",") if each.strip()]
        for name in (_ROLES, _CONTROLLERS, _VOTERS, _SERVERS)
        if name in settings
    }
    roles = lists.get(_ROLES)
    if roles:
        _check_roles(settings[_ROLES], roles)
        _check_single_node(settings, lists, roles)
    controllers = {name.upper() for name in lists.get(_CONTROLLERS, ())}
    kept = {name: setting for name, setting in settings.items() if name not in lists}
    for name in ("listeners", "advertised.listeners"):
        if name in kept:
            addresses = [
                each.strip()
                for each in kept[name].value.split(",")
                if each.partition("://")[0].strip().upper() not in controllers
            ]
            kept[name] = kept[name]._replace(value=",".join(addresses))
    if roles and "listeners" in kept:
        _check_no_controller_listener(kept["listeners"])
    return kept


def _check_roles(setting: Setting, roles: list[str]) -> None:
    if not set(roles) <= {"broker", "controller"}:
        raise ConfigError(
            _ROLES,
            f"Invalid value {setting.value.strip()} for configuration {_ROLES}: write "
            f"broker,controller without quotes ({setting.origin})",
        )


def _check_no_controller_listener(listeners: Setting) -> None:
    """Raise ConfigError if a listener named CONTROLLER remains among the listeners for clients.

    Such a listener remains if ``controller.listener.names`` does not list it. Kavka would then let
    clients connect to the listener, which is unsafe because a controller listener usually requires
    no authentication.
    """
    if any(each.upper().startswith("CONTROLLER://") for each in listeners.value.split(",")):
        raise ConfigError(
            _CONTROLLERS,
            f"The listener CONTROLLER would be open to clients: set {_CONTROLLERS}=CONTROLLER, "
            f"or remove it from listeners ({listeners.origin})",
        )


def _check_single_node(
    settings: Mapping[str, Setting], lists: Mapping[str, list[str]], roles: list[str]
) -> None:
    involved = [name for name in (_VOTERS, _SERVERS) if len(lists.get(name, ())) > 1]
    if not {"broker", "controller"} <= set(roles):
        involved = [_ROLES, *(name for name in (_VOTERS, _SERVERS) if name in lists)]
    zookeeper = _ZOOKEEPER in settings and bool(settings[_ZOOKEEPER].value.strip())
    if zookeeper:
        involved = [_ZOOKEEPER, *lists]
    if not involved:
        return
    origins = "; ".join(
        f"{settings[name].name}={settings[name].value.strip()}: {settings[name].origin}"
        for name in involved
    )
    problem = (
        "A broker cannot use both ZooKeeper and KRaft"
        if zookeeper
        else "Kavka cannot join a KRaft quorum with other nodes"
    )
    raise ConfigError(
        _ROLES,
        f"{problem}. For a standalone broker, set process.roles=broker,controller and list no "
        f"other node. For a cluster, set zookeeper.connect and remove process.roles, as in "
        f"Kavka's examples/compose.yaml ({origins})",
    )
