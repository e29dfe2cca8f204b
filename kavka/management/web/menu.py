"""The entries of the console's sidebar."""

from typing import Final, NamedTuple

from kavka.runtime.texts import tr


class Entry(NamedTuple):
    """A link in the sidebar. ``icon`` names a symbol in ``static/icons.svg``."""

    path: str
    label: str
    icon: str


MENU: Final = (
    (
        "",
        (
            Entry("/", tr("Overview"), "overview"),
            Entry("/brokers", tr("Brokers"), "broker"),
        ),
    ),
    (
        tr("Data"),
        (
            Entry("/topics", tr("Topics"), "topic"),
            Entry("/messages", tr("Messages"), "message"),
            Entry("/schemas", tr("Schemas"), "schema"),
            Entry("/consumers", tr("Consumers"), "group"),
            Entry("/transactions", tr("Transactions"), "transaction"),
        ),
    ),
    (
        tr("Observability"),
        (
            Entry("/monitoring", tr("Monitoring"), "chart"),
            Entry("/alarms", tr("Alarms"), "alarm"),
            Entry("/capacity", tr("Capacity"), "disk"),
        ),
    ),
    (
        tr("Operations"),
        (
            Entry("/reassignments", tr("Reassignments"), "move"),
            Entry("/elections", tr("Leader election"), "leader"),
            Entry("/tasks", tr("Tasks"), "task"),
            Entry("/instances", tr("Instances"), "instance"),
        ),
    ),
    (
        tr("Security"),
        (
            Entry("/access/users", tr("Users"), "user"),
            Entry("/access/acls", tr("ACLs"), "shield"),
            Entry("/access/quotas", tr("Quotas"), "quota"),
            Entry("/access/listeners", tr("Listeners"), "listener"),
            Entry("/access/certificates", tr("Certificates"), "certificate"),
            Entry("/access/tokens", tr("API tokens"), "shield"),
            Entry("/audit", tr("Audit"), "audit"),
        ),
    ),
)
"""The sections of the sidebar, as pairs of a heading and its entries."""

ENTRIES: Final = tuple(entry for _, entries in MENU for entry in entries)


def entry_of(path: str) -> Entry | None:
    """Return the sidebar entry for the page at ``path``, or None.

    This is the entry whose own path is the longest prefix of ``path``.
    """
    matches = [
        entry
        for entry in ENTRIES
        if path == entry.path or path.startswith((f"{entry.path}/", f"{entry.path}:"))
    ]
    return max(matches, key=lambda entry: len(entry.path), default=None)
