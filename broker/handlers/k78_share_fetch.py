"""ShareFetch (78): acknowledge records, then acquire more for a member of a share group (KIP-932).

Versions:

* v2: Adds acquire modes (KIP-1206) and lock renewal (KIP-1222).
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.requests.deferred import park
from kavka.broker.requests.request import Pending
from kavka.broker.share.fetch.delayed_fetch import DelayedShareFetch, FetchLimits
from kavka.broker.share.fetch.manager import by_partition
from kavka.broker.share.fetch.sessions import FINAL_EPOCH, INITIAL_EPOCH
from kavka.config.limits import FETCH_BYTES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k78_share_fetch import ShareFetchRequest, ShareFetchResponse
from kavka.replication.partitions.partition import CONSUMER_REPLICA_ID
from kavka.replication.partitions.purgatory import DelayedOperation

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


_BATCH_OPTIMIZED: Final = 0
_RECORD_LIMIT: Final = 1


def handle(
    broker: "Broker", request: "Request", body: ShareFetchRequest
) -> ShareFetchResponse | Pending:
    manager, epoch = broker.share_partitions, body.share_session_epoch
    listed = by_partition(body.topics)
    acknowledgements = {partition: ranges for partition, ranges in listed.items() if ranges}
    try:
        group_id, member_id = manager.identify(request, body.group_id, body.member_id)
        _validate(body, bool(acknowledgements))
        if epoch == INITIAL_EPOCH:
            session = manager.sessions.open(group_id, member_id, request.connection)
        else:
            session = manager.sessions.resume(group_id, member_id, epoch)
        if epoch != FINAL_EPOCH:
            forgotten = (
                (topic.topic_id, index)
                for topic in body.forgotten_topics_data
                for index in topic.partitions
            )
            manager.sessions.update(session, listed, () if epoch == INITIAL_EPOCH else forgotten)
    except KafkaError as error:
        response = ShareFetchResponse(error_code=error.code, error_message=error.message)
        if error.code != ErrorCode.SHARE_SESSION_LIMIT_REACHED:
            return response
        pending = Pending()
        park(broker.purgatory, _DelayedError(pending, response), (), body.max_wait_ms, pending)
        return pending
    limits = _limits(broker, request, body)
    fetch = DelayedShareFetch(
        broker, manager, request, session, limits, is_full=epoch == INITIAL_EPOCH
    )
    manager.acknowledge(request, session, acknowledgements, body.is_renew_ack, fetch.start)
    if epoch == FINAL_EPOCH:
        manager.sessions.close(session)
    return fetch.pending


def _validate(body: ShareFetchRequest, has_acknowledgements: bool) -> None:
    problem = None
    if body.is_renew_ack and any(
        (body.max_wait_ms, body.min_bytes, body.max_bytes, body.max_records)
    ):
        problem = "A request that renews locks must have all fetch limits set to 0."
    elif has_acknowledgements and body.share_session_epoch == INITIAL_EPOCH:
        problem = "A request that opens a share session cannot acknowledge records."
    elif body.share_acquire_mode not in (_BATCH_OPTIMIZED, _RECORD_LIMIT):
        problem = f"Unknown acquire mode {body.share_acquire_mode}."
    if problem is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, problem)


def _limits(broker: "Broker", request: "Request", body: ShareFetchRequest) -> FetchLimits:
    max_bytes, charge = min(body.max_bytes, FETCH_BYTES_MAX), None
    quotas = broker.quotas
    if quotas is not None and (
        (limit := quotas.fetch_limit(request, CONSUMER_REPLICA_ID)) is not None
    ):
        max_bytes, charge = min(max_bytes, max(limit, 1)), partial(quotas.charge_fetch, request)
    return FetchLimits(
        max_wait_ms=body.max_wait_ms,
        min_bytes=min(body.min_bytes, max_bytes),
        max_bytes=max_bytes,
        max_records=0 if body.share_session_epoch == FINAL_EPOCH else body.max_records,
        batch_size=body.batch_size,
        record_limit=body.share_acquire_mode == _RECORD_LIMIT,
        charge=charge,
    )


class _DelayedError(DelayedOperation):
    """An error response that is held back for ``max_wait_ms``.

    Clients retry without a backoff, so an immediate response would put them in a busy loop.
    """

    def __init__(self, pending: Pending, response: ShareFetchResponse) -> None:
        super().__init__()
        self._pending = pending
        self._response = response

    def expire(self) -> None:
        self._pending.complete(self._response)
