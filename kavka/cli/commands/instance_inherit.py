"""The copying of per-broker dynamic settings to a new broker, before the broker's first start.

The settings cover uploaded certificates, external listeners and the principals allowed on a
listener. They are written directly to the metadata store, which the broker reads at startup. An
AlterConfigs request would come too late, because the broker would already be accepting clients. The
properties file is not suitable either, because a setting in that file would stay in effect after a
user removes the setting in the console.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path

import click

from kavka.broker.cluster.zookeeper import open_store
from kavka.broker.inheritance import listener_base
from kavka.config import allowed_users
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.load import load
from kavka.config.volumes import is_uploaded
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.store.base import StoreError
from kavka.runtime import paths
from kavka.runtime.clock import SystemClock
from kavka.security.tls.staging import copy_upload
from kavka.storage.directories.meta import META_PROPERTIES


def inherit(first: Path, new: Path, listeners: Mapping[str, str]) -> None:
    """Copy the dynamic settings of an existing broker to a new broker.

    ``first`` and ``new`` are their properties files. The new broker also gets the settings in
    ``listeners``. Neither broker has to be running. Raises ClickException.
    """
    try:
        asyncio.run(_copy_settings(first, new, listeners))
    except (StoreError, OSError) as error:
        message = f"Cannot copy the settings of {first.stem} to {new.stem}: {error}"
        raise click.ClickException(message) from None


async def _copy_settings(first: Path, new: Path, listeners: Mapping[str, str]) -> None:
    first_config, new_config = load(str(first), {}, ()), load(str(new), {}, ())
    new_id = new_config.get_int("broker.id")
    # A broker that has started has taken the cluster's lists, which can differ from the first's.
    with_users = not paths.exists(Path(new_config.log_dirs[0], META_PROPERTIES))

    def change(own: dict[str, str]) -> None:
        # May be left from a scaling that was undone.
        for name in (*_inherited(own, with_users), *LISTENER_SETTINGS):
            own.pop(name, None)
        own.update({**inherited, **listeners})

    store = await open_store(first_config)
    try:
        overrides = OverrideStore(store, SystemClock())
        stored = await overrides.read("brokers", str(first_config.get_int("broker.id")))
        inherited = _inherited(stored, with_users)
        for name, value in inherited.items():
            if is_uploaded(value):
                inherited[name] = copy_upload(value, str(new.with_suffix("")))
        await listener_base.record(store, new_id, new_config, listeners)
        await overrides.update("brokers", str(new_id), change)
    finally:
        await store.close()


def _inherited(settings: dict[str, str], with_users: bool) -> dict[str, str]:
    return {
        name: value
        for name, value in settings.items()
        if is_uploaded(value) or (with_users and allowed_users.listener_of(name))
    }
