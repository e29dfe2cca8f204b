"""Reading and adding items of all kinds, and who may do that with secrets."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kavka.audit.log import audit
from kavka.broker.security.authorizer_factory import SUPER_USERS
from kavka.broker.stored_data.configs import BrokerSettings, GroupConfigs
from kavka.broker.stored_data.console import ConsoleEntries
from kavka.broker.stored_data.credentials import DelegationTokens, Users
from kavka.broker.stored_data.items import Kind
from kavka.config.allowed_users import parse_principals
from kavka.config.option import ConfigError
from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k30018_read_stored_data as names
from kavka.protocol.messages.k30018_read_stored_data import StoredItem
from kavka.protocol.messages.k30019_restore_stored_data import ItemResult, Outcome
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import StoreError
from kavka.security.broker_principal import ANONYMOUS

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

SECRETS: Final = "Cluster:secrets"  # the resource in the audit log

_KINDS: Final[Mapping[str, Kind]] = {  # in the order of a restore: tokens need their users
    names.BROKERS: BrokerSettings(),
    names.GROUPS: GroupConfigs(),
    names.USERS: Users(),
    names.DELEGATION_TOKENS: DelegationTokens(),
    names.CONSOLE: ConsoleEntries(),
}
_REFUSALS: Final = frozenset(
    {ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST, ErrorCode.POLICY_VIOLATION}
)


def is_super_user(broker: "Broker", request: "Request") -> bool:
    """Return whether ``super.users`` lists the client, even if the broker has no authorizer."""
    members = parse_principals(broker.config.get_optional_str(SUPER_USERS))
    return request.connection.principal in members


def require_secret_access(broker: "Broker", request: "Request") -> None:
    """Audit a denial and raise KafkaError, unless a super user has logged in, without a token."""
    client = request.connection
    has_logged_in = client.principal != ANONYMOUS and not client.by_token
    if not has_logged_in or not is_super_user(broker, request):
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        audit(request, keys.api_name(request.key), SECRETS, code)
        who = "a delegation token" if client.by_token else client.principal
        raise KafkaError(code, f"Secrets need a logged-in member of super.users, and not {who}")


async def read(broker: "Broker", *, with_secrets: bool) -> list[StoredItem]:
    """Return all items. Raises KafkaError and StoreError."""

    def shown(item: StoredItem) -> StoredItem:
        if item.fingerprint and (not with_secrets or item.value is None):
            return StoredItem(kind=item.kind, fingerprint=item.fingerprint)
        return item

    return [shown(item) for kind in _KINDS.values() async for item in kind.read(broker)]


def is_secret(item: StoredItem) -> bool:
    """Return whether an item is a secret. One of an unknown kind is."""
    kind = _kind_of(item)
    return kind is None or kind.is_secret(item)


async def add(broker: "Broker", request: "Request", item: StoredItem) -> ItemResult:
    """Store an item that the cluster lacks. Raises KafkaError if a retry may succeed."""
    try:
        if (kind := _kind_of(item)) is None or item.value is None:
            raise ValueError("this release does not know it")
        async with store_timeout():
            return await kind.add(broker, request.connection, item)
    except StoreError as error:
        raise store_failure(error) from None
    except (ConfigError, KafkaError, ValueError) as error:
        if isinstance(error, KafkaError) and error.code not in _REFUSALS:
            raise
        return ItemResult(outcome=Outcome.REFUSED, message=f"{label(item)}: {error}")


def label(item: StoredItem) -> str:
    """Return the name of an item for messages and the audit log."""
    key = "" if item.kind == names.DELEGATION_TOKENS else item.key
    return "/".join(filter(None, (item.kind, item.name, key)))


def _kind_of(item: StoredItem) -> Kind | None:
    return _KINDS.get(names.CONSOLE if item.kind.startswith(names.CONSOLE) else item.kind)
