"""Error responses for any API, derived from the schemas of its messages.

A Kafka response mirrors its request and adds an error code to each part. So fields with the same
name are copied, lists are mapped item by item, and every ``error_code`` is set to the error.
"""

from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import Message, Struct
from kavka.testing.messages.targets import errors_in

if TYPE_CHECKING:
    from kavka.broker.fetch.sessions import FetchSessions
    from kavka.broker.network.connection import Connection
    from kavka.broker.share.fetch.sessions import ShareSessions
    from kavka.protocol.messages.k01_fetch import FetchRequest
    from kavka.protocol.messages.k78_share_fetch import ShareFetchRequest
    from kavka.protocol.messages.k79_share_acknowledge import ShareAcknowledgeRequest

_ERROR_FIELD: Final = "error_code"

_REQUEST_NAMES: Final = {
    "partition_index": ("partition",),
    "responses": ("topic_data", "resources", "topics", "topic_names"),
    "results_by_topic_v3_and_below": ("v3_and_below_topics",),
    "results_by_partition": ("partitions",),
    "replica_election_results": ("topic_partitions",),
    "partition_result": ("partitions",),
    "partition_responses": ("partition_data",),
    "partitions": ("partition_indexes",),
    "coordinators": ("coordinator_keys",),
    "results": ("resources", "groups_names", "topics"),
    "groups": ("group_ids",),
    "transaction_states": ("transactional_ids",),
}
"""The names that a response field can have in the request, for fields whose names differ."""

_IDENTIFIERS: Final = frozenset(
    {"partition_index", "partition_id", "name", "group_id", "key", "transactional_id"}
)
"""The response fields that are filled from a request's list of plain values.

For example, a request lists group ids as strings, and the response has one struct with a
``group_id`` field for each string.
"""

_UNKNOWN_ON_ERROR: Final = frozenset(
    {"base_offset", "committed_offset", "high_watermark", "producer_id", "producer_epoch"}
    | {"node_id", "port", "generation_id"}
)
"""Response fields that are -1 after an error."""


def has_error_field(key: int) -> bool:
    """Return whether the response of an API can carry an error code."""
    return _has_error(keys.message_classes(key)[1])


def error_response(key: int, request: Message, code: ErrorCode) -> Message:
    """Return a response in which every part of ``request`` has failed with ``code``."""
    handler = import_module(f"kavka.broker.handlers.{keys.module_name(key)}")
    build = getattr(handler, "error_response", None)
    response_class = keys.message_classes(key)[1]
    response = build(code, request) if build else _mirror(response_class, request, code)
    assert isinstance(response, Message)
    return response


def topic_error_response(key: int, request: Message, code: ErrorCode) -> Struct:
    """Return a response in which the topics or partitions have failed, but not the request."""
    response: Struct = error_response(key, request, code)
    if not any(target.topic for _, target in errors_in(response, bytes.hex)):
        response = _mirror(type(response), request, code)
    _keep_innermost_errors(response)
    return response


def _keep_innermost_errors(struct: Struct) -> None:
    for field in struct.FIELDS:
        items = getattr(struct, field.name)
        if isinstance(field.element, type) and isinstance(items, list):
            for item in items:
                _keep_innermost_errors(item)
                if hasattr(struct, _ERROR_FIELD) and any(errors_in(item, bytes.hex)):
                    setattr(struct, _ERROR_FIELD, ErrorCode.NONE)


def fetch_error_response(
    sessions: "FetchSessions", request: "FetchRequest", version: int, code: ErrorCode
) -> Message:
    """Return a Fetch response with an error for every partition.

    An incremental request omits the unchanged partitions of its fetch session. Those partitions get
    the error too.
    """
    from kavka.protocol.messages.k01_fetch import FetchResponse

    if "SESSION" in code.name:
        return FetchResponse(error_code=code)
    try:
        context = sessions.open(request, version, follower=False)
    except KafkaError as error:
        return FetchResponse(error_code=error.code)
    partitions = [(each.topic, each.topic_id, each.index) for each in context.partitions]
    return failed_fetch(partitions, code, context.session_id)


def failed_fetch(
    failing: Iterable[tuple[str, bytes, int]], code: ErrorCode, session_id: int = 0
) -> Message:
    """Return a Fetch response with an error for each (topic, topic id, partition)."""
    from kavka.protocol.messages.k01_fetch import (
        FetchableTopicResponse,
        FetchResponse,
        PartitionData,
    )

    topics: dict[tuple[str, bytes], list[PartitionData]] = {}
    for name, topic_id, index in failing:
        failed = PartitionData(
            partition_index=index, error_code=code, high_watermark=-1, records=b""
        )
        topics.setdefault((name, topic_id), []).append(failed)
    return FetchResponse(
        session_id=session_id,
        responses=[
            FetchableTopicResponse(topic=name, topic_id=topic_id, partitions=partitions)
            for (name, topic_id), partitions in topics.items()
        ],
    )


def share_error_response(
    sessions: "ShareSessions",
    connection: "Connection",
    request: "ShareFetchRequest | ShareAcknowledgeRequest",
    code: ErrorCode,
) -> Message:
    """Return a ShareFetch or ShareAcknowledge response that fails all partitions.

    The share session is still updated as for a successful request. Otherwise the client's next
    request would fail with a session error.
    """
    from kavka.broker.share.fetch.manager import by_partition
    from kavka.broker.share.fetch.sessions import FINAL_EPOCH, INITIAL_EPOCH
    from kavka.protocol.messages import k78_share_fetch as fetch
    from kavka.protocol.messages import k79_share_acknowledge as ack

    is_fetch = isinstance(request, fetch.ShareFetchRequest)
    response_class = fetch.ShareFetchResponse if is_fetch else ack.ShareAcknowledgeResponse
    if "SESSION" in code.name or code is ErrorCode.GROUP_AUTHORIZATION_FAILED:
        return response_class(error_code=code)
    member = request.group_id or "", request.member_id or ""
    epoch, listed = request.share_session_epoch, by_partition(request.topics)
    try:
        if is_fetch and epoch == INITIAL_EPOCH:
            session = sessions.open(*member, connection)
        else:
            session = sessions.resume(*member, epoch)
        if epoch == FINAL_EPOCH:
            sessions.close(session)
        elif isinstance(request, fetch.ShareFetchRequest):
            forgotten = request.forgotten_topics_data
            sessions.update(
                session, listed, [(t.topic_id, p) for t in forgotten for p in t.partitions]
            )
            listed = {each: [] for each in session.partitions} | listed
    except KafkaError as error:
        return response_class(error_code=error.code)
    return failed_shares(listed, code, is_fetch=is_fetch)


def failed_shares(
    listed: Mapping[tuple[bytes, int], Sequence[object]], code: ErrorCode, *, is_fetch: bool
) -> Message:
    """Return a response that fails the ``listed`` partitions and their acknowledgements."""
    from kavka.protocol.messages import k78_share_fetch as fetch
    from kavka.protocol.messages import k79_share_acknowledge as ack

    response_class = fetch.ShareFetchResponse if is_fetch else ack.ShareAcknowledgeResponse
    topics: dict[bytes, list[Any]] = {}
    for (topic_id, index), acknowledgements in listed.items():
        failed: Struct
        if is_fetch:
            failed = fetch.PartitionData(
                partition_index=index,
                # Only an acknowledgement can fail with INVALID_RECORD_STATE.
                error_code=ErrorCode.NONE if code is ErrorCode.INVALID_RECORD_STATE else code,
                acknowledge_error_code=code if acknowledgements else ErrorCode.NONE,
                records=b"",
                current_leader=fetch.LeaderIdAndEpoch(leader_id=-1, leader_epoch=-1),
            )
        else:
            leader = ack.LeaderIdAndEpoch(leader_id=-1, leader_epoch=-1)
            failed = ack.PartitionData(
                partition_index=index, error_code=code, current_leader=leader
            )
        topics.setdefault(topic_id, []).append(failed)
    topic_class = (
        fetch.ShareFetchableTopicResponse if is_fetch else ack.ShareAcknowledgeTopicResponse
    )
    responses: list[Any] = [topic_class(topic_id=t, partitions=p) for t, p in topics.items()]
    return response_class(responses=responses)


def _has_error(struct: type[Struct]) -> bool:
    return any(
        field.name == _ERROR_FIELD
        or (isinstance(field.element, type) and _has_error(field.element))
        for field in struct.FIELDS
    )


def _mirror(struct: type[Struct], source: object, code: ErrorCode) -> Struct:
    """Build an instance of the response class ``struct`` with its error codes set to ``code``.

    Fields such as topic names are copied from ``source``, the corresponding part of the request.
    """
    values: dict[str, Any] = {}
    for field in struct.FIELDS:
        if field.name in (_ERROR_FIELD, "partition_error_code"):
            values[field.name] = code
            continue
        if field.name in _UNKNOWN_ON_ERROR:
            values[field.name] = -1
            continue
        if not isinstance(source, Struct):
            if field.name in _IDENTIFIERS:
                values[field.name] = source
            continue
        names = (field.name, *_REQUEST_NAMES.get(field.name, ()))
        found = next((value for name in names if (value := getattr(source, name, None))), None)
        if isinstance(field.element, type):
            if isinstance(found, list):
                values[field.name] = [_mirror(field.element, each, code) for each in found]
        elif found and not isinstance(found, list | Struct):
            values[field.name] = found
    return struct(**values)
