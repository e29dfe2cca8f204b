"""Migration of a standalone broker's metadata to a cluster's store."""

import asyncio
from pathlib import Path

import pytest

from kavka.broker.cluster.standalone_migration import migrate_metadata
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, SessionExpired, StoreUnavailable
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import ManualClock

CLOCK = ManualClock()
TOPIC = "/brokers/topics/changes"


async def fill(path: Path) -> None:
    store = await LocalStore.open(str(path), CLOCK)
    for parent in ("/cluster", "/brokers", "/brokers/ids", "/brokers/topics", "/config"):
        await store.create(parent)
    for node, data in (
        (znodes.CLUSTER_ID, b"ours"),
        (znodes.BROKER_SEQUENCE, b""),
        (TOPIC, b"a topic"),
        (f"{TOPIC}/partitions", b""),
        (znodes.CONFIG_CHANGES, b""),
        (f"{znodes.CONFIG_CHANGES}/config_change_0000000007", b"old news"),
    ):
        await store.create(node, data)
    await store.set(znodes.BROKER_SEQUENCE, b"")
    await store.close()


def migrate(tmp_path: Path, *before: tuple[str, bytes]) -> tuple[dict[str, bytes], bool]:
    """Migrate, and return the target's contents and whether the source file was renamed."""
    path = tmp_path / "metadata.db"

    async def whole() -> dict[str, bytes]:
        await fill(path)
        target = await LocalStore.open(str(tmp_path / "cluster.db"), CLOCK)
        try:
            for node, data in before:
                await target.create(node, data, ephemeral=data == b"of this session")
            await migrate_metadata(path, target, CLOCK)
            return {node: data async for node, data in below(target, "/")}
        finally:
            await target.close()

    found = asyncio.run(whole())
    return found, not path.exists() and path.with_suffix(".db.moved").exists()


async def below(store: MetadataStore, parent: str):
    for name in await store.children(parent):
        path = f"{parent.rstrip('/')}/{name}"
        data, stat = await store.get(path)
        yield path, data if path != znodes.BROKER_SEQUENCE else b"%d" % stat.version
        async for each in below(store, path):
            yield each


@pytest.mark.parametrize("before", [(), (("/brokers", b"interrupted"), ("/config", b""))])
def test_everything_but_notifications_is_migrated(
    tmp_path: Path, before: tuple[tuple[str, bytes], ...]
) -> None:
    assert migrate(tmp_path, *before) == (
        {
            **dict.fromkeys(("/cluster", "/brokers", "/config", "/brokers/ids"), b""),
            "/brokers/topics": b"",
            znodes.CLUSTER_ID: b"ours",
            znodes.BROKER_SEQUENCE: b"1",
            TOPIC: b"a topic",
            f"{TOPIC}/partitions": b"",
            znodes.CONFIG_CHANGES: b"",
        },
        True,
    )


def test_an_existing_cluster_is_not_modified(tmp_path: Path) -> None:
    theirs = (("/cluster", b""), (znodes.CLUSTER_ID, b"theirs"))
    assert migrate(tmp_path, *theirs) == (dict(theirs), False)


def test_an_already_migrated_file_is_renamed(tmp_path: Path) -> None:
    ours = (("/cluster", b""), (znodes.CLUSTER_ID, b"ours"))
    assert migrate(tmp_path, *ours) == (dict(ours), True)


def test_concurrent_migrations_exclude_each_other(tmp_path: Path) -> None:
    with pytest.raises(StoreUnavailable, match="another broker"):
        migrate(tmp_path, ("/kavka-moving-in", b""))
    assert (tmp_path / "metadata.db").exists()


def test_a_lost_response_for_the_lock_does_not_block_migration(tmp_path: Path) -> None:
    found, is_aside = migrate(tmp_path, ("/kavka-moving-in", b"of this session"))
    assert is_aside and TOPIC in found and "/kavka-moving-in" not in found


def test_a_cluster_created_just_before_the_lock_is_not_modified(tmp_path, monkeypatch) -> None:
    create = LocalStore.create

    async def outrun(store, path, *rest, **options):
        if path == "/kavka-moving-in":
            await create(store, znodes.CLUSTER_ID, b"theirs")
        return await create(store, path, *rest, **options)

    monkeypatch.setattr(LocalStore, "create", outrun)
    found, is_aside = migrate(tmp_path, ("/cluster", b""))
    assert not is_aside and found == {"/cluster": b"", znodes.CLUSTER_ID: b"theirs"}


def test_migration_survives_session_expiry(tmp_path, monkeypatch) -> None:
    delete, failures = LocalStore.delete, [SessionExpired("the session has expired")]

    async def expiring(store, *arguments):
        await delete(store, *arguments)
        if failures:
            raise failures.pop()

    monkeypatch.setattr(LocalStore, "delete", expiring)
    found, is_aside = migrate(tmp_path)
    assert is_aside and TOPIC in found and not failures
