"""Reading a cluster's stored items, and adding those of a backup."""

from collections.abc import Iterable
from contextlib import suppress
from itertools import batched
from typing import Final, NamedTuple

from kavka.client.admin.configs import (
    ConfigResource,
    Setting,
    configured_groups,
    describe_configs,
)
from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient, ResponseLost
from kavka.client.copy.stored import Item
from kavka.client.errors import raise_on_error, unwrap
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30018_read_stored_data import (
    BROKERS,
    CONSOLE,
    GROUPS,
    RESTORES,
    ReadStoredDataRequest,
    ReadStoredDataResponse,
    StoredItem,
)
from kavka.protocol.messages.k30019_restore_stored_data import (
    ITEMS_MAX,
    ItemResult,
    RestoreStoredDataRequest,
    RestoreStoredDataResponse,
)
from kavka.wire_client import BrokerUnavailable

_MARKS: Final = CONSOLE + RESTORES
_ATTEMPTS: Final = 2  # a broker disconnects when it does not know an API, but so may the network
_DYNAMIC: Final = ("DYNAMIC_BROKER_CONFIG", "DYNAMIC_DEFAULT_BROKER_CONFIG", "DYNAMIC_GROUP_CONFIG")


class Reading(NamedTuple):
    """The items of a cluster, and what it says about itself."""

    items: list[Item]
    created_ms: int
    marks: frozenset[str]  # which restores have left
    restricted_principal: str  # the user's, if ACLs apply to it


class StoredAccess:
    """The stored items of one cluster. The methods raise KafkaError and BrokerUnavailable."""

    def __init__(self, client: ClusterClient) -> None:
        self._client = client
        self._node: int | None = None  # the last one that knew the private API

    async def nodes(self) -> list[int]:
        """Return the ids of the running brokers."""
        return sorted(await self._client.brokers())

    async def is_kavka(self) -> bool:
        """Return whether the brokers are Kavka's, without a request that Kafka would log."""
        only = [SCHEMA_REGISTRY_SETTING]
        for name in map(str, await self.nodes()):
            found = await describe_configs(self._client, ConfigResource.BROKER, [name], only=only)
            if not isinstance(result := found[name], KafkaError):
                return any(each.value is not None for each in result)  # Kafka hides unknown ones
            if is_denial(result):
                raise result
        raise KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, "no broker describes its settings")

    async def read(self, *, with_secrets: bool = False) -> Reading | None:
        """Return all items, or None if the brokers are Kafka's or older than Kavka 2.0."""
        if self._node is None and not await self.is_kavka():
            return None
        if (response := await self._read_anywhere(with_secrets)) is None:
            return None
        items = list(map(_from_wire, response.items))
        if with_secrets:
            items = await self._with_other_brokers_secrets(items)
        return Reading(
            [each for each in items if each.kind != _MARKS],
            response.created_ms,
            frozenset(each.name for each in items if each.kind == _MARKS),
            response.restricted_principal,
        )

    async def _read_anywhere(self, with_secrets: bool) -> ReadStoredDataResponse | None:
        """Ask one broker after another, since some may be down or not yet upgraded."""
        failure = None
        for node in sorted(await self.nodes(), key=lambda each: each != self._node):
            try:
                if (response := await self._read_at(node, with_secrets)) is not None:
                    self._node = node
                    return response
            except BrokerUnavailable as error:
                failure = error
        if failure is not None:
            raise failure
        return None

    async def _read_at(self, node: int, with_secrets: bool) -> ReadStoredDataResponse | None:
        request = ReadStoredDataRequest(with_secrets=with_secrets)
        for _ in range(_ATTEMPTS):
            with suppress(ResponseLost):
                response = await self._client.send(request, ReadStoredDataResponse, node)
                raise_on_error(response.error_code, response.error_message)
                return response
        return None

    async def _with_other_brokers_secrets(self, items: list[Item]) -> list[Item]:
        """Fill in the secret settings that only their own broker can decrypt."""
        for node in await self.nodes():
            if node == self._node or all(each.value is not None for each in items):
                continue
            with suppress(BrokerUnavailable):  # its secrets stay withheld
                response = await self._read_at(node, True)
                given = map(_from_wire, response.items if response else ())
                known = {each.withheld(): each for each in given if each.fingerprint}
                items = [known.get(each, each) for each in items]
        return items

    async def read_configs(self) -> tuple[list[Item], list[str]]:
        """Return the items that Kafka's protocol offers, and the groups that deny theirs."""
        client = self._client
        names = ["", *map(str, await self.nodes())]
        brokers = await describe_configs(client, ConfigResource.BROKER, names)
        items = [each for name in names for each in _dynamic(BROKERS, name, unwrap(brokers, name))]
        configured = await configured_groups(client) or []
        groups = await describe_configs(client, ConfigResource.GROUP, configured)
        denied = []
        for name, found in groups.items():
            if not isinstance(found, KafkaError):
                items += _dynamic(GROUPS, name, found)
            elif found.code in RETRIABLE_ERRORS:
                raise found
            else:
                denied.append(name)
        return items, denied

    async def add(self, items: Iterable[Item], node: int | None = None) -> list[ItemResult]:
        """Add items in order, through ``node`` or else the broker that :meth:`read` has used."""
        results = []
        for batch in batched(items, ITEMS_MAX, strict=False):
            request = RestoreStoredDataRequest(items=list(map(_to_wire, batch)))
            receiver = self._node if node is None else node
            response = await self._client.send(request, RestoreStoredDataResponse, receiver)
            raise_on_error(response.error_code, response.error_message)
            results += response.results
        return results

    async def mark(self, name: str) -> list[ItemResult]:
        """Leave a mark of a restore."""
        return await self.add([Item(_MARKS, name, value="{}")])


def is_denial(error: Exception) -> bool:
    """Return whether a cluster has denied its items to the user."""
    return isinstance(error, KafkaError) and error.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED


def _dynamic(kind: str, name: str, settings: list[Setting]) -> list[Item]:
    own = [each for each in settings if each.source in _DYNAMIC and each.value is not None]
    if kind == BROKERS and name:  # a broker also lists the defaults that apply to it
        own = [each for each in own if each.source == "DYNAMIC_BROKER_CONFIG"]
    return [Item(kind, name, each.name, each.value) for each in own]


def _from_wire(item: StoredItem) -> Item:
    value = None if item.value is None else item.value.decode()
    return Item(item.kind, item.name, item.key, value, item.fingerprint)


def _to_wire(item: Item) -> StoredItem:
    value = None if item.value is None else item.value.encode()
    return StoredItem(kind=item.kind, name=item.name, key=item.key, value=value)
