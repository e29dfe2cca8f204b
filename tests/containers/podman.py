"""A Podman engine of the tests' own, which runs in a network namespace without any route out.

Nothing is pulled. The base image is Debian from debootstrap, and it carries the packages that the
Containerfile installs. All of that, and the image's layers, are cached between runs.
"""

import fcntl
import hashlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from tests.drills.network import private_network
from tests.platforms.environments import CONDA_FORGE
from tests.support.broker_process import wait_for
from tests.support.image import pinned_requirements

CHECKOUT = Path(__file__).resolve().parents[2]
CACHE = Path.home() / ".cache" / "kavka-tests" / "containers"
PYTHON = "3.15"  # as in the base of the Containerfile
IMAGE = "localhost/kavka:latest"
_CONTEXTS = {
    IMAGE: CHECKOUT,
    "docker.io/library/zookeeper:3.8": Path(__file__).with_name("zookeeper"),  # a stand-in
}
_RUN = Path("/run/kavka-tests")
SOCKET = _RUN / "podman.sock"

_CONTAINERS_CONF = f"""
[containers]
# Podman's default limits are above those of some machines, which then cannot start a container.
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "{CACHE}/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
tmp_dir = "{_RUN}/libpod"
"""
_STORAGE_CONF = f"""
[storage]
driver = "overlay"
graphroot = "{CACHE}/storage"
runroot = "{_RUN}/storage"
"""
ENVIRONMENT = {
    "CONTAINERS_CONF": str(CACHE / "containers.conf"),
    "CONTAINERS_STORAGE_CONF": str(CACHE / "storage.conf"),
    "DOCKER_HOST": f"unix://{SOCKET}",
    "TESTCONTAINERS_RYUK_DISABLED": "true",  # it would be pulled
    "TESTCONTAINERS_CHECKS_DISABLE": "true",  # they would pull Alpine
    # The modules would look for a gateway if the tests themselves run in a container.
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
    "TESTCONTAINERS_HOST_OVERRIDE": "localhost",
}


def run(*command: object, check: bool = True, **options) -> subprocess.CompletedProcess[str]:
    """Run a program that may use the engine, and return its output with stderr in stdout."""
    done = subprocess.run(
        list(map(str, command)),
        env={**os.environ, **ENVIRONMENT, **options.pop("env", {})},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        input=options.pop("input", ""),
        timeout=options.pop("timeout", 1800),
        **options,
    )
    assert not check or done.returncode == 0, f"{command} failed:\n{done.stdout[-6000:]}"
    return done


def podman(*arguments: object, **options) -> str:
    return run("podman", *arguments, **options).stdout.strip()


def is_healthy(name: str) -> bool:
    return run("podman", "healthcheck", "run", name, check=False).returncode == 0


def start(*options: object, command: Sequence[str] = (), image: str = IMAGE) -> None:
    """Start the container kavka with port 9092 published, and wait until it is healthy."""
    podman("run", "--detach", "--name=kavka", "--publish=9092:9092", *options, image, *command)

    def is_ready() -> bool:
        assert states()["kavka"]["Running"], podman("logs", "kavka")
        return is_healthy("kavka")

    wait_for("the health check", is_ready)


def cached(name: str, inputs: object, make: Callable[[Path], object]) -> Path:
    """Return a directory that ``make`` has filled, now or in an earlier run with these inputs."""
    path = CACHE / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    done = path.with_suffix(".done")
    CACHE.mkdir(parents=True, exist_ok=True)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # the test files may run in parallel
        if not done.exists():
            shutil.rmtree(path, ignore_errors=True)
            path.mkdir()
            make(path)
            done.touch()
    return path


def from_conda(program: str, package: str) -> Path:
    """Return the path of a program from conda-forge."""

    def install(path: Path) -> None:
        run(*CONDA_FORGE, path / "env", package, cwd=CHECKOUT)

    return cached(program, package, install) / "env" / "bin" / program


def _debian(path: Path) -> None:
    """Install the equivalent of the image python:slim, but without access to any package index."""
    run("debootstrap", "--variant=minbase", "--include=ca-certificates,netbase", "bookworm", path)
    run(*CONDA_FORGE, path / "opt/python", f"python={PYTHON}", cwd=CHECKOUT)  # Debian's is too old
    run("chroot", path, "sh", "-c", "apt-get clean && /opt/python/bin/python3 -m venv /usr/local")
    (path / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/mnt/debs ./\n")
    (path / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /mnt/wheels\n")


def _debs(context: Path) -> Path:
    """Download the Debian packages that a Containerfile names, and index them for apt."""
    text = (context / "Containerfile").read_text()
    names = re.findall(r"--no-install-recommends ([\w -]+)", text)[0].split()

    def download(path: Path) -> None:
        options = ("--variant=minbase", "--download-only", f"--include={','.join(names)}")
        run("debootstrap", *options, f"--cache-dir={path}", "bookworm", path / "unused")
        shutil.rmtree(path / "unused")
        run("sh", "-c", "dpkg-scanpackages . > Packages", cwd=path)

    return cached("debs", names, download)


def _wheels() -> Path:
    """Download the wheels that the image and its build need."""
    file = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())
    names = [*file["build-system"]["requires"], *pinned_requirements()]
    pip = (
        sys.executable,
        "-m",
        "pip",
        "download",
        f"--python-version={PYTHON}",
        "--only-binary=:all:",
    )
    return cached("wheels", (names, PYTHON), lambda path: run(*pip, "--dest", path, *names))


def _downloads(context: Path) -> tuple[Path, Path, Path]:
    """Return the base, the Debian packages and the wheels for a build."""
    return cached("debian", ("bookworm", PYTHON), _debian), _debs(context), _wheels()


def build(image: str, context: Path) -> None:
    """Build an image. Inside :func:`engine`, it can use only the packages of the engine's own."""
    debian, debs, wheels = _downloads(context)
    base = f"localhost/{debian.name}"
    if run("podman", "image", "exists", base, check=False).returncode:
        run(
            "sh", "-c", f"tar -C {debian} -c . | podman import --change 'ENV LANG=C.UTF-8' - {base}"
        )
    podman(
        "build", "--layers", "--pull-never", "--network=none", "--tag", image,
        "--format=docker",  # the OCI format has no health check
        "--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096",
        f"--volume={debs}:/mnt/debs:ro", f"--volume={wheels}:/mnt/wheels:ro",
        f"--build-arg=BASE={base}", context,
    )  # fmt: skip


def api(path: str, method: str = "GET"):
    """Call Podman's API, which costs far less than its command. Returns None after an error."""
    with closing(HTTPConnection("podman")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(str(SOCKET))
        connection.request(method, f"/v4.0.0/libpod/{path}")
        response = connection.getresponse()
        body = response.read()
    return json.loads(body) if response.status == 200 else None


def states() -> dict[str, dict]:
    """Return the state of each container by its name."""
    listed = api("containers/json?all=true") or ()
    found = (api(f"containers/{each['Id']}/json") for each in listed)
    return {each["Name"]: each["State"] for each in found if each is not None}


def remove_containers() -> None:
    """Remove all containers, volumes and networks of this engine."""
    if states():
        podman("rm", "--all", "--force", "--time=0", "--volumes")
    api("volumes/prune", "POST")
    api("networks/prune", "POST")


def _run_health_checks(stop: threading.Event) -> None:
    """Run the checks of containers that are not healthy yet, which Podman leaves to systemd."""
    while not stop.wait(2):
        for name, state in states().items():
            if state["Running"] and state["Health"]["Status"] != "healthy":
                api(f"containers/{name}/healthcheck")


@contextmanager
def engine() -> Iterator[None]:
    """Build the images and serve Docker's API, with the calling thread in the namespace."""
    CACHE.mkdir(parents=True, exist_ok=True)
    _RUN.mkdir(exist_ok=True)
    with ExitStack() as cleanup:
        lock = cleanup.enter_context((CACHE / "lock").open("w"))
        fcntl.flock(lock, fcntl.LOCK_EX)  # the test files may run in parallel
        (CACHE / "containers.conf").write_text(_CONTAINERS_CONF)
        (CACHE / "storage.conf").write_text(_STORAGE_CONF)
        for context in _CONTEXTS.values():
            _downloads(context)
        cleanup.enter_context(private_network())
        for image, context in _CONTEXTS.items():
            build(image, context)
        SOCKET.unlink(missing_ok=True)
        service = subprocess.Popen(
            ["podman", "system", "service", "--time=0", ENVIRONMENT["DOCKER_HOST"]],
            env={**os.environ, **ENVIRONMENT},
        )
        cleanup.callback(service.wait)
        cleanup.callback(service.terminate)
        wait_for("Podman's socket", SOCKET.exists)
        cleanup.callback(remove_containers)
        stop = threading.Event()
        checker = threading.Thread(target=_run_health_checks, args=(stop,))
        checker.start()
        cleanup.callback(checker.join)
        cleanup.callback(stop.set)
        yield
