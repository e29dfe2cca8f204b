"""A stand-in for a Kubernetes node, which runs a control plane's pods with Podman.

It knows only the fields that the examples use, and skips the initial delay of probes. Hosts files
replace DNS and kube-proxy: a Service's name resolves to its published endpoints. Every pod gets a
new address. Where a kubelet would restart or kill a container, the test fails.
"""

import json
import os
import re
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from http.client import HTTPConnection
from pathlib import Path

from tests.containers.control_plane import NAMESPACE, NAMESPACED, ControlPlane
from tests.containers.podman import api, podman, run

_NAME = "node"
_SUBNET = "10.78.0"
_DOMAINS = (f".{NAMESPACE}.svc.cluster.local", f".{NAMESPACE}.svc", f".{NAMESPACE}", "")
_SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
_POLL_SECONDS = 0.5


def _write_hosts(path: Path, lines: list[str]) -> None:
    """Overwrite a mounted hosts file. It is padded, because a reader must never find it empty."""
    path.touch()
    with path.open("r+") as file:
        file.write("\n".join(["127.0.0.1 localhost", *lines]).ljust(4096, "\n"))


class Pod:
    """One pod with one container, from its start to its deletion."""

    def __init__(self, plane: ControlPlane, directory: Path, resource: dict, address: str) -> None:
        self.metadata, self._spec = resource["metadata"], resource["spec"]
        (self._container,) = self._spec["containers"]
        self.name = self.metadata["name"]
        self.address = address
        self.deleted = threading.Event()
        self.exit_code: int | None = None
        self._plane = plane
        self._path = f"{NAMESPACED}/pods/{self.name}"
        self._claims = directory
        self._directory = directory / f"{self.name}-{address}"
        self._directory.mkdir()
        self.set_hosts([])

    def set_hosts(self, records: list[str]) -> None:
        own = f"{self.address} {self.name}.{self._spec['subdomain']}{_DOMAINS[0]} {self.name}"
        _write_hosts(self._directory / "hosts", [own, *records])

    def get(self, port: int | str, path: str, timeout: float = 60) -> tuple[int, str]:
        """Return the status and body of an HTTP response from a numbered or named port."""
        named = {each["name"]: each["containerPort"] for each in self._container["ports"]}
        with closing(HTTPConnection(self.address, named.get(port, port), timeout)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def run(self, abandoned: threading.Event) -> None:
        """Start the container, probe it until the pod is deleted, and stop it."""
        binding = {"metadata": {"name": self.name}, "target": {"name": _NAME}}
        self._plane.request("POST", f"{self._path}/binding", binding)
        podman("run", "--detach", *self._options(), self._container["image"])
        self._probe_until_deleted()
        if abandoned.is_set():
            return
        podman("stop", f"--time={self._spec['terminationGracePeriodSeconds']}", self.name)
        self.exit_code = self._state()["ExitCode"]
        assert self.exit_code != 137, f"{self.name} was killed after its grace period"
        podman("rm", self.name)
        self._plane.request("DELETE", self._path, {"gracePeriodSeconds": 0})

    def _state(self) -> dict:
        return api(f"containers/{self.name}/json")["State"]

    def _options(self) -> list[str]:
        container = self._container
        security = self._spec["securityContext"] | container["securityContext"]
        assert not self._spec["enableServiceLinks"] and "args" not in container
        return [
            f"--name={self.name}",
            f"--hostname={self._spec['hostname']}",
            f"--network={_NAME}",
            f"--ip={self.address}",
            "--dns=127.0.0.1",
            f"--volume={self._directory}/hosts:/etc/hosts:ro",
            f"--log-opt=path={self._directory}/log",
            "--no-healthcheck",
            f"--user={security['runAsUser']}:{security['runAsGroup']}",
            f"--group-add={security['fsGroup']}",
            f"--read-only={security['readOnlyRootFilesystem']}",
            "--read-only-tmpfs=false",
            f"--cap-drop={','.join(security['capabilities']['drop'])}",
            "--security-opt=no-new-privileges",
            f"--memory={container['resources']['limits']['memory'].removesuffix('i')}",
            *(f"--env={name}={value}" for name, value in self._environment().items()),
            *(
                f"--volume={self._source(mount, security['fsGroup'])}:{mount['mountPath']}"
                for mount in container["volumeMounts"]
            ),
            *([f"--entrypoint={json.dumps(words)}"] if (words := container.get("command")) else []),
        ]

    def _environment(self) -> dict[str, str]:
        fields = {f"metadata.{key}": self.metadata[key] for key in ("name", "namespace")}
        for label, value in self.metadata["labels"].items():
            fields[f"metadata.labels['{label}']"] = value
        found: dict[str, str] = {}
        for each in self._container["env"]:
            if "valueFrom" in each:
                found[each["name"]] = fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                found[each["name"]] = re.sub(r"\$\((\w+)\)", lambda m: found[m[1]], each["value"])
        return found

    def _source(self, mount: dict, group: int) -> Path:
        """Prepare the volume of a mount, and return its path on the host."""
        (volume,) = (each for each in self._spec["volumes"] if each["name"] == mount["name"])
        path = self._directory / volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            path = self._claims / claim["claimName"]
            (path / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
        path.mkdir(exist_ok=True)
        os.chown(path, 0, group)
        path.chmod(0o2775)
        if source := volume.get("configMap"):
            config = self._plane.request("GET", f"{NAMESPACED}/configmaps/{source['name']}")
            for name, text in config["data"].items():
                (path / name).write_text(text)
        return path / mount.get("subPath", "")

    def _probe_until_deleted(self) -> None:
        later = dict.fromkeys(("livenessProbe", "readinessProbe"), 0.0)
        due = {"startupProbe": 0.0} if "startupProbe" in self._container else later
        failures: dict[str, int] = {}
        ready = False
        self._report(ready)
        while not self.deleted.wait(_POLL_SECONDS):
            for kind in [kind for kind, at in due.items() if at <= time.monotonic()]:
                probe = self._container[kind]
                due[kind] = time.monotonic() + probe["periodSeconds"]
                passed = self._passes(probe)
                assert passed or self._state()["Running"], f"see {self._directory}/log"
                failures[kind] = 0 if passed else failures.get(kind, 0) + 1
                failed = failures[kind] >= probe["failureThreshold"]
                if kind != "readinessProbe":
                    assert not failed, f"{self.name} failed its {kind}"
                elif failed if ready else passed:
                    ready = passed
                    self._report(ready)
                if kind == "startupProbe" and passed:
                    due = later

    def _passes(self, probe: dict) -> bool:
        timeout = probe["timeoutSeconds"]
        try:
            if get := probe.get("httpGet"):
                return self.get(get["port"], get["path"], timeout)[0] < 400
            command = ("podman", "exec", self.name, *probe["exec"]["command"])
            return run(*command, check=False, timeout=timeout).returncode == 0
        except OSError, subprocess.TimeoutExpired:
            return False

    def _report(self, ready: bool) -> None:
        now = datetime.now(UTC).isoformat()
        print(f"{now} {self.name} address={self.address} ready={ready}")
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": self.address, "conditions": [condition]}
        self._plane.request("PATCH", f"{self._path}/status", {"status": status})


class Node:
    """The pods of the namespace, with a thread for each."""

    def __init__(self, plane: ControlPlane, directory: Path) -> None:
        self.pods: list[Pod] = []  # including the deleted ones
        self.before_start: Callable[[], object] = lambda: None
        self._plane = plane
        self._directory = directory
        self._threads = ThreadPoolExecutor(16)
        self._results: list[Future] = []
        self._stopped = threading.Event()

    @contextmanager
    def running(self) -> Iterator["Node"]:
        podman("network", "create", "--disable-dns", f"--subnet={_SUBNET}.0/24", _NAME)
        self._plane.request("POST", "/api/v1/nodes", {"metadata": {"name": _NAME}})
        with self._threads:
            self._results.append(self._threads.submit(self._follow))
            try:
                yield self
            finally:
                self._stopped.set()
        self.check()

    def check(self) -> None:
        """Raise the first failure of a pod."""
        for result in self._results:
            if result.done():
                result.result()

    def command(self, *words: str) -> list[str]:
        """Return a command line that runs a program of the host with the cluster's names."""
        script = 'mount -B "$0" /etc/hosts && mount -B /dev/null /etc/resolv.conf && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", script, f"{self._directory}/hosts", *words]

    def _follow(self) -> None:
        try:
            while not self._stopped.wait(_POLL_SECONDS):
                self._update_pods()
                self._update_hosts()
        finally:
            for pod in self.pods:
                pod.deleted.set()

    def _update_pods(self) -> None:
        known = {pod.metadata["uid"]: pod for pod in self.pods}
        for resource in self._plane.request("GET", f"{NAMESPACED}/pods")["items"]:
            pod = known.get(resource["metadata"]["uid"])
            if pod is None:
                pod = Pod(self._plane, self._directory, resource, f"{_SUBNET}.{len(self.pods) + 2}")
                self.pods.append(pod)
                self._results.append(self._threads.submit(self._run, pod))
            elif "deletionTimestamp" in resource["metadata"]:
                pod.deleted.set()

    def _run(self, pod: Pod) -> None:
        self.before_start()
        pod.run(self._stopped)

    def _update_hosts(self) -> None:
        records = []
        for each in self._plane.request("GET", _SLICES)["items"]:
            service = each["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in each["endpoints"] or ():
                if endpoint["conditions"]["ready"]:
                    name = f"{host}.{service}" if (host := endpoint.get("hostname")) else service
                    names = " ".join(name + domain for domain in _DOMAINS)
                    records.append(f"{endpoint['addresses'][0]} {names}")
        _write_hosts(self._directory / "hosts", records)
        for pod in self.pods:
            pod.set_hosts(records)
