"""ReadStoredData (private API): what users have stored (:mod:`kavka.broker.stored_data`).

Requires DescribeConfigs on the cluster. Only a logged-in super user gets secrets, which is audited.
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit
from kavka.broker.security.authorization import Operation, checks_acls, require_cluster
from kavka.broker.stored_data import kinds
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30018_read_stored_data import (
    ReadStoredDataRequest,
    ReadStoredDataResponse,
)
from kavka.replication import znodes
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import StoreError
from kavka.replication.store.sync import sync

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: ReadStoredDataRequest
) -> ReadStoredDataResponse:
    if body.with_secrets:
        try:
            kinds.require_secret_access(broker, request)
        except KafkaError as error:
            return ReadStoredDataResponse(error_code=error.code, error_message=error.message)
    require_cluster(broker, request, Operation.DESCRIBE_CONFIGS)
    try:
        async with store_timeout():
            if not broker.config.embedded:  # a lagging ZooKeeper server may show a deleted user
                await sync(broker.store, znodes.CLUSTER_ID)
            _, identity = await broker.store.get(znodes.CLUSTER_ID)
            items = await kinds.read(broker, with_secrets=body.with_secrets)
    except StoreError as error:
        raise store_failure(error) from None
    if body.with_secrets:
        audit(request, "ReadStoredData", kinds.SECRETS)
    is_restricted = checks_acls(broker) and not kinds.is_super_user(broker, request)
    return ReadStoredDataResponse(
        created_ms=identity.ctime_ms,
        restricted_principal=request.connection.principal if is_restricted else "",
        items=items,
    )


def error_response(code: ErrorCode, body: ReadStoredDataRequest) -> ReadStoredDataResponse:
    return ReadStoredDataResponse(error_code=code)
