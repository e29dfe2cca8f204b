"""AlterUserScramCredentials (51): set or delete users' SCRAM credentials (KIP-554). v0 only.

Served by the controller. The client salts the passwords, and each user has its own result.
"""

from typing import TYPE_CHECKING

from kavka.audit.log import audit_each
from kavka.broker.handlers.forwarding import served_by_controller
from kavka.broker.security import user_admin
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k51_alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


@served_by_controller
async def handle(
    broker: "Broker", request: "Request", body: AlterUserScramCredentialsRequest
) -> AlterUserScramCredentialsResponse:
    require_cluster(broker, request, Operation.ALTER)
    epoch = broker.controller.epoch

    def require_controller() -> None:
        if broker.controller.epoch != epoch:  # its successor may have deleted the user since
            raise KafkaError(ErrorCode.NOT_CONTROLLER)

    results = await user_admin.alter(broker.override_store, _changes(body), require_controller)
    audit_each(
        request,
        "AlterUserScramCredentials",
        (
            (f"User:{user}", result.code)
            if isinstance(result, KafkaError)
            else (f"User:{user}", ErrorCode.NONE, {"change": result})
            for user, result in results.items()
        ),
    )
    return AlterUserScramCredentialsResponse(
        results=[
            AlterUserScramCredentialsResult(
                user=user, error_code=result.code, error_message=result.message
            )
            if isinstance(result, KafkaError)
            else AlterUserScramCredentialsResult(user=user)
            for user, result in results.items()
        ]
    )


def _changes(body: AlterUserScramCredentialsRequest) -> list[user_admin.CredentialChange]:
    return [
        *(user_admin.CredentialChange(each.name, each.mechanism) for each in body.deletions),
        *(
            user_admin.CredentialChange(
                each.name,
                each.mechanism,
                user_admin.Upsertion(
                    each.iterations, each.salt, each.salted_password, each.with_stored_salt
                ),
            )
            for each in body.upsertions
        ),
    ]


def error_response(
    code: ErrorCode, body: AlterUserScramCredentialsRequest
) -> AlterUserScramCredentialsResponse:
    names = dict.fromkeys(change.user for change in _changes(body))
    return AlterUserScramCredentialsResponse(
        results=[AlterUserScramCredentialsResult(user=name, error_code=code) for name in names]
    )
