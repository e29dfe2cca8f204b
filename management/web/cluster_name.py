"""The name by which users tell this cluster's pages from those of another cluster."""

from kavka.management.alarms.cluster_name import short_id, with_host
from kavka.management.http.routes import Call


def cluster_name(call: Call) -> str:
    """Return the instance's name, or else the start of the cluster id."""
    return call.instance_name or short_id(call.app.cluster_id)


def cluster_label(call: Call) -> str:
    """Return the cluster's name, and after a login the host."""
    name = cluster_name(call)
    return name if call.optional_user is None else with_host(name)
