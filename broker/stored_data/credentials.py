"""Users' SCRAM credentials and delegation tokens. All of them are secrets."""

from collections.abc import AsyncIterator, Mapping
from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec

from kavka.broker.security import user_admin
from kavka.broker.security.token_store import decode_token, encode_token
from kavka.broker.stored_data.items import STEP, fingerprint, kept, stored, unusable
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30018_read_stored_data import DELEGATION_TOKENS, USERS, StoredItem
from kavka.protocol.messages.k30019_restore_stored_data import ItemResult
from kavka.protocol.sasl import scram
from kavka.replication.znodes import BadNode, sanitize
from kavka.runtime.time_slicing import iterate_in_slices

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.connection import Connection
    from kavka.broker.security.tokens import DelegationTokenCache


class Users:
    """The :class:`Kind` of users. A value is a JSON object with a credential for each mechanism."""

    async def read(self, broker: "Broker") -> AsyncIterator[StoredItem]:
        users = await user_admin.read(broker.override_store, ())
        async for name in iterate_in_slices(users, STEP):
            credentials = users[name]
            if isinstance(credentials, KafkaError):
                raise credentials
            rendered = {m.sasl_name: scram.render_credential(c) for m, c in credentials.items()}
            salts = [each.salt for each in credentials.values()]  # a new password has new ones
            yield StoredItem(
                kind=USERS,
                name=name,
                value=msgspec.json.encode(rendered),
                fingerprint=fingerprint(USERS, name, salts),
            )

    def is_secret(self, item: StoredItem) -> bool:
        return True

    async def add(self, broker: "Broker", client: "Connection", item: StoredItem) -> ItemResult:
        credentials = _valid_credentials(item)
        present: dict[str, str] = {}

        def add_if_absent(overrides: dict[str, str]) -> None:
            nonlocal present
            present = _credentials_among(overrides)
            if not present:
                overrides.update(credentials)

        await broker.override_store.update("users", sanitize(item.name), add_if_absent)
        return stored() if present in ({}, credentials) else kept(f"user {item.name}")


def _credentials_among(overrides: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in overrides.items() if key in scram.MECHANISMS}


def _valid_credentials(item: StoredItem) -> dict[str, str]:
    credentials = _credentials_among(msgspec.json.decode(item.value or b"", type=dict[str, str]))
    if not item.name or not credentials:
        raise ValueError("it has no name or no credential")
    for key, text in credentials.items():
        try:
            scram.parse_credential(scram.MECHANISMS[key], text)
        except scram.ScramError as error:
            raise ValueError(str(error)) from None
    return credentials


class DelegationTokens:
    """The :class:`Kind` of delegation tokens. A value is the token's znode."""

    async def read(self, broker: "Broker") -> AsyncIterator[StoredItem]:
        if (store := broker.authentication.tokens) is None:
            return
        await store.catch_up()
        async for token in iterate_in_slices(list(store.tokens), STEP):
            if store.tokens.usable(token.token_id):
                yield StoredItem(
                    kind=DELEGATION_TOKENS,
                    name=token.token_id,
                    key=_hmac_digest(store.tokens, token.token_id),
                    value=encode_token(token),
                    fingerprint=fingerprint(DELEGATION_TOKENS, token.token_id),
                )

    def is_secret(self, item: StoredItem) -> bool:
        return True

    async def add(self, broker: "Broker", client: "Connection", item: StoredItem) -> ItemResult:
        try:
            token = decode_token("The value", item.value or b"")
        except BadNode as error:
            raise ValueError(str(error)) from None
        what = f"delegation token {token.token_id} of {token.owner}"
        store = broker.authentication.tokens
        if store is None or _hmac_digest(store.tokens, token.token_id) != item.key:
            return unusable(f"{what} (it needs the old delegation.token.master.key)")
        if token.expiry_ms < broker.clock.wall_ms():
            return unusable(f"{what} (expired)")
        if token.token_id not in store.tokens:
            await store.put(token)
        return stored()


def _hmac_digest(tokens: "DelegationTokenCache", token_id: str) -> str:
    return sha256(tokens.hmac_of(token_id)).hexdigest()
