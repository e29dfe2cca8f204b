"""The access rules that a further broker shares with its machine's first broker.

While both have the same dynamic value, the further broker follows the first one's changes.
Otherwise a login that it took when it joined would outlive its revocation. The shared values are
stored, so that a change also reaches a broker that was down.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kavka.broker.security import stored_secrets
from kavka.config.broker import BrokerConfig
from kavka.config.options import base_name
from kavka.config.volumes import is_uploaded
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NodeExists, NoNode

_PARENT: Final = f"{znodes.MANAGEMENT}/shared-rules"  # as private as the brokers' own settings
_RULES: Final = ("sasl.", "source.", "ssl.client.auth", "ssl.principal.", "ssl.truststore.")


def follow(
    config: BrokerConfig,
    own: Mapping[str, str],
    first: Mapping[str, str],
    shared: Mapping[str, str],
) -> tuple[dict[str, str], dict[str, str]]:
    """Return ``own`` with the changes of the ``shared`` rules, and those shared now. *Blocks*."""
    ours, theirs, before = (_decrypted(config, each) for each in (own, first, shared))
    updated = dict(own)
    now_shared = {}
    for name, value in ours.items():
        is_rule = (base_name(name) or name).startswith(_RULES)
        # An upload is a file of one broker, and its task updates all brokers.
        if not is_rule or is_uploaded(first.get(name, "")):
            continue
        if value not in (theirs.get(name), before.get(name)):
            continue
        if name not in first:
            del updated[name]
            continue
        now_shared[name] = first[name]
        if value != theirs[name]:
            updated[name] = first[name]
    return updated, now_shared


def _decrypted(config: BrokerConfig, stored: Mapping[str, str]) -> dict[str, str]:
    """Return values that can be compared. Each encryption of a secret has another salt."""
    decrypted, _ = stored_secrets.decrypt_secrets(config, stored)
    return {**stored, **decrypted}


async def read(store: MetadataStore, broker_id: int) -> dict[str, str]:
    """Return the rules that a broker shared when it last looked. Raises StoreError."""
    path = f"{_PARENT}/{broker_id}"
    try:
        data, _ = await store.get(path)
        return znodes.decode_config(path, data)
    except NoNode, znodes.BadNode:
        return {}


async def write(store: MetadataStore, broker_id: int, shared: Mapping[str, str]) -> None:
    """Store the rules that a broker shares. Raises StoreError."""
    path = f"{_PARENT}/{broker_id}"
    for each in (znodes.MANAGEMENT, _PARENT, path):
        with suppress(NodeExists):
            await store.create(each)
    await store.set(path, znodes.encode_config(shared))
