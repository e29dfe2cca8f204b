"""Loading encryption keys at startup, and rotating them at runtime."""

import asyncio
import shutil
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.protocol.topics import TopicPartition
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.encryption.keys import LOCATION
from kavka.storage.encryption.source import KeySource, load
from kavka.storage.log.log import Log
from kavka.storage.manager import LogManager
from tests.encryption import ONE, TWO
from tests.support.logs import append, read_values
from tests.unit.storage.manager_support import Disks

TP = TopicPartition("orders", 0)
NEWEST_OF = {path: load(KeySource(LOCATION, path))[-1].id for path in (ONE, TWO)}


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    """A key file that holds only the newest key of ONE."""
    path = tmp_path / "keys"
    path.write_text(Path(ONE).read_text().splitlines()[-1])
    return path


@pytest.fixture
def disks(tmp_path: Path, keys: Path) -> Disks:
    return Disks(tmp_path, **{LOCATION: str(keys), "log.encryption.enable": "true"})


def log_of(manager: LogManager, disks: Disks) -> Log:
    return manager.get_or_create(TP, disks.topic())


async def _write(manager: LogManager, disks: Disks) -> None:
    append(log_of(manager, disks), "secret")


def written(disks: Disks) -> Disks:
    """Return log directories that hold an encrypted record."""
    disks.run(lambda manager: _write(manager, disks))
    return disks


def set_to(disks: Disks, **settings: str) -> None:
    """Change the settings for the next startup."""
    static = {"log.dirs": ",".join(disks.paths)}
    disks.config = BrokerConfig({**static, **{k.replace("_", "."): v for k, v in settings.items()}})


def snapshot(disks: Disks) -> dict[str, bytes]:
    files = (path for path in Path(disks.paths[0]).rglob("*") if path.is_file())
    return {str(path): path.read_bytes() for path in files if path.name != ".lock"}


def test_startup_without_the_key_fails_and_changes_nothing(disks: Disks, keys: Path) -> None:
    before = snapshot(written(disks))
    key_id = NEWEST_OF[ONE].hex()
    other = keys.with_name("others")
    other.write_text(Path(TWO).read_text().splitlines()[-1])
    for settings in (
        {},
        {"log.encryption.enable": "true"},
        {"log.encryption.key.location": str(other)},
    ):
        set_to(disks, **settings)
        with pytest.raises(LogDirectoryError) as caught:
            disks.run()
        assert f"encrypted with key {key_id}, which is missing" in str(caught.value)
        assert LOCATION in str(caught.value)
        assert "orders-0/00000000000000000000.log" in str(caught.value)
        assert snapshot(disks) == before


def test_an_unreadable_key_prevents_startup(disks: Disks, keys: Path) -> None:
    before = snapshot(written(disks))
    keys.unlink()
    with pytest.raises(ConfigError, match="cannot be read"):
        disks.run()
    assert snapshot(disks) == before


def test_encryption_needs_a_key(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"log.encryption.enable needs a key: set {LOCATION}"):
        Disks(tmp_path, **{"log.encryption.enable": "true"}).run()


def test_meta_properties_locks_out_brokers_without_encryption_support(
    disks: Disks, keys: Path
) -> None:
    """``meta.properties`` has its own version for as long as any record may be encrypted."""
    written(disks)
    meta = Path(disks.paths[0]) / "meta.properties"
    assert "version=2\n" in meta.read_text()
    assert f"encryption.keys={NEWEST_OF[ONE].hex()}\n" in meta.read_text()
    shutil.rmtree(Path(disks.paths[0]) / "orders-0")
    set_to(disks)
    disks.run()
    assert "version=0\n" in meta.read_text()
    assert "encryption" not in meta.read_text()


def test_keys_are_rotated_at_runtime(disks: Disks, keys: Path) -> None:
    async def replace(manager: LogManager) -> None:
        log = log_of(manager, disks)
        append(log, "old")
        keys.write_text(Path(TWO).read_text())
        disks.config.set_dynamic_broker({LOCATION: str(keys)})  # same value; triggers a reload
        while manager.key_manager.keys.newest.id != NEWEST_OF[TWO]:
            await asyncio.sleep(0.001)
        append(log, "new")
        assert [each.key_id for each in log.segments] == [NEWEST_OF[ONE], NEWEST_OF[TWO]]
        assert read_values(log) == {0: "old", 1: "new"}

    disks.run(replace, stop=False)
    meta = (Path(disks.paths[0]) / "meta.properties").read_text()
    assert NEWEST_OF[ONE].hex() in meta and NEWEST_OF[TWO].hex() in meta

    async def read(manager: LogManager) -> None:
        assert read_values(log_of(manager, disks)) == {0: "old", 1: "new"}

    disks.run(read)


def test_invalid_or_prematurely_removed_keys_are_logged(
    disks: Disks, keys: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def replace(manager: LogManager) -> None:
        log = log_of(manager, disks)
        append(log, "old")
        log.flush()
        for content, message in (
            ("nonsense", "keeping the previous keys"),
            (Path(TWO).read_text().splitlines()[-1], f"with key {NEWEST_OF[ONE].hex()}, which is"),
        ):
            keys.write_text(content)
            disks.config.set_dynamic_broker({LOCATION: str(keys)})
            while message not in caplog.text:
                await asyncio.sleep(0.001)
            append(log, "more")
        assert read_values(log) == {0: "old", 1: "more", 2: "more"}

    disks.run(replace)
    with pytest.raises(LogDirectoryError, match="which is missing"):
        disks.run()


def test_invalid_key_settings_are_rejected_before_they_are_stored(
    tmp_path: Path, keys: Path
) -> None:
    disks = Disks(tmp_path)

    async def prepare(manager: LogManager) -> None:
        key_manager = manager.key_manager

        async def prepare_settings(*, validate_only: bool = False, **settings: str) -> None:
            overrides = {
                f"log.encryption.{name.replace('_', '.')}": settings[name] for name in settings
            }
            await key_manager.prepare(
                disks.config.with_dynamic({}, overrides), validate_only=validate_only
            )

        with pytest.raises(ConfigError, match=f"needs a key: set {LOCATION}"):
            await prepare_settings(enable="true")
        with pytest.raises(ConfigError, match="cannot be read"):
            await prepare_settings(enable="true", key_location=str(tmp_path / "nothing"))
        await prepare_settings(enable="true", key_location=str(keys), validate_only=True)
        assert len(key_manager.keys) == 0
        await prepare_settings(enable="true", key_location=str(keys))
        assert key_manager.keys.newest.id == NEWEST_OF[ONE], "before records need it"

    disks.run(prepare)
