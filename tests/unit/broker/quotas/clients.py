"""Named clients of an embedded broker, and their quotas."""

from kavka.broker.embed import EmbeddedBroker
from kavka.protocol.messages.k49_alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    EntityData,
    EntryData,
    OpData,
)
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient


def connect(broker: EmbeddedBroker, name: str = "somebody") -> WireClient:
    return WireClient(int(broker.bootstrap.rpartition(":")[2]), client_id=name)


def limit(broker: EmbeddedBroker, name: str, key: str, value: float) -> None:
    entry = EntryData(
        entity=[EntityData(entity_type="client-id", entity_name=name)],
        ops=[OpData(key=key, value=value)],
    )
    with connect(broker, "admin") as client:
        request = AlterClientQuotasRequest(entries=[entry])
        assert not client.call(request, AlterClientQuotasResponse, 0).entries[0].error_code
    quotas = broker.parts.quotas
    kinds = (quotas.produce_quota, quotas.fetch_quota, quotas.request_quota)
    wait_for("the limit", lambda: any(value in kind.limits.values() for kind in kinds))
