"""RenewDelegationToken (39): extend a token's expiry time, up to its maximum lifetime.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
"""

from typing import TYPE_CHECKING

from kavka.audit import log as audit
from kavka.broker.security.token_requests import requester_of, require_authenticated, token_store
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k39_renew_delegation_token import (
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: RenewDelegationTokenRequest
) -> RenewDelegationTokenResponse:
    try:
        require_authenticated(request)
        store = token_store(broker.authentication)
        await store.catch_up()
        token = store.tokens.renewed(requester_of(request), body.hmac, body.renew_period_ms)
        await store.put(token)
    except KafkaError as error:
        audit.audit(request, "RenewDelegationToken", "DelegationToken:?", error.code)
        return error_response(error.code, body)
    audit.audit(request, "RenewDelegationToken", f"DelegationToken:{token.token_id}")
    return RenewDelegationTokenResponse(expiry_timestamp_ms=token.expiry_ms)


def error_response(
    code: ErrorCode, body: RenewDelegationTokenRequest
) -> RenewDelegationTokenResponse:
    return RenewDelegationTokenResponse(error_code=code, expiry_timestamp_ms=-1)
