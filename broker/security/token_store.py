"""Storage of delegation tokens in the metadata store, in Kafka's format (KIP-48).

``/delegation_token/tokens/<id>`` holds a token's owner, renewers and timestamps. Every change
creates a notification under ``/delegation_token/token_changes``. The controller removes expired
tokens.
"""

import asyncio
import binascii
import contextlib
import json
from collections.abc import Callable
from typing import Final

from kavka.broker.security.tokens import DelegationToken, DelegationTokenCache, Principal, principal
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import (
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
    SetData,
    StoreError,
)
from kavka.replication.store.notifications import ChangeNotificationListener
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.store.sizes import check_child_limit
from kavka.replication.store.sync import sync
from kavka.replication.znodes import BadNode, desanitize, sanitize
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.time_slicing import map_in_batches

log = get_logger("kavka.security")

ROOT: Final = "/delegation_token"
TOKENS: Final = f"{ROOT}/tokens"
CHANGES: Final = f"{ROOT}/token_changes"
_CHANGE_PREFIX: Final = "token_change_"
_ID_BYTES: Final = 16
_OWN_TOKENS: Final = 1  # znode format version if the requester is the owner
_TOKENS_FOR_OTHERS: Final = 3  # znode format version otherwise (KIP-373)


class DelegationTokenStore:
    """The component that stores delegation tokens and keeps the cache ``tokens`` up to date."""

    def __init__(
        self,
        tokens: DelegationTokenCache,
        store: MetadataStore,
        clock: Clock,
        random_bytes: Callable[[int], bytes],
        *,
        is_controller: Callable[[], bool],
        check_interval: float,
    ) -> None:
        """Create the store. ``check_interval`` is the seconds between checks for expired tokens."""
        self.tokens = tokens
        self._store = SessionRetryingStore(store)
        self._random_bytes = random_bytes
        self._is_controller = is_controller
        self._check_interval = check_interval
        self._sweeper: asyncio.Task[None] | None = None
        self._changes = ChangeNotificationListener(
            store, clock, CHANGES, _CHANGE_PREFIX, self._on_notification, self._load
        )

    async def start(self) -> None:
        """Create Kafka's paths if they are missing, load all tokens, and watch for changes.

        Raises StoreError.
        """
        for path in (ROOT, TOKENS, CHANGES):
            with contextlib.suppress(NodeExists):
                await self._store.create(path)
        await self._changes.start()
        await self._load()
        self._sweeper = start_restarting(self._sweep)

    async def stop(self) -> None:
        """Stop watching for changes and removing expired tokens."""
        if self._sweeper is not None:
            self._sweeper.cancel()
            await asyncio.gather(self._sweeper, return_exceptions=True)
        await self._changes.stop()

    async def settled(self) -> None:
        """Wait until the notifications received so far have been applied."""
        await self._changes.settled()

    async def catch_up(self) -> None:
        """Bring ``tokens`` up to date, so that a write can select from it. Raises KafkaError."""
        try:
            async with store_timeout():
                await self._changes.catch_up()
        except StoreError as error:
            raise store_failure(error) from error

    def new_id(self) -> str:
        """Return a new random token id."""
        text = binascii.b2a_base64(self._random_bytes(_ID_BYTES), newline=False).decode()
        return text.rstrip("=").replace("+", "-").replace("/", "_")

    async def put(self, token: DelegationToken) -> None:
        """Store a new or changed token. Raises KafkaError."""
        path, body = f"{TOKENS}/{token.token_id}", encode_token(token)
        if token.token_id not in self.tokens:
            await self._write(Create(path, body), token.token_id)
        elif not await self._write(SetData(path, body), token.token_id):
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_NOT_FOUND)  # it has just been revoked
        self.tokens.replace(token.token_id, token)

    async def remove(self, token: DelegationToken) -> None:
        """Remove a token, so that it can no longer authenticate. Raises KafkaError."""
        await self._write(Delete(f"{TOKENS}/{token.token_id}"), token.token_id)
        self.tokens.replace(token.token_id, None)
        log.info("Removed delegation token token=%s owner=%s", token.token_id, token.owner)

    async def _write(self, operation: Operation, token_id: str) -> bool:
        """Write a znode and its change notification atomically.

        Returns False if the znode is unexpectedly missing or already exists.
        """
        announcement = self._changes.notification(token_id.encode())
        try:
            async with store_timeout():
                if isinstance(operation, Create):
                    await check_child_limit(self._store, operation.path)
                await self._store.multi([operation, announcement])
        except MultiFailed as failure:
            if failure.index == 0 and isinstance(failure.error, (NoNode, NodeExists)):
                return False
            raise store_failure(failure.error) from failure
        except StoreError as error:
            raise store_failure(error) from error
        return True

    # -- change notifications -------------------------------------------------------------------

    async def _load(self) -> None:
        known = [token.token_id for token in self.tokens]
        stored = await self._store.children(TOKENS)
        await map_in_batches(self._refresh, [*dict.fromkeys((*stored, *known))])

    async def _on_notification(self, path: str, data: bytes) -> None:
        await self._refresh(data.decode("utf-8", "replace"))

    async def _refresh(self, token_id: str) -> None:
        path = f"{TOKENS}/{token_id}"
        try:
            data, _ = await self._store.get(path)
            self.tokens.replace(token_id, decode_token(path, data))
        except NoNode:
            self.tokens.replace(token_id, None)
        except BadNode as error:
            log.error("Ignored an invalid delegation token error=%s", error)
            self.tokens.replace(token_id, None)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(self._check_interval)
            if self._is_controller():
                await self.remove_expired()

    async def remove_expired(self) -> None:
        """Remove the expired tokens."""
        if not self.tokens.expired_tokens():
            return
        try:
            await sync(self._store, TOKENS)  # another broker may have renewed one
            await self.catch_up()
            for token in self.tokens.expired_tokens():
                await self.remove(token)
        except (KafkaError, StoreError) as error:
            log.warning("Failed to remove an expired delegation token: %s", error)


# -- znode format -------------------------------------------------------------------------------


def encode_token(token: DelegationToken) -> bytes:
    own = token.requester == token.owner
    body: dict[str, object] = {
        "version": _OWN_TOKENS if own else _TOKENS_FOR_OTHERS,
        "owner": sanitize(str(token.owner)),
        "renewers": [sanitize(str(renewer)) for renewer in token.renewers],
        "issueTimestamp": token.issue_ms,
        "maxTimestamp": token.max_ms,
        "expiryTimestamp": token.expiry_ms,
        "tokenId": token.token_id,
    }
    if not own:
        body["tokenRequester"] = sanitize(str(token.requester))
    return json.dumps(body, separators=(",", ":")).encode()


def decode_token(path: str, data: bytes) -> DelegationToken:
    """Decode a token's znode. Raises BadNode."""

    def named(text: str) -> Principal:
        return principal(desanitize(text) or "")

    try:
        body = json.loads(data)
        owner = named(body["owner"])
        return DelegationToken(
            str(body["tokenId"]),
            owner,
            named(body["tokenRequester"]) if "tokenRequester" in body else owner,
            tuple(map(named, body["renewers"])),
            int(body["issueTimestamp"]),
            int(body["expiryTimestamp"]),
            int(body["maxTimestamp"]),
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise BadNode(f"{path} does not describe a delegation token: {error!r}") from None
