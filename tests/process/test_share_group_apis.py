"""The share group APIs of a running broker. The expected results are those of Kafka 4.4.0."""

from kavka.broker.security.authorization import Operation, Resource
from tests.support.acl_requests import client as logged_in
from tests.support.acl_requests import grant
from tests.support.broker_process import running_broker, wait_for
from tests.support.secured import settings
from tests.support.share_dialogue import ShareAdmin, dialogue
from tests.support.wire import WireClient

NOT_FOUND = (69, "", 0, 0, "", -(2**31), [])
EMPTY = (0, "Empty", 6, 6, "simple", 3400, [])


def member(name, epoch, partitions):
    return name, epoch, "rack", "wire", "/127.0.0.1", [("wire", partitions)]


def unset(topic, partition):
    return topic, partition, -1, 0, -1, 0


EXPECTED = {
    "missing group": [NOT_FOUND, (69, 0, None), (69, 0, None), (0, []), (69, []), 69],
    "invalid heartbeats": [(42, 0, None)] * 8,
    "empty group id": [(24, *NOT_FOUND[1:]), (24, []), (24, [])],
    "classic group": [0, (69, 0, None), NOT_FOUND, (69, []), (69, []), (0, [])],
    "first member": [
        (0, 3, [[0, 1]]),
        (0, "Stable", 3, 3, "simple", 3400, [member("a", 3, 2)]),
        (0, [unset("wire", 0), unset("wire", 1)]),
    ],
    "epochs": [(0, 3, None), (110, 0, None), (110, 0, None)],
    "unknown member": [(25, 0, None)] * 2,
    "second member": [
        (0, 4),
        (0, "Stable", 4, 4, "simple", 3400, [member("a", 3, 2), member("b", 4, 1)]),
    ],
    "not empty": [(68, []), (68, []), 68],
    "consumer requests": [69, (23, 25, 69, 69, 0, "Dead")],
    "leave": [(0, -1, None), (0, -1, None), EMPTY],
    "alter": [
        (0, [("none", 0, 3), ("wire", 0, 0), ("wire", 1, 0), ("wire", 2, 3)]),
        (0, "Empty", 7, 7, *EMPTY[4:]),  # as on Kafka's trunk, a reset takes an epoch (KAFKA-20910)
        (0, [("wire", 0, 0, 0, 0, 0), ("wire", 1, 5, 0, -5, 0)]),
        (0, [unset("none", 0), unset("unused", 0), ("wire", 0, 0, 0, 0, 0)]),
    ],
    "delete offsets": [(0, [("none", 3), ("unused", 3), ("wire", 0)]), (0, [])],
    "delete": [0, NOT_FOUND, (0, [unset("wire", 0)])],
}


def test_the_life_of_a_group_and_a_restart(tmp_path):
    with running_broker(tmp_path / "data") as broker, WireClient(broker.port) as client:
        assert dialogue(client) == EXPECTED
        admin = ShareAdmin(client, "kept")
        assert admin.alter(wire={0: 0, 1: -2}) == (0, [("wire", 0, 0), ("wire", 1, 42)])
        assert admin.offsets(wire=[7]) == (0, [unset("wire", 7)])
        _, epoch, assigned = admin.join("a", "wire")

        def has_both():  # the partition without an offset is initialized in the background
            nonlocal epoch, assigned
            if assigned != [[0, 1]]:
                _, epoch, assigned = admin.heartbeat("a", epoch)
            return assigned == [[0, 1]]

        wait_for("both partitions", has_both)
        before = admin.describe(), admin.offsets(wire=[0])
    with running_broker(tmp_path / "data") as broker, WireClient(broker.port) as client:
        admin = ShareAdmin(client, "kept")
        admin.await_coordinator()
        assert (admin.describe(), admin.offsets(wire=[0])) == before
        assert admin.heartbeat("a", epoch)[0] == 0


def test_topic_permissions(tmp_path):
    with (
        running_broker(tmp_path / "data", settings(["worker"])) as broker,
        logged_in(broker, "admin") as root,
        logged_in(broker, "worker") as worker,
    ):
        root.create_topics("open", "secret")
        owner, limited = ShareAdmin(root, "g"), ShareAdmin(worker, "g")
        group, topic = (Resource.GROUP, "g"), (Resource.TOPIC, "open")
        grant(root, "worker", [(*group, Operation.ALL), (*topic, Operation.READ)])
        owner.await_coordinator()
        owner.join("a", "secret")
        assert limited.describe() == (29, *NOT_FOUND[1:])
        owner.heartbeat("a", -1)
        altered = limited.alter(open={0: 0}, secret={0: 0})
        assert altered == (0, [("open", 0, 0), ("secret", 0, 29)])
        assert limited.offsets() == (0, [("open", 0, 0, 0, 0, 0)])
        assert limited.delete_offsets("open", "secret") == (0, [("open", 0), ("secret", 29)])
        assert owner.offsets() == (0, [unset("secret", 0)])
