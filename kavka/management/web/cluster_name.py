"""The name by which users tell this cluster's pages from those of another cluster."""

from kavka.management.alarms.cluster_name import short_host, short_id, with_host
from kavka.management.http.routes import Call
from kavka.runtime.texts import tr


def cluster_name(call: Call) -> str:
    """Return the instance's name, or else a description of the cluster."""
    return call.instance_name or tr("Cluster on %(host)s", host=short_host())


def cluster_label(call: Call) -> str:
    """Return the instance's name or the start of the cluster id, and after a login the host."""
    name = call.instance_name or short_id(call.app.cluster_id)
    return name if call.optional_user is None else with_host(name)
