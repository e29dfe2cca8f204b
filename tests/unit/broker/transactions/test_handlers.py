"""The transaction APIs at the wire level, against an in-process broker."""

from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k11_join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.messages.k22_init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from kavka.protocol.messages.k24_add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from kavka.protocol.messages.k26_end_txn import EndTxnResponse
from kavka.protocol.messages.k27_write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from kavka.protocol.messages.k28_txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
)
from kavka.protocol.messages.k65_describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TransactionState,
)
from kavka.protocol.messages.k66_list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
)
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC
from tests.support.broker_process import wait_for
from tests.support.wire_producer import (
    READ_COMMITTED,
    TransactionalProducer,
    TransactionClient,
    batches,
    end_offset,
    fetch_committed,
    group_offset,
    serving,
)

NONE = ErrorCode.NONE
FENCED = ErrorCode.PRODUCER_FENCED
OLD_EPOCH = ErrorCode.INVALID_PRODUCER_EPOCH

SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
}


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with serving(SETTINGS) as port:
        yield port


@pytest.fixture
def connection(port: int) -> Iterator[TransactionClient]:
    with TransactionClient(port) as client:
        yield client


NUMBERS = count()


@pytest.fixture
def name() -> str:
    """Provide a unique transactional id."""
    return f"x{next(NUMBERS)}"


@pytest.fixture
def new_topic(connection: TransactionClient) -> Callable[[], str]:
    def create() -> str:
        topic = f"t{next(NUMBERS)}"
        connection.create_topic(topic)
        return topic

    return create


@pytest.fixture
def topic(new_topic: Callable[[], str]) -> str:
    return new_topic()


@pytest.fixture
def producer(connection: TransactionClient, name: str) -> TransactionalProducer:
    return TransactionalProducer(connection, name).init()


# -- InitProducerId -------------------------------------------------------------------------------


def test_a_request_before_the_state_topic_exists_makes_the_producer_find_its_coordinator() -> None:
    with (
        EmbeddedBroker(SETTINGS) as broker,
        TransactionClient(int(broker.bootstrap.rpartition(":")[2])) as connection,
    ):
        producer = TransactionalProducer(connection, "early")
        assert producer.request_init().error_code == ErrorCode.NOT_COORDINATOR
        assert producer.end(committed=True) is ErrorCode.NOT_COORDINATOR


def test_an_id_keeps_its_state_if_the_configured_partition_count_changes(tmp_path: Path) -> None:
    identities = []
    for partitions in ("3", "50"):
        settings = SETTINGS | {"transaction.state.log.num.partitions": partitions}
        with (
            EmbeddedBroker(settings, data_dir=str(tmp_path)) as broker,
            TransactionClient(int(broker.bootstrap.rpartition(":")[2])) as connection,
        ):
            connection.find_coordinators()
            producer = TransactionalProducer(connection, "my-txn").init()
            identities.append((producer.producer_id, producer.epoch))
    (producer_id, epoch), successor = identities
    assert successor == (producer_id, epoch + 1)


@pytest.mark.parametrize("version", range(6))
def test_each_idempotent_producer_gets_a_new_producer_id(
    connection: TransactionClient, version: int
) -> None:
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=-1)
    responses = [connection.call(request, InitProducerIdResponse, version) for _ in range(2)]
    assert [(a.error_code, a.producer_epoch) for a in responses] == [(NONE, 0)] * 2
    assert responses[0].producer_id != responses[1].producer_id


@pytest.mark.parametrize("version", range(6))
def test_each_init_producer_id_bumps_the_epoch(
    connection: TransactionClient, name: str, version: int
) -> None:
    producer = TransactionalProducer(connection, name)
    responses = [producer.request_init(version) for _ in range(3)]
    assert [a.error_code for a in responses] == [NONE] * 3
    assert [a.producer_epoch for a in responses] == [0, 1, 2]
    assert len({a.producer_id for a in responses}) == 1


def test_invalid_init_producer_id_requests_are_rejected(
    connection: TransactionClient, name: str
) -> None:
    for params, error in (
        (
            InitProducerIdRequest(transactional_id="", transaction_timeout_ms=1),
            ErrorCode.INVALID_REQUEST,
        ),
        (
            InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=900_001),
            ErrorCode.INVALID_TRANSACTION_TIMEOUT,
        ),
        (
            InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=1, producer_id=5),
            ErrorCode.INVALID_REQUEST,
        ),
        (
            InitProducerIdRequest(
                transactional_id=None, transaction_timeout_ms=1, producer_epoch=5
            ),
            ErrorCode.INVALID_REQUEST,
        ),
    ):
        response = connection.call(params, InitProducerIdResponse, 4)
        assert (response.error_code, response.producer_id, response.producer_epoch) == (
            error,
            -1,
            -1,
        )


def test_claimed_identity_is_checked_with_version_specific_errors(producer) -> None:
    before = producer.epoch
    assert producer.request_init(version=3, claim=True).producer_epoch == before + 1
    assert producer.request_init(version=3, claim=True).producer_epoch == before + 1
    producer.request_init()
    assert producer.request_init(version=3, claim=True).error_code == OLD_EPOCH
    assert producer.request_init(version=4, claim=True).error_code == FENCED


# -- AddPartitionsToTxn ---------------------------------------------------------------------------


@pytest.mark.parametrize("version", range(4))
def test_partitions_are_added_all_or_none(producer, new_topic, version: int) -> None:
    one, other = new_topic(), new_topic()
    missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    not_tried = ErrorCode.OPERATION_NOT_ATTEMPTED
    assert producer.add(one, "nowhere", version=version) == [not_tried, missing]
    assert producer.add(one, version=version, partition=7) == [missing]
    assert producer.add(one, GROUP_METADATA_TOPIC, version=version) == [
        not_tried,
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ]
    assert described(producer).transaction_state == "Empty"
    assert producer.add(one, other, version=version) == [NONE, NONE]
    assert {topic.topic for topic in described(producer).topics} == {one, other}


@pytest.mark.parametrize(("version", "expected"), [(0, OLD_EPOCH), (1, OLD_EPOCH), (2, FENCED)])
def test_fenced_producer_gets_the_error_code_of_its_version(
    producer, topic, version, expected
) -> None:
    producer.add(topic)
    producer.epoch -= 1
    assert producer.add(topic, version=version) == [expected]
    assert producer.end(True, version=version) is expected
    assert producer.add_offsets("g", version=version) is expected
    producer.producer_id += 1
    mapping = ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert producer.add(topic, version=version) == [mapping]
    assert producer.end(True, version=version) is mapping


def batched(
    connection: TransactionClient, version: int, *params: tuple[TransactionalProducer, bool, str]
) -> list[ErrorCode]:
    request = AddPartitionsToTxnRequest(
        transactions=[
            AddPartitionsToTxnTransaction(
                transactional_id=producer.name,
                producer_id=producer.producer_id,
                producer_epoch=producer.epoch,
                verify_only=verify_only,
                topics=[AddPartitionsToTxnTopic(name=topic, partitions=[0])],
            )
            for producer, verify_only, topic in params
        ]
    )
    response = connection.call(request, AddPartitionsToTxnResponse, version)
    assert response.error_code == NONE
    found = [result.transactional_id for result in response.results_by_transaction]
    assert found == [producer.name for producer, _, _ in params]
    return [
        ErrorCode(result.topic_results[0].results_by_partition[0].partition_error_code)
        for result in response.results_by_transaction
    ]


@pytest.mark.parametrize(
    ("version", "absent"),
    [(4, ErrorCode.INVALID_TXN_STATE), (5, ErrorCode.TRANSACTION_ABORTABLE)],
)
def test_several_transactions_and_verification(
    connection: TransactionClient, name: str, topic: str, version: int, absent: ErrorCode
) -> None:
    one = TransactionalProducer(connection, name + "-one").init()
    other = TransactionalProducer(connection, name + "-other").init()
    assert batched(connection, version, (one, True, topic), (other, False, topic)) == [absent, NONE]
    assert batched(connection, version, (other, True, topic), (one, False, "nowhere")) == [
        NONE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    other.epoch -= 1
    assert batched(connection, version, (other, True, topic), (one, True, topic)) == [
        FENCED,
        absent,
    ]
    # Brokers may verify partitions of internal topics.
    assert batched(connection, version, (one, False, GROUP_METADATA_TOPIC)) == [NONE]
    assert batched(connection, version) == []


# -- consumer isolation ---------------------------------------------------------------------------


@pytest.mark.parametrize("committed", [True, False])
def test_read_committed_hides_an_open_transaction(
    connection: TransactionClient, producer, topic: str, committed: bool
) -> None:
    producer.add(topic)
    assert producer.produce(topic, b"a", b"b") is NONE
    shown = fetch_committed(connection, topic)
    assert (batches(shown), shown.last_stable_offset, shown.high_watermark) == ([], 0, 2)
    assert shown.aborted_transactions == []
    assert batches(connection.fetch(topic, 0).responses[0].partitions[0]) == [(0, False)]
    assert end_offset(connection, topic, READ_COMMITTED) == 0
    assert end_offset(connection, topic, 0) == 2

    assert producer.end(committed) is NONE
    shown = fetch_committed(connection, topic)
    assert (batches(shown), shown.last_stable_offset) == ([(0, False), (2, True)], 3)
    aborted = [(a.producer_id, a.first_offset) for a in shown.aborted_transactions or ()]
    assert aborted == ([] if committed else [(producer.producer_id, 0)])
    assert end_offset(connection, topic, READ_COMMITTED) == 3


def test_two_interleaved_transactions(connection: TransactionClient, name: str, topic: str) -> None:
    slow = TransactionalProducer(connection, name + "-slow").init()
    fast = TransactionalProducer(connection, name + "-fast").init()
    slow.add(topic)
    fast.add(topic)
    slow.produce(topic, b"slow")
    fast.produce(topic, b"fast")
    fast.end(True)
    assert fetch_committed(connection, topic).last_stable_offset == 0
    slow.end(False)
    shown = fetch_committed(connection, topic)
    assert shown.last_stable_offset == 4
    assert [a.producer_id for a in shown.aborted_transactions or ()] == [slow.producer_id]


def test_new_producer_aborts_the_previous_open_transaction(
    connection: TransactionClient, producer, topic: str
) -> None:
    producer.add(topic)
    producer.produce(topic, b"left behind")
    zombie_epoch = producer.epoch
    assert producer.request_init().error_code == ErrorCode.CONCURRENT_TRANSACTIONS
    assert fetch_committed(connection, topic).last_stable_offset == 2
    producer.init()
    assert producer.epoch == zombie_epoch + 2
    producer.add(topic)
    producer.produce(topic, b"new")
    new_epoch, producer.epoch = producer.epoch, zombie_epoch
    assert producer.produce(topic, b"zombie") is OLD_EPOCH
    assert producer.end(True) is FENCED
    producer.epoch = new_epoch
    assert producer.end(True) is NONE


# -- verification before appends (KIP-890) --------------------------------------------------------


@pytest.mark.parametrize(
    ("version", "rejected"),
    [
        (3, ErrorCode.INVALID_TXN_STATE),
        (10, ErrorCode.INVALID_TXN_STATE),
        (11, ErrorCode.TRANSACTION_ABORTABLE),
    ],
)
def test_nothing_is_appended_outside_of_a_transaction(
    producer, topic: str, new_topic, version: int, rejected: ErrorCode
) -> None:
    assert producer.produce(topic, b"too early", version=version) is rejected
    producer.add(new_topic())
    assert producer.produce(topic, b"elsewhere", version=version) is rejected
    producer.add(topic)
    assert producer.produce(topic, b"in time", version=version) is NONE
    assert producer.produce(topic, b"again", version=version) is NONE
    producer.end(True)
    assert producer.produce(topic, b"too late", version=version) is rejected


def test_produce_with_a_wrong_identity_is_rejected(producer, topic: str) -> None:
    producer.add(topic)
    denied = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    assert producer.produce(topic, b"-", transactional_id=None) is denied
    mapping = ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert producer.produce(topic, b"-", transactional_id="unknown") is mapping
    producer.request_init()  # aborts
    assert producer.produce(topic, b"-") is OLD_EPOCH


# -- offsets --------------------------------------------------------------------------------------


@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize("version", range(5))
def test_offsets_become_visible_when_the_transaction_commits(
    connection: TransactionClient, producer, topic: str, committed: bool, version: int
) -> None:
    group = f"group-of-{topic}"
    assert producer.add_offsets(group, version=min(version, 4)) is NONE
    assert producer.commit_offset(group, topic, 5, version=version) is NONE
    assert group_offset(connection, group, topic) == -1
    unstable = ErrorCode.UNSTABLE_OFFSET_COMMIT
    assert group_offset(connection, group, topic, require_stable=True) is unstable
    assert producer.end(committed) is NONE
    expected = 5 if committed else -1
    assert group_offset(connection, group, topic, require_stable=True) == expected
    # The next transaction of the same producer.
    assert producer.add_offsets(group) is NONE
    assert producer.commit_offset(group, topic, 9, version=version) is NONE
    assert group_offset(connection, group, topic) == expected
    assert producer.end(True) is NONE
    assert group_offset(connection, group, topic) == 9


@pytest.mark.parametrize(
    ("version", "rejected"),
    [(3, ErrorCode.INVALID_TXN_STATE), (4, ErrorCode.TRANSACTION_ABORTABLE)],
)
def test_offset_commit_requires_the_group_in_the_transaction(
    connection: TransactionClient, producer, topic: str, version: int, rejected: ErrorCode
) -> None:
    assert producer.commit_offset("g", topic, 1, version=version) is rejected
    producer.add_offsets("g")
    producer.end(False)
    assert producer.commit_offset("g", topic, 1, version=version) is rejected
    producer.add_offsets("g")
    producer.epoch -= 1
    assert producer.commit_offset("g", topic, 1, version=version) is OLD_EPOCH
    producer.epoch += 1
    assert producer.commit_offset("g", topic, 1, version=version) is NONE
    producer.epoch -= 1
    assert producer.commit_offset("g", topic, 1, version=version) is OLD_EPOCH


def test_invalid_transactional_offset_commits_are_rejected(
    connection: TransactionClient, producer, topic: str
) -> None:
    producer.add_offsets("g")
    assert producer.commit_offset("g", "nowhere", 1) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    too_long = ErrorCode.OFFSET_METADATA_TOO_LARGE
    assert producer.commit_offset("g", topic, 1, metadata="m" * 4097) is too_long
    assert producer.commit_offset("", topic, 1) is ErrorCode.INVALID_GROUP_ID
    response = connection.call(
        TxnOffsetCommitRequest(transactional_id="x", group_id="g"), TxnOffsetCommitResponse, 3
    )
    assert response.topics == []


def test_members_of_another_generation_are_fenced(
    connection: TransactionClient, producer, topic: str
) -> None:
    group = f"group-of-{topic}"
    producer.add_offsets(group)
    late = ErrorCode.ILLEGAL_GENERATION
    assert producer.commit_offset(group, topic, 1, member_id="m", generation=1) is late
    joined = connection.call(
        JoinGroupRequest(
            group_id=group,
            session_timeout_ms=10_000,
            rebalance_timeout_ms=10_000,
            protocol_type="consumer",
            protocols=[JoinGroupRequestProtocol(name="range", metadata=b"")],
        ),
        JoinGroupResponse,
        3,
    )
    member = {"member_id": joined.member_id}
    generation = joined.generation_id
    assert producer.commit_offset(group, topic, 1, generation=generation - 1, **member) is late
    assert producer.commit_offset(group, topic, 2, generation=generation, **member) is NONE
    # Producers from before KIP-447 send no member id.
    assert producer.commit_offset(group, topic, 3, version=2) is NONE
    producer.end(True)
    assert group_offset(connection, group, topic) == 3


# -- WriteTxnMarkers ------------------------------------------------------------------------------


def write_marker(
    producer: TransactionalProducer,
    topic: str,
    *,
    committed: bool = False,
    coordinator_epoch: int = 0,
    version: int = 1,
) -> ErrorCode:
    marker = WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        transaction_result=committed,
        coordinator_epoch=coordinator_epoch,
        topics=[WritableTxnMarkerTopic(name=topic, partition_indexes=[0])],
    )
    response = producer.connection.call(
        WriteTxnMarkersRequest(markers=[marker]), WriteTxnMarkersResponse, version
    )
    assert response.markers[0].producer_id == producer.producer_id
    return ErrorCode(response.markers[0].topics[0].partitions[0].error_code)


@pytest.mark.parametrize("version", [0, 1])
def test_write_txn_markers_ends_a_transaction(
    connection: TransactionClient, producer, topic: str, version: int
) -> None:
    producer.add(topic)
    producer.produce(topic, b"hanging")
    assert write_marker(producer, topic, version=version) is NONE
    shown = fetch_committed(connection, topic)
    assert shown.last_stable_offset == 2
    assert len(shown.aborted_transactions or ()) == 1
    assert producer.end(False) is NONE


def test_invalid_markers_are_rejected(connection: TransactionClient, producer, topic: str) -> None:
    producer.init()
    producer.add(topic)
    producer.produce(topic, b"-")
    assert write_marker(producer, "nowhere") is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    producer.epoch -= 1
    assert write_marker(producer, topic) is OLD_EPOCH
    producer.epoch += 1
    assert write_marker(producer, topic, coordinator_epoch=10) is NONE
    fenced = ErrorCode.TRANSACTION_COORDINATOR_FENCED
    assert write_marker(producer, topic, coordinator_epoch=9) is fenced
    assert fetch_committed(connection, topic).last_stable_offset == 2
    producer.producer_id = -1
    assert write_marker(producer, topic) is ErrorCode.INVALID_REQUEST
    response = connection.call(WriteTxnMarkersRequest(markers=[]), WriteTxnMarkersResponse, 1)
    assert response.markers == []


def test_a_marker_in_the_offsets_topic_ends_offsets_too(
    connection: TransactionClient, producer, topic: str
) -> None:
    group = f"group-of-{topic}"
    producer.add_offsets(group)
    producer.commit_offset(group, topic, 4)
    (partition,) = described(producer).topics[0].partitions
    marker = WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        transaction_result=True,
        coordinator_epoch=0,
        topics=[WritableTxnMarkerTopic(name=GROUP_METADATA_TOPIC, partition_indexes=[partition])],
    )
    connection.call(WriteTxnMarkersRequest(markers=[marker]), WriteTxnMarkersResponse, 1)
    assert group_offset(connection, group, topic, require_stable=True) == 4


# -- DescribeTransactions and ListTransactions ----------------------------------------------------


def described(producer: TransactionalProducer) -> TransactionState:
    request = DescribeTransactionsRequest(transactional_ids=[producer.name])
    (only,) = producer.connection.call(request, DescribeTransactionsResponse, 0).transaction_states
    return only


def test_describe_transactions(connection: TransactionClient, producer, topic: str) -> None:
    state = described(producer)
    assert (state.error_code, state.transactional_id) == (NONE, producer.name)
    assert (state.transaction_state, state.topics) == ("Empty", [])
    assert (state.transaction_timeout_ms, state.transaction_start_time_ms) == (60_000, -1)
    assert (state.producer_id, state.producer_epoch) == (producer.producer_id, 0)
    producer.add(topic)
    state = described(producer)
    assert state.transaction_state == "Ongoing"
    assert state.transaction_start_time_ms > 1_600_000_000_000
    assert [(t.topic, t.partitions) for t in state.topics] == [(topic, [0])]
    producer.end(True)
    assert described(producer).transaction_state == "CompleteCommit"
    request = DescribeTransactionsRequest(transactional_ids=["unknown", ""])
    response = connection.call(request, DescribeTransactionsResponse, 0)
    assert [state.error_code for state in response.transaction_states] == [
        ErrorCode.TRANSACTIONAL_ID_NOT_FOUND,
        ErrorCode.INVALID_REQUEST,
    ]


@pytest.mark.parametrize("version", [0, 1])
def test_list_transactions(
    connection: TransactionClient, producer, topic: str, version: int
) -> None:
    def listed(*states: str, **filters: object) -> ListTransactionsResponse:
        request = ListTransactionsRequest(
            state_filters=list(states),
            producer_id_filters=[producer.producer_id],
            **filters,
        )
        return connection.call(request, ListTransactionsResponse, version)

    (only,) = listed().transaction_states
    assert (only.transactional_id, only.producer_id, only.transaction_state) == (
        producer.name,
        producer.producer_id,
        "Empty",
    )
    assert listed("Ongoing").transaction_states == []
    producer.add(topic)
    assert len(listed("Ongoing").transaction_states) == 1
    assert listed("Ongoing", "Odd").unknown_state_filters == ["Odd"]
    if version == 1:
        assert listed(duration_filter=3_600_000).transaction_states == []


# -- restarts -------------------------------------------------------------------------------------


def test_transactions_continue_after_a_restart(tmp_path: Path) -> None:
    def port_of(broker: EmbeddedBroker) -> int:
        return int(broker.bootstrap.rpartition(":")[2])

    directory = str(tmp_path / "data")
    with (
        EmbeddedBroker(SETTINGS, data_dir=directory) as broker,
        TransactionClient(port_of(broker)) as connection,
    ):
        connection.find_coordinators()
        connection.create_topic("t")
        producers = [
            TransactionalProducer(connection, name).init()
            for name in ("commits", "aborts", "leaves")
        ]
        for number, producer in enumerate(producers):
            producer.add("t")
            producer.add_offsets(producer.name)
            producer.produce("t", b"before")
            assert producer.commit_offset(producer.name, "t", number) is NONE
    with (
        EmbeddedBroker(SETTINGS, data_dir=directory) as broker,
        TransactionClient(port_of(broker)) as connection,
    ):
        for producer in producers:
            producer.connection = connection
            assert described(producer).transaction_state == "Ongoing"
        commits, aborts, leaves = producers
        assert fetch_committed(connection, "t").last_stable_offset == 0
        assert commits.produce("t", b"after") is NONE
        assert commits.end(True) is NONE
        assert aborts.end(False) is NONE
        unstable = ErrorCode.UNSTABLE_OFFSET_COMMIT
        assert group_offset(connection, "commits", "t", True) == 0
        assert group_offset(connection, "aborts", "t", True) == -1
        assert group_offset(connection, "leaves", "t", True) is unstable
        assert leaves.request_init().error_code == ErrorCode.CONCURRENT_TRANSACTIONS
        assert group_offset(connection, "leaves", "t", True) == -1
        shown = fetch_committed(connection, "t")
        assert shown.last_stable_offset == shown.high_watermark
        aborted = {a.producer_id for a in shown.aborted_transactions or ()}
        assert aborted == {aborts.producer_id, leaves.producer_id}
        request = fetch_committed(connection, TRANSACTION_STATE_TOPIC)
        assert request.error_code == NONE


# -- transaction version 2 (KIP-890) --------------------------------------------------------------


def ended(producer: TransactionalProducer, committed: bool) -> EndTxnResponse:
    """Send EndTxn and wait until the transaction has completed on all partitions."""
    responses: list[EndTxnResponse] = []

    def over() -> bool:
        responses.append(producer.request_end(committed))
        assert responses[-1].error_code in (NONE, ErrorCode.CONCURRENT_TRANSACTIONS)
        return len(responses) > 1 and responses[-1].error_code == NONE

    wait_for("the end of the transaction", over)
    assert responses[-1] == responses[0], "a lost response is repeated"
    return responses[0]


def test_each_end_txn_bumps_the_epoch(connection: TransactionClient, topic: str) -> None:
    producer = TransactionalProducer(connection, topic).init()
    offsets = []
    for committed, epoch in ((True, 1), (False, 2), (True, 3)):
        offsets.append(end_offset(connection, topic, 0))
        assert producer.produce(topic, b"x", version=12) is NONE, "the leader has added it"
        response = ended(producer, committed)
        assert (response.producer_id, response.producer_epoch) == (producer.producer_id, epoch)
        assert producer.produce(topic, b"late", version=12) is OLD_EPOCH, "by the marker"
        producer.epoch = epoch
        producer.sequences.clear()
    data = fetch_committed(connection, topic)
    assert [aborted.first_offset for aborted in data.aborted_transactions or ()] == [offsets[1]]
    assert end_offset(connection, topic, READ_COMMITTED) == 6, "nothing hangs"


def test_group_coordinator_adds_the_offsets_partition_to_the_transaction(
    connection: TransactionClient, topic: str
) -> None:
    producer = TransactionalProducer(connection, topic).init()
    assert producer.commit_offset(topic, topic, 5, version=5) is NONE
    assert group_offset(connection, topic, topic) == -1
    ended(producer, True)
    assert group_offset(connection, topic, topic) == 5


def test_abort_is_allowed_without_an_ongoing_transaction(
    connection: TransactionClient, topic: str
) -> None:
    producer = TransactionalProducer(connection, topic).init()
    assert producer.request_end(True).error_code == ErrorCode.INVALID_TXN_STATE
    response = producer.request_end(False)
    assert (response.error_code, response.producer_epoch) == (NONE, producer.epoch + 1)


@pytest.mark.parametrize(("version", "lowest"), [(3, 1), (4, 0)])
def test_api_versions_advertises_the_transaction_version(
    connection: TransactionClient, version: int, lowest: int
) -> None:
    request = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    response = connection.call(request, ApiVersionsResponse, version)
    supported = {f.name: (f.min_version, f.max_version) for f in response.supported_features}
    assert supported["transaction.version"] == (lowest, 2)
    finalized = {f.name: f.max_version_level for f in response.finalized_features}
    assert finalized["transaction.version"] == 2
    assert response.finalized_features_epoch == 0
