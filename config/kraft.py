"""Files of Kafka brokers that keep their metadata themselves (KRaft).

A node that is its own only controller is what this broker is without ZooKeeper: its file is read
as that of a broker by itself. Its listeners for controllers are not opened, since nobody but
other nodes, of which there are none, would come there.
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


def alone(settings: Mapping[str, Setting]) -> dict[str, Setting]:
    """The settings without what is said of the node as its own controller.

    Raises ConfigError, which names all lines that speak of other nodes.
    """
    members = {
        name: [each.strip() for each in settings[name].value.split(",") if each.strip()]
        for name in (_ROLES, _CONTROLLERS, _VOTERS, _SERVERS)
        if name in settings
    }
    roles = members.get(_ROLES)
    if roles:
        _refuse_unknown(settings[_ROLES], roles)
        _refuse_others(settings, members, roles)
    controllers = {name.upper() for name in members.get(_CONTROLLERS, ())}
    kept = {name: setting for name, setting in settings.items() if name not in members}
    for name in ("listeners", "advertised.listeners"):
        if name in kept:
            addresses = [
                each.strip()
                for each in kept[name].value.split(",")
                if each.partition("://")[0].strip().upper() not in controllers
            ]
            kept[name] = kept[name]._replace(value=",".join(addresses))
    if roles and "listeners" in kept:
        _refuse_open_door(kept["listeners"])
    return kept


def _refuse_unknown(setting: Setting, roles: list[str]) -> None:
    if not set(roles) <= {"broker", "controller"}:
        raise ConfigError(
            _ROLES,
            f"Invalid value {setting.value.strip()} for configuration {_ROLES}: write "
            f"broker,controller without quotes ({setting.origin})",
        )


def _refuse_open_door(listeners: Setting) -> None:
    """A listener that was meant for controllers often asks for no log-in."""
    if any(each.upper().startswith("CONTROLLER://") for each in listeners.value.split(",")):
        raise ConfigError(
            _CONTROLLERS,
            f"The listener CONTROLLER would be open to clients: set {_CONTROLLERS}=CONTROLLER, "
            f"or take it out of listeners ({listeners.origin})",
        )


def _refuse_others(
    settings: Mapping[str, Setting], members: Mapping[str, list[str]], roles: list[str]
) -> None:
    culprits = [name for name in (_VOTERS, _SERVERS) if len(members.get(name, ())) > 1]
    if not {"broker", "controller"} <= set(roles):
        culprits = [_ROLES, *(name for name in (_VOTERS, _SERVERS) if name in members)]
    zookeeper = _ZOOKEEPER in settings and bool(settings[_ZOOKEEPER].value.strip())
    if zookeeper:
        culprits = [_ZOOKEEPER, *members]
    if not culprits:
        return
    places = "; ".join(
        f"{settings[name].name}={settings[name].value.strip()}: {settings[name].origin}"
        for name in culprits
    )
    why = (
        "The metadata of this broker cannot be both in ZooKeeper and its own"
        if zookeeper
        else "This broker cannot share a quorum of KRaft controllers with other nodes"
    )
    raise ConfigError(
        _ROLES,
        f"{why}: for a broker by itself write process.roles=broker,controller and name no "
        f"other node, for a cluster set zookeeper.connect and remove process.roles ({places})",
    )
