"""The settings that a machine's further broker takes from its first one when it joins.

They share the machine's addresses and files, so these are the listeners with their security
settings, and encryption at rest.
"""

import asyncio
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from kavka.config import allowed_users
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import LISTENER_SETTINGS, entries_by_name
from kavka.config.options import SECURITY_PREFIXES
from kavka.config.volumes import SIBLINGS_DIRECTORY, is_uploaded
from kavka.replication.stale_disks.rollback import stored_cluster_id
from kavka.replication.store.base import MetadataStore
from kavka.runtime.addresses import split_port
from kavka.runtime.loggers import get_logger
from kavka.storage.directories.meta import LogDirectoryError, Meta, read_meta
from kavka.storage.fs import FileSystem

log = get_logger("kavka.configs")

_ADDRESSES: Final = ("listeners", "advertised.listeners")
_PORT_MAX: Final = 65_535
_POLL_SECONDS: Final = 0.05


async def first_broker(
    config: BrokerConfig, fs: FileSystem, store: MetadataStore, *, wait: bool
) -> int | None:
    """Return the id of the machine's first broker, or None if this is not a further one.

    With ``wait``, return only when the first broker belongs to the cluster. It may bring the
    metadata of a standalone broker, which needs a ZooKeeper without a cluster. If it cannot start,
    the supervisor stops this broker too. Raises StoreError.
    """
    parents = [os.path.dirname(each) for each in config.log_dirs]
    if any(os.path.basename(each) != SIBLINGS_DIRECTORY for each in parents):
        return None
    if wait:
        log.info("Waiting for the machine's first broker to join the cluster")
    while True:
        found = await asyncio.to_thread(_read_owners, fs, [*map(os.path.dirname, parents)])
        cluster_id = await stored_cluster_id(store)
        for meta in found:
            if cluster_id is not None and meta.cluster_id == cluster_id:
                return meta.broker_id
        if not wait:
            return None
        await asyncio.sleep(_POLL_SECONDS)


def _read_owners(fs: FileSystem, directories: Collection[str]) -> list[Meta]:
    found = []
    for directory in directories:
        with suppress(OSError, LogDirectoryError):  # the first broker reports it
            if meta := read_meta(fs, directory):
                found.append(meta)
    return found


def security_settings(first: Mapping[str, str], directory: str) -> dict[str, str]:
    """Return the ``first`` broker's security settings, with its uploads copied to ``directory``.

    *Blocks*. Raises OSError.
    """
    settings = {}
    for name, value in first.items():
        if not name.startswith(SECURITY_PREFIXES) or allowed_users.listener_of(name):
            continue
        settings[name] = value
        if is_uploaded(value):
            from kavka.security.tls.staging import copy_upload  # imports the TLS libraries

            settings[name] = copy_upload(value, directory)
    return settings


def shift_listeners(first: Mapping[str, str], offset: int) -> dict[str, str]:
    """Return the listener settings among ``first``, with ``offset`` added to each port."""
    settings = {name: first[name] for name in LISTENER_SETTINGS if name in first}
    for name in settings.keys() & _ADDRESSES:
        entries = entries_by_name(settings[name]).values()
        settings[name] = ",".join(_shifted(entry, offset) for entry in entries)
    return settings


def _shifted(entry: str, offset: int) -> str:
    port = _port(entry)
    name_and_host, _ = split_port(entry)
    return f"{name_and_host}:{port + offset}" if port else entry


def _port(entry: str) -> int:
    _, port = split_port(entry)
    return int(port) if port.isdecimal() else 0


def without_unusable(
    settings: Mapping[str, str], others: Collection[Mapping[str, str]]
) -> dict[str, str]:
    """Leave out the listeners whose derived address is invalid, or advertised by ``others``.

    Such an address would keep the whole machine from starting.
    """
    taken = {entry for each in others for entry in _advertised(each).values()}
    unusable = set()
    for listener, entry in _advertised(settings).items():
        is_complete = "://:" not in entry and _port(entry) != 0
        if (is_complete and entry in taken) or _port(entry) > _PORT_MAX:
            unusable.add(listener)
            log.error(
                "Left out a listener of the machine's first broker, because its address is taken "
                "or invalid. Give this broker another with kavka listeners address=%s",
                entry,
            )
    usable = dict(settings)
    for name in settings.keys() & _ADDRESSES:
        entries = entries_by_name(settings[name])
        usable[name] = ",".join(entries[each] for each in entries if each not in unusable)
    return usable


def _advertised(settings: Mapping[str, str]) -> dict[str, str]:
    return entries_by_name(settings.get("advertised.listeners", ""))
