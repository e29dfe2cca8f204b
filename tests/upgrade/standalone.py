"""The sample ``format``: a standalone broker's data directory, one for each storage format."""

import shutil
from pathlib import Path

from tests import encryption
from tests.support.broker_process import BrokerProcess, free_port
from tests.upgrade import archives, sample
from tests.upgrade.release import Release


def settings(storage_format: float, directory: Path) -> dict[str, str]:
    values = {**sample.SETTINGS, **sample.AUTHORIZER, "log.dirs": str(directory / "data")}
    if storage_format >= 2:
        values["log.encryption.enable"] = "true"
        values["log.encryption.key.location"] = str(directory / "sample.keys")
    if storage_format >= 3:
        values |= sample.SHARE_SETTINGS
        values["schema.registry.listener"] = f"127.0.0.1:{free_port()}"
    if storage_format >= 14:  # each directory then lists the other
        values["log.dirs"] += f",{directory / 'second'}"
    return values


def unpack(storage_format: float, directory: Path) -> dict[str, str]:
    """Unpack a sample into ``directory``, and return the settings of a broker for it."""
    archives.unpack(f"format-{storage_format:g}", directory)
    return settings(storage_format, directory)


def record(release: Release, directory: Path) -> None:
    shutil.copyfile(encryption.ONE, directory / "sample.keys")
    (directory / "sample.keys").chmod(0o600)
    values = settings(release.format, directory) | sample.FAST_CLEANER
    broker = BrokerProcess(directory / "data", values)
    with release.running(broker):
        sample.fill({"bootstrap.servers": broker.bootstrap}, release.format)
        if release.format >= 3:
            sample.fill_registry(sample.registry(values))
