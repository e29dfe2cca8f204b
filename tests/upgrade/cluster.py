"""The sample ``cluster``: ZooKeeper's data and the directories of its three brokers.

Beside the usual content, it has rules that an operator has set while the brokers ran: a default of
all brokers, a listener's users, denied addresses, public addresses and an uploaded certificate.
"""

import os
import shutil
from pathlib import Path

from tests.support.ruled_machines import USERS, Machine
from tests.support.tls_broker import generate, values
from tests.support.zookeeper import ZooKeeper, running_zookeeper
from tests.upgrade import checks, sample
from tests.upgrade.release import Release

IDS = (1, 2, 3)
ADMITTED = ("alice", sample.USER, "carol")
_FIRST_PORT = 30_000  # the ports are fixed, because the stored rules name them
_CERTIFICATES = ("configured", "uploaded")
_USED_FILES = {"ca.crt", "server.keystore.jks", "server.tls.properties", "server.truststore.jks"}


def machine(broker_id: int, zookeeper: ZooKeeper, directory: Path) -> Machine:
    """Return a broker with the settings of its file."""
    settings = {
        **sample.SETTINGS,
        **sample.SHARE_SETTINGS,
        **sample.AUTHORIZER,
        **sample.SESSIONS,
        **values(directory / "configured/server.tls.properties"),
        "super.users": ";".join(f"User:{name}" for name in ("ANONYMOUS", *USERS)),
        "zookeeper.connect": f"{zookeeper.address}/kafka",
        "default.replication.factor": "3",
    }
    first = _FIRST_PORT + 10 * broker_id
    created = Machine(directory, broker_id, settings)
    created.ports = {name: port for port, name in enumerate(created.ports, first)}
    return created.listen("PLAINTEXT", "PARTNERS", "SSL", "OLD")


def record(release: Release, directory: Path) -> None:
    for name in _CERTIFICATES:
        generate(directory / name, "--host=127.0.0.1", "--days=36500")
    authorities = directory / "authorities.crt"
    authorities.write_text("".join((directory / n / "ca.crt").read_text() for n in _CERTIFICATES))
    os.environ["KAVKA_CA_FILE"] = str(authorities)
    with running_zookeeper(directory / "zookeeper") as zookeeper:
        machines = [machine(each, zookeeper, directory) for each in IDS]
        for each in machines:
            del each.settings["authorizer.class.name"]  # with it, the console requires a login
        with release.running(*machines):
            _set_rules(release, machines, directory / "uploaded")
        machines = [machine(each, zookeeper, directory) for each in IDS]
        for each in machines:
            each.settings |= sample.FAST_CLEANER
        with release.running(*machines):
            address = {"bootstrap.servers": machines[0].bootstrap}
            sample.fill(address, release.format)
            checks.await_replicas(address, len(IDS))
    (zookeeper.directory / "zoo.cfg").unlink()
    authorities.unlink()
    for name in _CERTIFICATES:
        _delete_unused(directory / name)


def _delete_unused(certificates: Path) -> None:
    shutil.rmtree(certificates / "clients")
    for path in certificates.iterdir():
        if path.name not in _USED_FILES:
            path.unlink()


def _set_rules(release: Release, machines: list[Machine], upload: Path) -> None:
    release.run(
        "configs alter --entity-type brokers --entity-default --add-config log.retention.ms=-1 "
        f"--bootstrap-server {machines[0].bootstrap}"
    )
    password = upload / "password"
    password.write_text(values(upload / "server.tls.properties")["ssl.keystore.password"])
    for line in (
        f"listeners users PARTNERS {' '.join(ADMITTED)}",
        "listeners sources OLD --allow 0.0.0.0/0 --deny 127.0.0.0/8",
        f"certs replace --key-store {upload}/server.keystore.jks --password-file {password}",
        f"listeners public {' '.join(map(Machine.public_addresses, machines))}",
    ):
        release.run(f"{line} --console {machines[0].console}")
