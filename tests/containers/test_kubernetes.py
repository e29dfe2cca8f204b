"""The manifests in ``examples/kubernetes``, under Kubernetes' own API server and controllers."""

import subprocess
import sys
import threading
import time

import pytest

from tests.containers import application, clients, control_plane
from tests.containers.node import Node
from tests.containers.podman import CHECKOUT, podman, run
from tests.support.broker_process import wait_for

pytestmark = pytest.mark.long

MANIFESTS = CHECKOUT / "examples/kubernetes"
STATEFUL_SETS = f"/apis/apps/v1/namespaces/{control_plane.NAMESPACE}/statefulsets"


@pytest.fixture(scope="session")
def programs(machine):
    """The scope makes pytest download them before the engine's fixture takes the network away."""
    return control_plane.download()


@pytest.fixture
def plane(programs, engine, tmp_path, secrets):
    with control_plane.running(programs, tmp_path, secrets) as running:
        yield running


@pytest.fixture
def node(plane, tmp_path):
    with Node(plane, tmp_path).running() as running:
        yield running


def await_rollout(plane, node):
    def is_complete():
        time.sleep(1)  # polling faster would slow the containers down
        node.check()
        return all(
            (status := each["status"]).get("observedGeneration") == each["metadata"]["generation"]
            and status.get("updatedReplicas") == each["spec"]["replicas"]
            and status.get("readyReplicas") == each["spec"]["replicas"]
            for each in plane.request("GET", STATEFUL_SETS)["items"]
        )

    wait_for("the rollout", is_complete, timeout=200)


def kavka(command):
    arguments = (*command.split(), "--bootstrap-server", "kavka:9092")
    return podman("exec", "kavka-0", "kavka", *arguments)


def brokers(node):
    return [pod for pod in node.pods if pod.name.startswith("kavka")]


def deploy(plane, node, *files):
    plane.kubectl("apply", *(f"--filename={MANIFESTS / name}" for name in files))
    await_rollout(plane, node)
    kavka(f"topics --create --topic {application.TOPIC} --partitions {application.PARTITIONS}")
    for pod in brokers(node):
        status, text = pod.get(int(pod.metadata["annotations"]["prometheus.io/port"]), "/metrics")
        assert status == 200 and "dms_broker_alive" in text


class Writer:
    """The application, which writes for the duration of a block. No write may fail."""

    def __init__(self, node):
        self._command = node.command(sys.executable, "-m", application.__name__)

    def __enter__(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(
            [*self._command, "write"], cwd=CHECKOUT, text=True, **pipes
        )
        return self

    def __exit__(self, failure, *_):
        if failure:
            self._process.kill()
        self._count, _ = self._process.communicate()
        assert failure or self._process.returncode == 0

    def write_backlog(self):
        print(file=self._process.stdin, flush=True)
        assert self._process.stdout.readline()

    def check_records(self):
        print(f"Reading {int(self._count)} records")
        run(*self._command, "read", int(self._count), cwd=CHECKOUT)


def test_the_api_server_validates_the_manifests(plane):
    def apply(text):
        options = ("--dry-run=server", "--validate=strict", "--filename=-")
        return plane.kubectl("apply", *options, input=text, check=False)

    for name in ("standalone.yaml", "cluster.yaml", "zookeeper.yaml"):
        text = (MANIFESTS / name).read_text()
        accepted = apply(text)
        assert accepted.returncode == 0, accepted.stdout
        for old, new, error in [
            ("readinessProbe", "readyProbe", "unknown field"),
            ("runAsNonRoot: true", "runAsNonRoot: false", "violate PodSecurity"),
        ]:
            refused = apply(text.replace(old, new))
            assert refused.returncode and error in refused.stdout


def test_a_standalone_broker_keeps_its_records_through_an_update(plane, node):
    deploy(plane, node, "standalone.yaml")
    credential = f"SCRAM-SHA-512=[password={clients.PASSWORD}]"
    command = f"kavka configs --alter --user manager --add-config {credential}"
    podman("exec", "kavka-0", *command.split())
    clients.check_console(node.pods[0].address)
    with Writer(node) as writer:
        writer.write_backlog()
        plane.kubectl("rollout", "restart", "statefulset/kavka")
        await_rollout(plane, node)
    writer.check_records()
    assert [pod.exit_code for pod in node.pods] == [0, None]


def test_a_cluster_rejects_and_loses_no_write_in_updates_and_a_cold_start(plane, node):
    def evict(name):
        path = f"{control_plane.NAMESPACED}/pods/{name}/eviction"
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return plane.request("POST", path, body, check=False)["code"]

    deploy(plane, node, "zookeeper.yaml", "cluster.yaml")
    podman("exec", "-i", "kavka-0", "kavka", "users", "set", "manager", input=clients.PASSWORD)
    assert "SCRAM-SHA-512" in kavka("configs --describe --user manager")
    clients.check_console(brokers(node)[0].address)
    # Catching up must take several probe periods, or any readiness probe would pass this test.
    throttle = "configs --alter --add-config follower.replication.throttled"
    kavka(f"{throttle}.replicas=* --topic {application.TOPIC}")
    for broker in range(3):
        kavka(f"{throttle}.rate={application.BACKLOG_BYTES // 30} --broker {broker}")

    with Writer(node) as writer:
        plane.kubectl("rollout", "restart", "statefulset/zookeeper")
        await_rollout(plane, node)
        node.before_start = writer.write_backlog
        plane.kubectl("rollout", "restart", "statefulset/kavka")
        await_rollout(plane, node)
    assert not kavka("topics --describe --under-replicated-partitions")

    # The replacements wait, so that all pods are down together.
    all_stopped = threading.Event()
    node.before_start = all_stopped.wait
    old = list(node.pods)
    try:
        names = ("kavka-0", "kavka-1", "zookeeper-1", "zookeeper-2")
        assert [evict(name) for name in names] == [201, 429, 201, 429]
        plane.kubectl("delete", "pods", "kavka-1", "kavka-2", "zookeeper-2", "zookeeper-3")
        wait_for("the pods to stop", lambda: all(pod.exit_code is not None for pod in old))
    finally:
        all_stopped.set()
    await_rollout(plane, node)
    writer.check_records()
    assert [pod.exit_code for pod in brokers(node)] == [0] * 6 + [None] * 3
