"""Validation and storage for DescribeClientQuotas and AlterClientQuotas (KIP-546)."""

from collections.abc import Mapping, Sequence
from math import isfinite
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.broker.quotas.entities import (
    CLIENT_QUOTAS,
    IP_QUOTAS,
    UNSET,
    ClientEntity,
    NumberType,
    client_entity,
    entity_name,
    parse_limit,
)
from kavka.broker.quotas.rates import canonical
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import StoreError
from kavka.replication.znodes import EntityType, desanitize, sanitize
from kavka.runtime.time_slicing import iterate_in_slices

if TYPE_CHECKING:
    from kavka.replication.controller.override_store import OverrideStore

USER: Final = "user"
CLIENT_ID: Final = "client-id"
IP: Final = "ip"

Entity = dict[str, str | None]
"""A quota entity: names by entity type. A name of None is the type's default entity."""

_EXACT, _DEFAULT, _ANY = range(3)
_ROUNDING: Final = 1e-6
_LARGEST: Final[dict[NumberType, float]] = {"LONG": 2**63 - 1, "INT": 2**31 - 1}


class FilterComponent(NamedTuple):
    """One condition of a quota filter, which matches the user, client id or IP of an entity."""

    entity_type: str
    match_type: int
    name: str | None

    def matches(self, entity: Entity) -> bool:
        if self.entity_type not in entity:
            return False
        return self.match_type == _ANY or entity[self.entity_type] == self.name


class QuotaChange(NamedTuple):
    """A quota to set or remove."""

    key: str
    value: float
    remove: bool


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, message)


# -- describe -----------------------------------------------------------------------------------


def check_filter(components: Sequence[FilterComponent]) -> None:
    """Raise KafkaError if the filter is invalid."""
    seen: set[str] = set()
    for component in components:
        kind = component.entity_type
        if not kind:
            raise _invalid("Unexpected empty filter component entity type")
        if kind not in (USER, CLIENT_ID, IP):
            raise KafkaError(
                ErrorCode.UNSUPPORTED_VERSION, f"Custom entity type '{kind}' not supported"
            )
        if kind in seen:
            raise _invalid(f"Duplicate {kind} filter component entity type")
        if component.match_type not in (_EXACT, _DEFAULT, _ANY):
            raise _invalid(f"Unexpected match type: {component.match_type}")
        if component.match_type == _EXACT and component.name is None:
            raise _invalid(f"The {kind} filter component has no name to match")
        if component.match_type != _EXACT and component.name is not None:
            raise _invalid(f"The {kind} filter component has a name, but is not an exact match")
        seen.add(kind)
    if IP in seen and len(seen) > 1:
        raise _invalid(
            "Invalid entity filter component combination, IP filter component should not be used "
            "with user or clientId filter component."
        )


async def describe(
    store: "OverrideStore", components: Sequence[FilterComponent], *, strict: bool
) -> list[tuple[Entity, dict[str, float]]]:
    """Return the quotas of all entities that match every filter component. Raises KafkaError.

    With ``strict``, an entity is excluded if it has a part (user, client id or IP) that the filter
    does not mention.
    """
    check_filter(components)
    requested = {component.entity_type for component in components}
    found: list[tuple[Entity, dict[str, float]]] = []
    for entity_type in _types_of(requested):
        try:
            async with store_timeout():
                nodes = await store.describe_all(entity_type)
        except StoreError as error:
            raise store_failure(error) from None
        async for node in iterate_in_slices(nodes, 100):
            entity = _named(entity_type, node)
            if entity is None or (strict and entity.keys() != requested):
                continue
            quotas = _quotas(nodes[node], IP_QUOTAS if entity_type == "ips" else CLIENT_QUOTAS)
            if quotas and all(component.matches(entity) for component in components):
                found.append((entity, quotas))
    return found


def _types_of(requested: set[str]) -> tuple[EntityType, ...]:
    if not requested:
        return "users", "clients", "ips"
    if IP in requested:
        return ("ips",)
    return ("users",) if USER in requested else ("users", "clients")


def _named(entity_type: EntityType, node: str) -> Entity | None:
    if entity_type == "ips":
        return {IP: desanitize(node)}
    entity = client_entity(entity_type, node)
    if entity is None:
        return None
    named: Entity = {}
    if entity.user != UNSET:
        named[USER] = desanitize(entity.user)
    if entity.client_id != UNSET:
        named[CLIENT_ID] = desanitize(entity.client_id)
    return named


def _quotas(overrides: Mapping[str, str], known: Mapping[str, NumberType]) -> dict[str, float]:
    limits = {key: parse_limit(overrides[key]) for key in known if key in overrides}
    return {key: limit for key, limit in limits.items() if limit is not None}


# -- alter --------------------------------------------------------------------------------------


async def alter(
    store: "OverrideStore",
    named: Sequence[tuple[str, str | None]],
    steps: Sequence[QuotaChange],
    *,
    validate_only: bool,
) -> None:
    """Set and remove quotas of the entity given by the (type, name) pairs in ``named``.

    Raises KafkaError, in which case no change is applied.
    """
    entity_type, node, known = _target(named)
    if len({step.key for step in steps}) < len(steps):
        raise _invalid("Duplicate quota key, not updating the quotas of this entity")
    written = [(step.key, None if step.remove else _stored_value(step, known)) for step in steps]

    def change(overrides: dict[str, str]) -> None:
        for key, value in written:
            if value is None:
                overrides.pop(key, None)
            else:
                overrides[key] = value

    if validate_only:
        return
    try:
        async with store_timeout():
            await store.update(entity_type, node, change)
    except StoreError as error:
        raise store_failure(error) from None


def stored_name(named: Sequence[tuple[str, str | None]]) -> tuple[EntityType, str] | None:
    """Return the type and znode name of an entity, however it is spelled; None if it is invalid."""
    try:
        entity_type, node, _ = _target(named)
    except KafkaError:
        return None
    return entity_type, node


def _target(
    named: Sequence[tuple[str, str | None]],
) -> tuple[EntityType, str, Mapping[str, NumberType]]:
    if not named:
        raise _invalid("Invalid empty client quota entity")
    entity: Entity = {}
    for kind, name in named:
        if kind not in (USER, CLIENT_ID, IP):
            raise _invalid(f"Unhandled client quota entity type: {kind}")
        if kind in entity:
            raise _invalid(f"Duplicate {kind} in the client quota entity")
        if name == "":
            raise _invalid(f"Empty {kind} not supported")
        entity[kind] = name
    if IP not in entity:
        nodes = {kind: sanitize(name) for kind, name in entity.items()}
        of = ClientEntity(nodes.get(USER, UNSET), nodes.get(CLIENT_ID, UNSET))
        return *entity_name(of), CLIENT_QUOTAS
    if len(entity) > 1:
        raise _invalid(
            "Invalid quota entity combination, IP entity should not be used with user or clientId "
            "entity."
        )
    address = entity[IP]
    if address is not None and canonical(address) is None:
        raise _invalid(f"{address} is not a valid IP address.")
    return "ips", sanitize(address and canonical(address)), IP_QUOTAS


def _stored_value(step: QuotaChange, known: Mapping[str, NumberType]) -> str:
    """Validate a quota's value and format it for the store."""
    kind = known.get(step.key)
    if kind is None:
        raise _invalid(f"Invalid configuration key {step.key}")
    value = step.value
    if not isfinite(value) or value <= 0:
        raise _invalid(f"Quota {step.key} must be greater than 0")
    if kind == "DOUBLE":
        return repr(value)
    whole = int(value + _ROUNDING)
    if abs(whole - value) > _ROUNDING:
        raise _invalid(f"Configuration {step.key} must be a {kind} value")
    if whole > _LARGEST[kind]:
        # As a double, the largest long is rounded up by one.
        if value > float(_LARGEST[kind]):
            raise _invalid(f"Configuration {step.key} must be a {kind} value")
        whole = int(_LARGEST[kind])
    return str(whole)
