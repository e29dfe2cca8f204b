"""What is said of settings that this broker does not have; most files name none."""

from collections.abc import Iterable, Sequence
from typing import Final

from kavka.config import kafka_table
from kavka.config.load import in_vain
from kavka.config.options import DYNAMIC_ONLY_OPTIONS, Setting, base_name
from kavka.config.unknown import suggestion

# Without these a broker lets in, shows, forgets or loses more than its owner thinks.
_GUARDS: Final = (
    *("allow", "authorizer.", "connections.max.reauth.", "default.replication.", "delegation."),
    *("inter.broker.listener.", "listener", "log.cleanup.", "log.dir", "log.flush."),
    *("log.retention.", "min.insync.", "offsets.retention.", "offsets.topic.replication."),
    *("password.", "sasl.", "security.", "source.", "ssl.", "super.", "transaction.state.log."),
    *("unclean.", "zookeeper."),
)


def text(idle: Sequence[str], unread: Iterable[Setting]) -> str:
    """One text on everything that was given in vain; empty when there is nothing.

    ``idle`` are names of settings that this broker knows but has no use for.
    """
    accepted = list(idle)
    ignored: list[str] = []
    alarming: list[str] = []
    for setting in unread:
        name = base_name(setting.name) or setting.name
        if kafka_table.find(name) is not None:
            accepted.append(setting.name)
            continue
        near = suggestion(name)
        line = f"\n  {setting.name} ({setting.origin}){_advice(name, near)}"
        (alarming if (near or name).startswith(_GUARDS) else ignored).append(line)
    parts = []
    if alarming:
        parts.append(
            "WARNING: these settings are unknown and NOT in force, though they look as if security "
            f"or the safety of records hung on them:{''.join(alarming)}"
        )
    if ignored:
        parts.append(f"these settings are unknown and ignored:{''.join(ignored)}")
    if accepted:
        parts.append(in_vain(accepted))
    return "\n".join(parts)


def _advice(name: str, near: str | None) -> str:
    if name in DYNAMIC_ONLY_OPTIONS:
        return (
            f": it is only set while the broker runs: kafka-configs --alter --add-config {name}=…"
        )
    return "" if near is None else f": did you mean {near}?"
