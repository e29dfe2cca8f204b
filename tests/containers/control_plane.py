"""A real Kubernetes control plane: etcd, the API server and the controllers that the examples need.

The ports are fixed, so run it in the engine's network namespace.
"""

import json
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path
from secrets import token_hex

from tests.containers.podman import run
from tests.platforms.environments import from_conda_forge
from tests.support.broker_process import wait_for

NAMESPACE = "streaming"
NAMESPACED = f"/api/v1/namespaces/{NAMESPACE}"
_PORT = 6443
_PACKAGES = {
    "etcd": "etcd",
    "kube-apiserver": "kubernetes-server=1.34",
    "kube-controller-manager": "kubernetes-server=1.34",
    "kubectl": "kubernetes-client=1.34",
}


def download() -> dict[str, Path]:
    """Return the path of each program by its name."""
    return {name: from_conda_forge(package) / "bin" / name for name, package in _PACKAGES.items()}


class ControlPlane:
    """An administrator's access to the API server."""

    def __init__(self, kubectl: Path, directory: Path, authority: Path) -> None:
        self.token = token_hex()
        self.config = directory / "kubeconfig"
        self._kubectl = (kubectl, f"--kubeconfig={self.config}", f"--cache-dir={directory}/cache")
        self._tls = ssl.create_default_context(cafile=authority)
        cluster = {"server": f"https://127.0.0.1:{_PORT}", "certificate-authority": str(authority)}
        context = {"cluster": "test", "user": "admin", "namespace": NAMESPACE}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(config))

    def kubectl(self, *arguments: object, **options) -> subprocess.CompletedProcess[str]:
        return run(*self._kubectl, "--warnings-as-errors", *arguments, **options)

    def request(self, method: str, path: str, body: object = None, *, check: bool = True) -> dict:
        """Call the API, which costs far less than kubectl."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        with closing(HTTPSConnection("127.0.0.1", _PORT, context=self._tls)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            result = json.load(response)
        assert not check or response.status < 300, result
        return result


@contextmanager
def running(programs: dict[str, Path], directory: Path, secrets: Path) -> Iterator[ControlPlane]:
    """Run a control plane whose namespace enforces the restricted Pod Security Standard."""
    plane = ControlPlane(programs["kubectl"], directory, secrets / "ca.pem")
    (directory / "tokens").write_text(f"{plane.token},admin,1,system:masters\n")
    etcd, key = "http://127.0.0.1:2379", secrets / "client.key"
    with ExitStack() as cleanup:

        def start(name: str, *arguments: str) -> None:
            with (directory / f"{name}.log").open("w") as log:
                command = [programs[name], *arguments]
                process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
            cleanup.callback(process.wait)
            cleanup.callback(process.kill)

        def is_ready() -> bool:
            try:
                return plane.request("GET", "/api/v1/namespaces/default", check=False).get("spec")
            except OSError:
                return False

        start("etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}")
        start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--secure-port={_PORT}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={secrets}/client.pem",
            f"--tls-private-key-file={key}",
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            f"--service-account-key-file={secrets}/client.pem",
            f"--service-account-signing-key-file={key}",
        )
        wait_for("the API server", is_ready, timeout=60)
        start(
            "kube-controller-manager",
            f"--kubeconfig={plane.config}",
            "--controllers=statefulset,endpointslice,disruption,serviceaccount",
            "--leader-elect=false",
            "--secure-port=0",
        )
        modes = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        namespace = {"metadata": {"name": NAMESPACE, "labels": modes}}
        plane.request("POST", "/api/v1/namespaces", namespace)
        yield plane
