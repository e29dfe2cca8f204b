"""The samples ``instance`` and ``managed``: a home with one frozen instance that has a user.

The first has a single broker. The second has the managed profile, three brokers and ZooKeeper.
"""

import os
import signal
import sys
from pathlib import Path

from kavka.management.instances.home import Home
from kavka.management.instances.process import find
from tests.support.broker_process import wait_for
from tests.upgrade import checks, sample
from tests.upgrade.release import Release

NAME = "orders"
OWNER, PASSWORD = "alice", "Kept-for-20-years"


def owner(home: Path) -> dict[str, str]:
    """Return the client settings of the instance's first user."""
    instance = Home(home).folder(NAME).read()
    first = instance.nodes[0]
    return {
        "bootstrap.servers": f"{instance.host_of(first)}:{first.clients}",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(home / NAME / "certs/ca.crt"),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": OWNER,
        "sasl.password": PASSWORD,
    }


# The ports are fixed, because the instance stores them.
def record_single(release: Release, home: Path) -> None:
    _record(release, home, 1, "--port 31000")


def record_managed(release: Release, home: Path) -> None:
    _record(release, home, 3, "--port 31503 --profile managed")


def _record(release: Release, home: Path, brokers: int, options: str) -> None:
    password = release.source / "password"
    password.write_text(PASSWORD)
    settings = sample.SETTINGS | sample.SHARE_SETTINGS | sample.FAST_CLEANER
    if brokers > 1:
        settings |= sample.SESSIONS
    options += f" --brokers {brokers} --user {OWNER} --password-file {password}"
    options += "".join(f" --set {name}={value}" for name, value in settings.items())
    try:
        release.run(f"instance create {NAME} --home {home} {options}")
        sample.fill(owner(home), release.format)
        checks.await_replicas(owner(home), brokers)
    finally:
        release.run(f"instance freeze {NAME} --home {home}")
        _end_supervisor(home / NAME / "supervisor.pid")
    unit = home / NAME / f"kavka-{NAME}.service"
    unit.write_text(unit.read_text().replace(sys.executable, "/opt/kavka/bin/python3"))


def _end_supervisor(pid_file: Path) -> None:
    os.kill(find(pid_file).pid, signal.SIGTERM)
    wait_for("the supervisor's end", lambda: find(pid_file) is None)
