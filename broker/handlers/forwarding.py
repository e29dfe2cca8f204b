"""The forwarding of admin requests to the controller (Kafka's ``ForwardingManager``).

An open admin client keeps using the broker that was the controller when it last looked. That broker
therefore passes the request on. The controller authorizes it, charges its quotas and audits it, all
for the original client. A single broker thus enforces the cluster's limits.
"""

from collections.abc import Callable, Coroutine
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

from kavka.broker.requests.forwarded import AdminClientConnection, ForwardedConnection
from kavka.broker.requests.request import THROTTLE_EXEMPT
from kavka.broker.security.authorization import checks_acls, is_admitted
from kavka.protocol import headers, keys
from kavka.protocol.errors import ErrorCode, KafkaError, error_name
from kavka.protocol.schema import Message
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.protocol.messages.k58_envelope import EnvelopeRequest

log = get_logger("kavka.cluster")


_INFORM_SECONDS: Final = 1.0

type _Handler[B: Message, R] = Callable[[Broker, Request, B], Coroutine[Any, Any, R]]


def served_by_controller[B: Message, R](handle: _Handler[B, R]) -> _Handler[B, R | bytes]:
    """Make a handler forward its request, unless this broker is the controller.

    A client that its listener bars is not forwarded: the handler denies all that it asks for. If no
    controller accepts a request, the error is NOT_CONTROLLER.
    """

    @wraps(handle)
    async def forward_or_handle(broker: "Broker", request: "Request", body: B) -> R | bytes:
        if _is_handled_here(broker, request):
            result = await handle(broker, request, body)
            await _inform_forwarder(broker, request.connection)
            return result
        if (response := await _forward(broker, request, body)) is not None:
            return response
        if broker.controller.active:  # it has been elected meanwhile
            return await handle(broker, request, body)
        raise KafkaError(ErrorCode.NOT_CONTROLLER)

    return forward_or_handle


def _is_handled_here(broker: "Broker", request: "Request") -> bool:
    authorizer = broker.authorizer
    is_barred = authorizer is not None and not is_admitted(authorizer, request.connection)
    return broker.controller.active or is_barred


async def _inform_forwarder(broker: "Broker", connection: object) -> None:
    """Let a forwarding broker learn of a change before it confirms the change to its client."""
    if isinstance(connection, AdminClientConnection):
        await broker.controller.wait_for_broker(connection.broker_id, _INFORM_SECONDS)


async def _forward(broker: "Broker", request: "Request", body: Message) -> bytes | None:
    """Return the body of the controller's response, or None if it has not handled the request."""
    connection: object = request.connection
    is_forwarded = isinstance(connection, ForwardedConnection)
    may_be_kafka = broker.config.has_fixed_protocol  # the controller, which then lacks envelopes
    fence = broker.dispatcher.admin_fence  # None on a standalone broker
    if fence is None or broker.peers is None or is_forwarded or may_be_kafka:
        return None

    async def check() -> None:
        if request.key in keys.ADMIN_WRITES:
            await fence.check_before_forwarding(request.connection)

    envelope = _envelope(broker, request, body, fence.broker_epoch)
    timeout_ms = getattr(body, "timeout_ms", 0)
    response = await broker.peers.controller.forward(broker.metadata, envelope, timeout_ms, check)
    if response is None:
        return None
    if response.response_data is None:
        error = error_name(response.error_code)
        log.info("The controller rejected a forwarded request error=%s", error)
        return None
    request.throttle = THROTTLE_EXEMPT
    request.connection.mute(response.client_throttle_ms / 1000)
    _, start = headers.parse_response_header(request.key, request.version, response.response_data)
    return response.response_data[start:]


def _envelope(
    broker: "Broker", request: "Request", body: Message, broker_epoch: int
) -> "EnvelopeRequest":
    # Imported late, because a standalone broker never forwards.
    from kavka.protocol.messages.k58_envelope import AdminClientData, EnvelopeRequest

    connection = request.connection
    client = AdminClientData(
        broker_id=broker.node_id,
        principal=connection.principal,
        by_token=connection.by_token,
        host=connection.address[0],
        listener=connection.endpoint.name,
        security_protocol=connection.endpoint.protocol,
        needs_acls=checks_acls(broker),
        broker_epoch=broker_epoch,
    )
    sized_frame = headers.encode_request(
        request.key, request.version, request.correlation_id, request.client_id, body
    )
    return EnvelopeRequest(
        request_data=sized_frame[4:], request_principal=None, admin_client=client
    )
