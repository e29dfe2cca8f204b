"""DescribeDelegationToken (41): list the tokens that the client may see, including their HMACs.

Versions:

* v1: The broker sends the response before it throttles the client (KIP-219).
* v2: Uses the flexible encoding (KIP-482).
* v3: The response names the principal that requested each token (KIP-373).
"""

from typing import TYPE_CHECKING

from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, Resource, would_allow
from kavka.broker.security.token_requests import requester_of, require_authenticated, token_store
from kavka.broker.security.tokens import DelegationToken, Principal
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k41_describe_delegation_token import (
    DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: DescribeDelegationTokenRequest
) -> SlicedWork[DescribeDelegationTokenResponse]:
    require_authenticated(request)
    store = token_store(broker.authentication)
    owners = None
    if body.owners is not None:
        owners = [Principal(each.principal_type, each.principal_name) for each in body.owners]
        if not owners:
            return DescribeDelegationTokenResponse()

    def may_describe(token_id: str) -> bool:
        return would_allow(broker, request, Operation.DESCRIBE, Resource.DELEGATION_TOKEN, token_id)

    response = DescribeDelegationTokenResponse()
    for token in (yield from store.tokens.visible(requester_of(request), owners, may_describe)):
        response.tokens.append(_described(token, store.tokens.hmac_of(token.token_id)))
        yield
    return response


def _described(token: DelegationToken, secret: bytes) -> DescribedDelegationToken:
    return DescribedDelegationToken(
        principal_type=token.owner.kind,
        principal_name=token.owner.name,
        token_requester_principal_type=token.requester.kind,
        token_requester_principal_name=token.requester.name,
        issue_timestamp=token.issue_ms,
        expiry_timestamp=token.expiry_ms,
        max_timestamp=token.max_ms,
        token_id=token.token_id,
        hmac=secret,
        renewers=[
            DescribedDelegationTokenRenewer(
                principal_type=renewer.kind, principal_name=renewer.name
            )
            for renewer in token.renewers
        ],
    )


def error_response(
    code: ErrorCode, body: DescribeDelegationTokenRequest
) -> DescribeDelegationTokenResponse:
    return DescribeDelegationTokenResponse(error_code=code)
