"""WriteTxnMarkers (27): write transaction markers to partitions that this broker leads.

Transaction coordinators send it, and so does the kafka-transactions tool to abort a hanging
transaction. It therefore requires either ClusterAction or Alter on the cluster.

Versions:

* v1: Uses the flexible encoding (KIP-482).
* v2: Adds the transaction version (KIP-1228).
"""

from functools import partial
from typing import TYPE_CHECKING

from kavka.broker.requests.request import Pending
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    require_cluster,
    would_allow,
)
from kavka.broker.transactions.marker_writer import MarkerResults, TxnMarker
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k27_write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


def handle(
    broker: "Broker", request: "Request", body: WriteTxnMarkersRequest
) -> WriteTxnMarkersResponse | Pending:
    if not would_allow(broker, request, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME):
        require_cluster(broker, request, Operation.CLUSTER_ACTION)
    broker.sender_fence.check(request, "markers")
    if not body.markers:
        return WriteTxnMarkersResponse()
    writer = broker.transactions.marker_writer
    assert writer is not None
    pending = Pending()
    results: dict[int, MarkerResults] = {}

    def written(index: int, codes: MarkerResults) -> None:
        results[index] = codes
        if len(results) == len(body.markers):
            pending.complete(
                WriteTxnMarkersResponse(
                    markers=[
                        _result(marker, results[number])
                        for number, marker in enumerate(body.markers)
                    ]
                )
            )

    for index, marker in enumerate(body.markers):
        partitions = _partitions(marker)
        if marker.producer_id < 0 or marker.producer_epoch < 0:
            # Such a marker would end no transaction and leave state in the log that is never
            # cleared.
            written(index, dict.fromkeys(partitions, ErrorCode.INVALID_REQUEST))
            continue
        writer.write(
            TxnMarker(
                marker.producer_id,
                marker.producer_epoch,
                marker.transaction_result,
                marker.coordinator_epoch,
                marker.transaction_version,
            ),
            partitions,
            partial(written, index),
        )
    return pending


def _partitions(marker: WritableTxnMarker) -> list[TopicPartition]:
    return [
        TopicPartition(topic.name, partition)
        for topic in marker.topics
        for partition in topic.partition_indexes
    ]


def _result(marker: WritableTxnMarker, codes: MarkerResults) -> WritableTxnMarkerResult:
    return WritableTxnMarkerResult(
        producer_id=marker.producer_id,
        topics=[
            WritableTxnMarkerTopicResult(
                name=topic.name,
                partitions=[
                    WritableTxnMarkerPartitionResult(
                        partition_index=index, error_code=codes[TopicPartition(topic.name, index)]
                    )
                    for index in topic.partition_indexes
                ],
            )
            for topic in marker.topics
        ],
    )


def error_response(code: ErrorCode, body: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse:
    return WriteTxnMarkersResponse(
        markers=[
            _result(marker, dict.fromkeys(_partitions(marker), code)) for marker in body.markers
        ]
    )
