"""The broker gets time, randomness, files and threads only through its ``World``."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("broker", "replication", "storage")

SYSTEM_CALLS = (
    "time.", "datetime.datetime.now", "datetime.datetime.utcnow",
    "random.", "secrets.", "uuid.", "os.urandom",
    "open", "os.open", "os.stat", "os.listdir", "os.unlink", "os.mkdir", "os.replace",
    "pathlib.Path", "tempfile.", "shutil.", "subprocess.Popen", "threading.Thread",
    "socket.socket", "socket.create_connection", "os.sendfile",
)  # fmt: skip
"""Calls that access the operating system. A trailing dot matches a whole module."""

CONVERSIONS = ("uuid.UUID", "time.strftime", "time.localtime", "time.gmtime")

EXCEPTIONS = {
    "broker/embed.py": "starts a broker, as `kavka serve` does",
    "broker/controlled_time.py": "is the event loop of a broker in a test's process",
    "broker/observer.py": "reports to the process of a sweep, and only during one",
    "broker/produce/walk_compiler.py": "starts the compiler, and only in `kavka serve`",
    "broker/world.py": "defines the real environment",
    "broker/logging/watchdog.py": "measures the process in real time",
    "broker/cluster/stall_marker.py": "signals to systemd, and only with a real ZooKeeper",
    "broker/console_host/": "starts and talks to the management process",
    "broker/requests/conversions.py": "sleeps to release the GIL, if the World's clock has moved",
    "broker/statistics/counters.py": "measures the process in real time",
    "broker/statistics/machine.py": "reports host metrics",
    "broker/security/": "needs real randomness for secrets, and reads certificate files",
    "replication/store/zookeeper_handler.py": "a World may open a ZooKeeper store",
    "replication/store/local.py": "a World may open an SQLite store",
    "storage/memory_fs.py": "is a test disk with its own timestamps",
    "storage/compaction/": "compacts in a helper process, on the real disk",
    "storage/directories/mounts.py": "is the default of World.mount_id",
    "storage/encryption/": "needs real randomness for keys and nonces",
    "storage/fs.py": "is the real disk",
}
"""The modules that may make such calls, each with the reason."""


def system_calls(source: str) -> Iterator[str]:
    """Yield the full name and line of each call that accesses the operating system."""
    nodes = list(ast.walk(ast.parse(source)))
    names: dict[str, str] = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            names.update({each.asname or each.name: each.name for each in node.names})
        elif isinstance(node, ast.ImportFrom) and not node.level:
            names.update(
                {each.asname or each.name: f"{node.module}.{each.name}" for each in node.names}
            )
    for node in nodes:
        if not isinstance(node, ast.Call):
            continue
        path, called = [], node.func
        while isinstance(called, ast.Attribute):
            path.append(called.attr)
            called = called.value
        if not isinstance(called, ast.Name) or (path and called.id not in names):
            continue
        name = ".".join([names.get(called.id, called.id), *reversed(path)])
        if name not in CONVERSIONS and any(
            name == one or (one.endswith(".") and name.startswith(one)) for one in SYSTEM_CALLS
        ):
            yield f"{name} in line {node.lineno}"


def test_system_calls_are_detected() -> None:
    source = (
        "import os\nfrom time import monotonic as now\nnow(); os.urandom(3); open('x'); x.open()"
    )
    assert [each.partition(" ")[0] for each in system_calls(source)] == [
        "time.monotonic",
        "os.urandom",
        "open",
    ]


@pytest.mark.parametrize("package", PACKAGES)
def test_only_listed_modules_access_the_system(package: str) -> None:
    found = {}
    for path in sorted((ROOT / package).rglob("*.py")):
        name = str(path.relative_to(ROOT))
        if name.startswith(tuple(EXCEPTIONS)):
            continue
        if calls := list(system_calls(path.read_text())):
            found[name] = calls
    assert not found, "take it from the World (broker/world.py), or name the reason in this test"


def test_every_listed_exception_is_needed() -> None:
    for name in EXCEPTIONS:
        paths = (ROOT / name).rglob("*.py") if name.endswith("/") else [ROOT / name]
        assert any(any(system_calls(path.read_text())) for path in paths), name
