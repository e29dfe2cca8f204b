"""Sequences of transactions, using transaction protocol v1 and v2 (KIP-890)."""

from kavka.protocol.messages import k24_add_partitions_to_txn as k24
from kavka.protocol.messages import k27_write_txn_markers as k27
from kavka.protocol.messages import k28_txn_offset_commit as k28
from kavka.protocol.messages.k00_produce import ProduceRequest
from kavka.protocol.messages.k22_init_producer_id import InitProducerIdRequest
from kavka.protocol.messages.k25_add_offsets_to_txn import AddOffsetsToTxnRequest
from kavka.protocol.messages.k26_end_txn import EndTxnRequest
from kavka.protocol.messages.k65_describe_transactions import DescribeTransactionsRequest
from kavka.protocol.messages.k66_list_transactions import ListTransactionsRequest
from kavka.protocol.records.batch import TRANSACTIONAL_MASK
from tests.differential import batches, writes
from tests.differential.accepted import Situation
from tests.differential.logs import MAX_EPOCH, Writer
from tests.differential.normalise import OWN_PRODUCER_IDS
from tests.differential.offsets import Offsets, draw_commit, draw_identity
from tests.differential.pair import leaves, succeeded
from tests.differential.partitions import by_topic, create_topics, draw_partitions
from tests.differential.reads import Reader

MAX_TIMEOUT_MS = 900_000
SHORT_TIMEOUT_MS = 1
FIRST_VERSION_OF_PROTOCOL_2 = {ProduceRequest: 12, EndTxnRequest: 5, k28.TxnOffsetCommitRequest: 5}


class TransactionalProducer:
    """A producer that follows its protocol, but makes mistakes at ``error_rate``."""

    def __init__(self, pair, name, offsets, error_rate):
        self.pair = pair
        self.id = f"{pair.prefix}{name}"
        self.offsets = offsets
        self.partitions = offsets.partitions
        self.error_rate = error_rate
        self.protocol = pair.pick(1, 2)
        self.identities = [(OWN_PRODUCER_IDS, 0)]
        """Every (producer id, epoch) that the producer has had, with the current one last."""
        self._sequences = {}
        self._last_request = None
        self._times_out = False
        self._epoch = -1  # the epoch according to the coordinator

    def steps(self):
        """Return the steps with their weights."""
        return {
            self.produce: 8,
            self.end: 5,
            self.commit_offsets: 2,
            self.add_partitions: 1,
            self.init: 1.5,
            self.retry: 1.5,
            self.describe: 1,
        }

    def _errs(self):
        return self.pair.chance(self.error_rate)

    def _draw_identity(self):
        producer_id, epoch = self.identities[-1]
        if not self._errs():
            return producer_id, epoch
        return self.pair.pick(
            *self.identities[-3:],
            (producer_id, epoch - 1),
            (producer_id, min(epoch + 1, MAX_EPOCH)),
            (OWN_PRODUCER_IDS, epoch),
        )

    def _draw_version(self, request_type):
        first = FIRST_VERSION_OF_PROTOCOL_2[request_type]
        if self.protocol == 2:
            return self.pair.version(request_type, lowest=first)
        return self.pair.version(request_type, highest=first - 1)

    def _call(self, request, version=None):
        """Send a request to the coordinator, and wait for the markers that it causes."""
        version = self.pair.version(type(request)) if version is None else version
        self._last_request = (request, version)
        wrong_epoch = getattr(request, "producer_epoch", -1) not in (-1, self._epoch)
        with self.pair.during(Situation.INIT_WITH_WRONG_EPOCH, wrong_epoch):
            response = self.pair.call(request, version)
        if isinstance(request, k28.TxnOffsetCommitRequest):
            self.offsets.check_rejection(request.group_id, response)
        if not response.get("error_code") and response.get("producer_id", -1) >= 0:
            self.identities.append((response["producer_id"], response["producer_epoch"]))
        described = self.pair.until(self._describe_request(), 0, self._is_settled)
        self._times_out = SHORT_TIMEOUT_MS in leaves(described, "transaction_timeout_ms")
        self._epoch = next(leaves(described, "producer_epoch"))
        return response

    def _describe_request(self):
        return DescribeTransactionsRequest(transactional_ids=[self.id])

    def _is_settled(self, response):
        described = response["transaction_states"][self.id]
        if described["transaction_state"] == "Ongoing":
            return described["transaction_timeout_ms"] != SHORT_TIMEOUT_MS
        return not described["transaction_state"].startswith("Prepare")

    def init(self):
        pair = self.pair
        producer_id, epoch = pair.pick((-1, -1), self._draw_identity())
        timeout = pair.mostly(600_000, SHORT_TIMEOUT_MS, rate=0.06)
        if self._errs():
            timeout = pair.around(-1, MAX_TIMEOUT_MS)
            self.protocol = pair.pick(1, 2)
        request = InitProducerIdRequest(
            transactional_id=pair.mostly(self.id, "", rate=self.error_rate / 4),
            transaction_timeout_ms=timeout,
            producer_id=producer_id,
            producer_epoch=epoch,
        )
        if not succeeded(self._call(request)) and not self._errs():
            self._call(
                InitProducerIdRequest(transactional_id=self.id, transaction_timeout_ms=600_000)
            )

    def add_partitions(self, partitions=None):
        producer_id, epoch = self._draw_identity()
        topics = [
            k24.AddPartitionsToTxnTopic(name=topic, partitions=[each.index for each in group])
            for topic, group in by_topic(partitions or draw_partitions(self.pair, self.partitions))
        ]
        request = k24.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self.id,
            v3_and_below_producer_id=producer_id,
            v3_and_below_producer_epoch=epoch,
            v3_and_below_topics=topics,
        )
        self._call(request, self.pair.version(type(request), highest=3))

    def produce(self):
        pair = self.pair
        partitions = draw_partitions(pair, self.partitions, self.error_rate / 4)
        if self._times_out:
            self.add_partitions(partitions)  # a write would race with the timeout
            return
        if self.protocol == 1 and not self._errs():
            self.add_partitions(partitions)
        producer_id, epoch = identity = self._draw_identity()
        data, next_sequences, repeats_sequence = {}, {}, False
        for partition in partitions:
            expected = self._sequences.get((identity, partition), 0)
            sequence = pair.pick(0, expected + 1) if self._errs() else expected
            repeats_sequence |= sequence < expected
            records = batches.draw_records(pair)
            data[partition] = batches.build(
                records,
                pair.mostly(0, 1, 3),
                flags=pair.mostly(TRANSACTIONAL_MASK, 0, rate=self.error_rate / 4),
                producer_id=producer_id,
                producer_epoch=epoch,
                base_sequence=sequence,
            )
            next_sequences[partition] = sequence + len(records)
        transactional_id = pair.mostly(self.id, None, f"{self.id}-none", rate=self.error_rate / 4)
        version = self._draw_version(ProduceRequest)
        self._last_request = (writes.produce_request(data, -1, transactional_id), version)
        if repeats_sequence:
            pair.situations.append(Situation.REPEATED_SEQUENCE)
        accepted = writes.produce(pair, data, version, transactional_id=transactional_id)
        for partition in accepted:
            self._sequences[identity, partition] = next_sequences[partition]
        if repeats_sequence or len(accepted) < len(data):
            pair.situations.append(Situation.AFTER_UNWRITTEN_LOW_SEQUENCE)

    def commit_offsets(self):
        pair, group = self.pair, self.offsets.group
        if self._times_out:
            return
        producer_id, epoch = self._draw_identity()
        own = {"transactional_id": self.id, "producer_id": producer_id, "producer_epoch": epoch}
        if self.protocol == 1 and not self._errs():
            self._call(AddOffsetsToTxnRequest(group_id=group, **own))
        member = draw_identity(pair, self.offsets.identities())
        version = self._draw_version(k28.TxnOffsetCommitRequest)
        topics = [
            k28.TxnOffsetCommitRequestTopic(
                **({"name": topic} if version < 6 else {"topic_id": drawn[0].topic_id}),
                partitions=[
                    k28.TxnOffsetCommitRequestPartition(**draw_commit(pair, each)) for each in drawn
                ],
            )
            for topic, drawn in by_topic(draw_partitions(pair, self.partitions))
        ]
        request = k28.TxnOffsetCommitRequest(
            group_id=group,
            member_id=member.member_id,
            generation_id=member.epoch,
            group_instance_id=member.instance_id,
            topics=topics,
            **own,
        )
        self._call(request, version)

    def end(self):
        producer_id, epoch = self._draw_identity()
        request = EndTxnRequest(
            transactional_id=self.id,
            producer_id=producer_id,
            producer_epoch=epoch,
            committed=self.pair.chance(0.6),
        )
        self._call(request, self._draw_version(EndTxnRequest))

    def write_marker(self):
        """Write a marker directly, like a delayed marker or ``kafka-transactions abort``."""
        pair = self.pair
        producer_id, epoch = self.identities[-1]
        partition = pair.pick(*self.partitions)
        marker = k27.WritableTxnMarker(
            producer_id=producer_id,
            producer_epoch=max(0, min(pair.around(epoch), MAX_EPOCH)),
            transaction_result=pair.chance(0.3),
            topics=[
                k27.WritableTxnMarkerTopic(
                    name=partition.topic, partition_indexes=[pair.mostly(partition.index, 99)]
                )
            ],
            coordinator_epoch=pair.pick(0, 0, -1),
            transaction_version=self.protocol,
        )
        pair.call(k27.WriteTxnMarkersRequest(markers=[marker]))

    def use_up_epochs(self):
        """Raise the epoch until only a few are left."""
        request = InitProducerIdRequest(transactional_id=self.id, transaction_timeout_ms=600_000)
        remaining = MAX_EPOCH - self.pair.pick(2, 3, 4)
        while count := min(remaining, 200):  # pipelined, and only the last response is compared
            for _ in range(count):
                self.pair.send(request, 4, "main")
            for side in self.pair.sides * count:
                side.receive(request, 4, "main")
            remaining -= count
        self._call(request)

    def retry(self):
        """Send the last request again, as after a lost response."""
        if self._last_request:
            self.pair.situations.append(Situation.REPEATED_SEQUENCE)
            self._call(*self._last_request)

    def describe(self):
        self.pair.read(self._describe_request())
        producer_id, _ = self.identities[-1]
        request = ListTransactionsRequest(
            state_filters=self.pair.pick([], ["Ongoing"], ["Empty", "CompleteAbort", "none"]),
            producer_id_filters=[producer_id],
            transactional_id_pattern=self.pair.pick(
                None, "", self.id, self.id[:-1], f"(?i){self.id.upper()}", r"\w+-.*", "a|("
            ),
        )
        self.pair.read(request)


def transactions(pair):
    """Interleave two producers' transactions with plain writes, offset commits and reads."""
    config = pair.pick({}, {"segment.bytes": 1000})
    partitions = create_topics(pair, (pair.pick(1, 2), config))
    for each in partitions:
        each.stamped_by_broker = True  # by the markers
    reader, writer = Reader(pair, partitions), Writer(pair, partitions)
    offsets = Offsets(pair, partitions)
    error_rate = pair.pick(0, 0.05, 0.2)
    producers = [TransactionalProducer(pair, name, offsets, error_rate) for name in "ab"]
    steps = reader.steps() | {writer.produce: 1, writer.delete_records: 0.7}
    steps |= {offsets.fetch: 3, offsets.commit: 1, offsets.delete: 0.3, offsets.delete_group: 0.3}
    try:
        for producer in producers:
            producer.init()
            steps |= producer.steps()
        pair.run_steps(40, steps)
        # This comes last, because afterwards the coordinator's own markers may be rejected forever.
        pair.run_steps(pair.pick(0, 2), {each.write_marker: 1 for each in producers})
        reader.fetch_everything()
        for producer in producers:
            producer.describe()
    finally:
        reader.close_session()


def epoch_exhaustion(pair):
    """Run transactions while a producer's epochs run out and it gets a new producer id."""
    partitions = create_topics(pair, (2, {}))
    producer = TransactionalProducer(pair, "a", Offsets(pair, partitions), 0.05)
    producer.use_up_epochs()
    pair.run_steps(80, producer.steps())
    Reader(pair, partitions).fetch_everything()
