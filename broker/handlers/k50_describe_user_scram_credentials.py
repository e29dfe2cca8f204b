"""DescribeUserScramCredentials (50): list users' SCRAM mechanisms and iteration counts (KIP-554).

v0 only. Any broker serves this request. Keys are never returned, and salts only on request to those
who may alter credentials.
"""

from typing import TYPE_CHECKING

from kavka.broker.security import user_admin
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    require_cluster,
    would_allow,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k50_describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from kavka.runtime.time_slicing import iterate_in_slices

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: DescribeUserScramCredentialsRequest
) -> DescribeUserScramCredentialsResponse:
    with_salts = body.with_salts and would_allow(
        broker, request, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME
    )
    if not with_salts:
        require_cluster(broker, request, Operation.DESCRIBE)
    names = [user.name for user in body.users or ()]
    outcomes = await user_admin.read(broker.override_store, names)
    return DescribeUserScramCredentialsResponse(
        results=[
            _result(name, outcomes[name], with_salts)
            async for name in iterate_in_slices(outcomes, 100)
        ]
    )


def _result(
    name: str, outcome: "user_admin.Credentials | KafkaError", with_salts: bool
) -> DescribeUserScramCredentialsResult:
    if isinstance(outcome, KafkaError):
        return DescribeUserScramCredentialsResult(
            user=name, error_code=outcome.code, error_message=outcome.message
        )
    return DescribeUserScramCredentialsResult(
        user=name,
        credential_infos=[
            CredentialInfo(
                mechanism=mechanism.code,
                iterations=each.iterations,
                salt=each.salt if with_salts else b"",
            )
            for mechanism, each in outcome.items()
        ],
    )


def error_response(
    code: ErrorCode, body: DescribeUserScramCredentialsRequest
) -> DescribeUserScramCredentialsResponse:
    return DescribeUserScramCredentialsResponse(error_code=code)
