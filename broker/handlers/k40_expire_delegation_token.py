"""ExpireDelegationToken (40): shorten a token's lifetime or expire it immediately.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
"""

from typing import TYPE_CHECKING

from kavka.audit import log as audit
from kavka.broker.security.token_requests import requester_of, require_authenticated, token_store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k40_expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: ExpireDelegationTokenRequest
) -> ExpireDelegationTokenResponse:
    try:
        require_authenticated(request)
        store = token_store(broker.authentication)
        await store.catch_up()
        token, expired_now = store.tokens.expired(
            requester_of(request), body.hmac, body.expiry_time_period_ms
        )
        await (store.remove(token) if expired_now else store.put(token))
    except KafkaError as error:
        audit.audit(request, "ExpireDelegationToken", "DelegationToken:?", error.code)
        return error_response(error.code, body)
    audit.audit(request, "ExpireDelegationToken", f"DelegationToken:{token.token_id}")
    return ExpireDelegationTokenResponse(expiry_timestamp_ms=token.expiry_ms)


def error_response(
    code: ErrorCode, body: ExpireDelegationTokenRequest
) -> ExpireDelegationTokenResponse:
    return ExpireDelegationTokenResponse(error_code=code, expiry_timestamp_ms=-1)
