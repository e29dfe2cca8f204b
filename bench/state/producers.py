"""The state that producers leave behind."""

from typing import Final

from bench.state.kind import PRELOADED_PART, TRANSACTION_KEY, Kind, Occasions
from bench.state.site import PREFIX, Site
from bench.wire import produce_frame
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.protocol.messages import k61_describe_producers as k61
from kavka.protocol.messages import k66_list_transactions as k66
from kavka.protocol.records import internal_topics as stored
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record

_SINK: Final = f"{PREFIX}orders-sink"
_FIRST_PRELOADED_ID: Final = 1_000_000_000  # above those that the broker assigns
_TOPIC: Final = f"{PREFIX}events"
_SEGMENT_MS: Final = 3_000_000  # less than the hour by which a timestamp may be ahead


class TransactionalIds(Kind):
    """Idle ids, as from a week of 8 Flink tasks that take a new one every 10 s."""

    label = "transactional ids"
    tenfold = 480_000

    def __init__(self, site: Site, size: int) -> None:
        super().__init__(site, size)
        self.start_coordinator(TRANSACTION_KEY)
        self.reload()  # the memory is compared with that after another restart

    def preload(self) -> int:
        count = int(self.size * PRELOADED_PART)
        self.load_records("__transaction_state", map(self._entry, range(count)))
        return count

    def _entry(self, number: int) -> tuple[str, bytes, bytes]:
        name = f"{_SINK}-{number}"
        value = stored.TransactionLogValue(
            producer_id=_FIRST_PRELOADED_ID + number,
            transaction_timeout_ms=60_000,
            transaction_partitions=None,
            transaction_last_update_timestamp_ms=self.created_ms,
            transaction_start_timestamp_ms=-1,
        )
        return name, stored.encode_transaction_key(name), stored.encode_transaction_value(value)

    def build(self, numbers: range) -> None:
        requests = (
            k22.InitProducerIdRequest(
                transactional_id=f"{_SINK}-{number}", transaction_timeout_ms=60_000
            )
            for number in numbers
        )
        for response in self.call_all(requests, k22.InitProducerIdResponse, 1):
            assert not response.error_code, response

    def occasions(self) -> Occasions:
        return {"ListTransactions": self._list_all}

    def is_loaded(self) -> bool:
        return not self._list("Ongoing").error_code

    def _list_all(self) -> None:
        assert len(self._list().transaction_states) == self.size

    def _list(self, *states: str) -> k66.ListTransactionsResponse:
        request = k66.ListTransactionsRequest(state_filters=list(states))
        return self.site.client.call(request, k66.ListTransactionsResponse, 0)


class ProducerIds(Kind):
    """The ids in one partition, as from a day of ten short-lived producers a second."""

    label = "producer ids"
    tenfold = 864_000

    def __init__(self, site: Site, size: int) -> None:
        super().__init__(site, size)
        site.client.create_topic(_TOPIC, settings={"segment.ms": _SEGMENT_MS})

    def build(self, numbers: range) -> None:
        frames = (_frame(number, 0, self.created_ms) for number in numbers)
        self.site.client.pump(frames, 500, _TOPIC)

    def occasions(self) -> Occasions:
        return {"a segment rolls": self._roll, "DescribeProducers": self._describe}

    def _roll(self) -> None:
        self.site.client.pump([_frame(0, 1, self.created_ms + _SEGMENT_MS + 1)], 1, _TOPIC)
        assert (self.site.broker.directory / f"data/{_TOPIC}-0/{self.size:020}.log").exists()

    def _describe(self) -> None:
        request = k61.DescribeProducersRequest(
            topics=[k61.TopicRequest(name=_TOPIC, partition_indexes=[0])]
        )
        (topic,) = self.site.client.call(request, k61.DescribeProducersResponse, 0).topics
        assert len(topic.partitions[0].active_producers) == self.size


def _frame(producer_id: int, sequence: int, timestamp: int) -> bytes:
    batch = build_batch(
        [Record(0, timestamp, None, b"event")],
        base_offset=0,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=sequence,
    )
    return produce_frame(_TOPIC, 0, batch, acks=-1)
