"""The detection of steps: the moments at which a procedure can be interrupted."""

from contextlib import contextmanager
from unittest import mock

from kavka.replication.controller.channels import LocalChannel
from kavka.replication.store.base import Check
from tests.simulator.store import SimStore


@contextmanager
def reporting_cluster_steps(report):
    """Call ``report(broker_id, text)`` after each store write and applied controller request."""
    send, write = LocalChannel.send, SimStore._write

    def send_and_report(channel, request, on_response):
        send(channel, request, on_response)
        report(channel._requests._replicas.node_id, f"applied {type(request).__name__}")

    def write_and_report(store, apply, *operations):
        def apply_and_report(tree):
            result = apply(tree)
            if paths := [each.path for each in operations if not isinstance(each, Check)]:
                report(store.broker_id, f"wrote {paths[-1]}")
            return result

        return write(store, apply_and_report, *operations)

    with (
        mock.patch.object(LocalChannel, "send", send_and_report),
        mock.patch.object(SimStore, "_write", write_and_report),
    ):
        yield


def reporting_disk_steps(node, report):
    """Call ``report(broker_id, text)`` whenever a broker changes a directory or syncs."""
    enter = node.fs._enter

    def enter_and_report(call, path):
        if call in ("mkdir", "rename", "fsync", "fsync_dir"):
            report(node.broker_id, f"called {call} on {path}")
        return enter(call, path)

    return mock.patch.object(node.fs, "_enter", enter_and_report)
