"""The applications of the simulated year, with a model of what they must read."""

import random
from collections import defaultdict
from contextlib import closing
from itertools import count
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from kavka.broker.coordination.ownership import partition_for
from tests.year.clock import DAY, SimulatedClock

TOPICS = {
    "events": {},
    "rare": {},  # retention empties it between its records
    "ledger": {"retention.ms": "-1"},
    "state": {"cleanup.policy": "compact"},
}
_PARTITIONS = 3
_TIMEOUT = 60
QUICK_RETRIES = {  # a skip closes the clients' connections as idle
    "reconnect.backoff.ms": 5,
    "reconnect.backoff.max.ms": 50,
    "retry.backoff.ms": 10,
    "metadata.recovery.strategy": "none",
    "log_level": 0,
}


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    key: bytes
    value: bytes | None


class Workload:
    """Clients that stay open all year, and jobs that leave ids, groups and topics behind."""

    def __init__(self, settings: dict[str, str], clock: SimulatedClock) -> None:
        self._settings = settings | QUICK_RETRIES
        self._clock = clock
        self._random = random.Random(1)
        self._numbers = count()
        # Spread over all partitions of the internal topics, the jobs would take years to reach a
        # steady number of files.
        names = (f"job-{number}" for number in count())
        self._job_names = (name for name in names if partition_for(name, 50) == 0)
        self._written: dict[str, list[Record]] = defaultdict(list)  # acknowledged and committed
        self._billed = 0  # how many of the ledger's records the group has read
        self._commits = 0
        admin = AdminClient(self._settings)
        topics = [NewTopic(name, _PARTITIONS, config=config) for name, config in TOPICS.items()]
        for created in admin.create_topics(topics).values():
            created.result()
        self._producer = self._new_producer()
        [configs] = admin.describe_configs([ConfigResource("topic", "events")]).values()
        self._retention_ms = int(configs.result()["retention.ms"].value)
        self._transactional = self._new_producer("application")
        with closing(self._new_consumer("application")) as consumer:
            self._group = consumer.consumer_group_metadata()

    def close(self) -> None:
        del self._producer, self._transactional

    # -- writing --------------------------------------------------------------------------------

    def produce(self, topic: str) -> None:
        self._written[topic] += self._write(self._producer, topic)

    def transact(self) -> None:
        """Change some keys and the group's offset. A fifth of the transactions abort."""
        producer = self._transactional
        producer.begin_transaction()
        records = self._write(producer, "state")
        offsets = [TopicPartition("ledger", 0, self._commits + 1)]
        producer.send_offsets_to_transaction(offsets, self._group, _TIMEOUT)
        if self._commits and self._random.random() < 0.2:
            producer.abort_transaction(_TIMEOUT)
        else:
            producer.commit_transaction(_TIMEOUT)
            self._written["state"] += records
            self._commits += 1

    def run_job(self) -> None:
        """Write with a new producer id, and read with a group that never returns."""
        self._written["events"] += self._write(self._new_producer(), "events")
        assert self._consume("events", next(self._job_names), "consumer")

    def abandon_transaction(self) -> None:
        producer = self._new_producer(next(self._job_names))
        producer.begin_transaction()
        self._write(producer, "state")

    def use_temporary_topic(self) -> None:
        name = next(self._job_names)
        admin = AdminClient(self._settings)
        admin.create_topics([NewTopic(name, _PARTITIONS)])[name].result()
        written = self._write(self._new_producer(), name)
        assert self._consume(name, name, "classic") == sorted(written)
        admin.delete_topics([name])[name].result()

    def _new_producer(self, transactional_id: str | None = None) -> Producer:
        settings = {"enable.idempotence": True, "client.id": f"writer-{next(self._numbers)}"}
        if transactional_id:
            settings["transactional.id"] = transactional_id
        producer = Producer(self._settings | settings)
        producer.list_topics("events", timeout=_TIMEOUT)  # connects at once
        if transactional_id:
            producer.init_transactions(_TIMEOUT)
        return producer

    def _write(self, producer: Producer, topic: str) -> list[Record]:
        """Write a record to each partition. A third are tombstones."""
        delivered: list[Message] = []
        for partition in range(_PARTITIONS):
            producer.produce(
                topic,
                key=b"%d-%d" % (partition, self._random.randrange(10)),
                value=self._random.randbytes(300) if self._random.randrange(3) else None,
                partition=partition,
                timestamp=self._clock.now_ms(),
                on_delivery=lambda _, message: delivered.append(message),
            )
        assert producer.flush(_TIMEOUT) == 0
        return [_record_of(each) for each in delivered]

    # -- reading --------------------------------------------------------------------------------

    def bill(self) -> None:
        """Resume a group, which must get exactly the records since its last run."""
        new = self._written["ledger"][self._billed :]
        assert self._consume("ledger", "billing", "consumer") == sorted(new)
        self._billed += len(new)

    def verify(self) -> None:
        """Compare all topics, and the offset that the transactions commit, with the model."""
        assert self._read("ledger") == sorted(self._written["ledger"])
        for topic in ("events", "rare"):
            found = set(self._read(topic))
            retention_ms = self._retention_ms
            # Each day's records have a segment of their own, and retention runs once a day.
            age_max_ms = retention_ms + 2 * DAY * 1000
            assert self._newer(topic, retention_ms) <= found <= self._newer(topic, age_max_ms)
        state = self._read("state")
        assert set(state) <= set(self._written["state"])
        assert _table_of(state) == _table_of(self._written["state"])
        assert len(state) < 60 * _PARTITIONS, "compaction has fallen behind"
        with closing(self._new_consumer("application")) as consumer:
            [committed] = consumer.committed([TopicPartition("ledger", 0)], _TIMEOUT)
        assert committed.offset == self._commits

    def _newer(self, topic: str, age_ms: int) -> set[Record]:
        since = self._clock.now_ms() - age_ms
        return {each for each in self._written[topic] if each.timestamp > since}

    def _new_consumer(self, group: str, protocol: str = "classic") -> Consumer:
        settings = {
            "group.id": group,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
        return Consumer(self._settings | settings)

    def _read(self, topic: str) -> list[Record]:
        with closing(self._new_consumer("verifier")) as consumer:
            consumer.assign([TopicPartition(topic, each) for each in range(_PARTITIONS)])
            return _read_to_end(consumer)

    def _consume(self, topic: str, group: str, protocol: str) -> list[Record]:
        with closing(self._new_consumer(group, protocol)) as consumer:
            consumer.subscribe([topic])
            records = _read_to_end(consumer)
            consumer.commit(asynchronous=False)
        return records


def _read_to_end(consumer: Consumer) -> list[Record]:
    records = []
    ended = set()
    while len(ended) < _PARTITIONS:
        message = consumer.poll(_TIMEOUT)
        assert message is not None, "the consumer is stuck"
        if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
            ended.add(message.partition())
        else:
            records.append(_record_of(message))
    return sorted(records)


def _record_of(message: Message) -> Record:
    assert message.error() is None
    _, timestamp = message.timestamp()
    return Record(message.partition(), message.offset(), timestamp, message.key(), message.value())


def _table_of(records: list[Record]) -> dict[bytes, bytes]:
    latest = {each.key: each.value for each in records}
    return {key: value for key, value in latest.items() if value is not None}
