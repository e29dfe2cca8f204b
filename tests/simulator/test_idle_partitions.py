"""A fetch that skips its idle partitions gets the same bytes, at the same time, as a full one.

Each consumer sends every request on two connections, which the broker reads in the same instant.
For the client id ``full``, the broker remembers, tracks and counts nothing, and always reads every
partition.
"""

import asyncio
import errno
import random
from collections import Counter
from contextlib import suppress
from itertools import groupby

import pytest

from kavka.broker.fetch import changes
from kavka.broker.fetch.delayed_fetch import DelayedFetch
from kavka.broker.fetch.empty_poll import EmptyPoll
from kavka.broker.fetch.min_bytes import FetchCount
from kavka.broker.fetch.repeats import RepeatedFetch, RepeatedFetches
from kavka.broker.handlers import k01_fetch
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k01_fetch as k01
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.messages import k49_alter_client_quotas as k49
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import TopicPartition
from kavka.storage.log.append import AppendOrigin
from kavka.storage.log.deletion import delete_oldest
from kavka.wire_client import BrokerAddress, BrokerClient
from tests.simulator import admin, damage
from tests.simulator.cluster import Cluster
from tests.simulator.network import PORT, host_of
from tests.simulator.steps import RACK_AWARE, pass_time
from tests.support import secured
from tests.support.logs import batch
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

REPLICATED = [TopicPartition("t", index) for index in range(3)]
LOCAL = [TopicPartition("local", index) for index in range(8)]
VERSIONS = range(4, 19)
WAIT = 0.1
PAUSE = 0.03  # between a response and the next request
SESSION_ID = slice(6, 10)
ANY, TOPIC, READ, DENY = 1, 2, 3, 2


@pytest.fixture
def seen(monkeypatch) -> Counter:
    """Exempt the clients ``full-*`` from all shortcuts, and count those that the others take."""
    counts = Counter()
    remember, track = RepeatedFetches.remember, DelayedFetch._track_changes
    build_options = k01_fetch._options

    def is_fast(options) -> bool:
        return not options.request.client_id.startswith("full")

    def options_without_skipping(*arguments):
        options = build_options(*arguments)
        options.incremental &= is_fast(options)
        return options

    def remember_if_fast(self, options, *others) -> None:
        if is_fast(options):
            remember(self, options, *others)

    def track_if_fast(self, result) -> None:
        if is_fast(self._options):
            counts["tracked"] += 1
            track(self, result)

    def count_if_fast(self, changed, may_complete=FetchCount.may_complete) -> bool:
        must_read = not is_fast(self._options) or may_complete(self, changed)
        counts["counted"] += not must_read
        return must_read

    monkeypatch.setattr(FetchCount, "may_complete", count_if_fast)
    monkeypatch.setattr(k01_fetch, "_options", options_without_skipping)
    monkeypatch.setattr(RepeatedFetches, "remember", remember_if_fast)
    monkeypatch.setattr(DelayedFetch, "_track_changes", track_if_fast)
    monkeypatch.setattr(changes, "FULL_READ_SECONDS", float("inf"))
    for kind in (RepeatedFetch, EmptyPoll):

        def counted(self, *arguments, accept=kind.accept) -> bool:
            accepted = accept(self, *arguments)
            counts[type(self)] += accepted
            return accepted

        monkeypatch.setattr(kind, "accept", counted)
    return counts


class Consumer:
    """A consumer of broker 1 that has a session, or rotates, shuffles or repeats its partitions."""

    def __init__(self, site: "Site", style: str, version: int, tps: list[TopicPartition]) -> None:
        self.site, self.style, self.version = site, style, version
        self.rng = site.rng
        self.order = list(tps)
        self.offsets = dict.fromkeys(tps, 0)
        self.fields = {
            "max_wait_ms": int(WAIT * 1000),
            "min_bytes": self.rng.choice((1, 1, 1, 200)),
            "max_bytes": self.rng.choice((100, 1 << 20)),
            "isolation_level": self.rng.randrange(2),
        }
        self.limit = 1 << 20
        self.left_out = None
        self.session_ids = [0, 0]
        self.epoch = 0 if style == "session" else -1
        self.sent = {}
        self._refresh_metadata()

    def _refresh_metadata(self) -> None:
        metadata = self.site.broker.metadata
        self.ids = {tp.topic: metadata.topic_id(tp.topic) or b"?" * 16 for tp in self.order}
        states = {tp: metadata.partition(*tp) for tp in self.order}
        self.epochs = {tp: state.leader_epoch if state else -1 for tp, state in states.items()}

    async def run(self) -> None:
        address = BrokerAddress(1, host_of(1), PORT)
        # Under a shared quota, the order of simultaneous responses would decide which is throttled.
        links = [
            await BrokerClient.connect(address, f"{name}-{self.style}", request_timeout=100)
            for name in ("fast", "full")
        ]
        while True:
            await asyncio.sleep(PAUSE)
            body = self._next_request()
            count = 2 if self.epoch < 0 and self.rng.random() < 0.03 else 1  # pipelined
            pairs = []
            for _ in range(count):
                pairs.append([self._send(link, side, body) for side, link in enumerate(links)])
                body.topics.reverse()
            for fast, full in pairs:
                assert await fast == await full, (self.style, self.version, self.site.history)
            self._consume(codec.decode(k01.FetchResponse, fast.result()[1], self.version))

    def _send(self, link: BrokerClient, side: int, body: k01.FetchRequest) -> asyncio.Future:
        """Return a future for the time and the bytes of the response."""
        future = asyncio.get_running_loop().create_future()

        def received(view: memoryview) -> None:
            data = bytearray(view)
            if self.style == "session":
                self.session_ids[side] = int.from_bytes(data[SESSION_ID], "big")
                data[SESSION_ID] = bytes(4)
            future.set_result((self.site.cluster.world.now, bytes(data)))

        body.session_id = self.session_ids[side]
        link.exchange(body, self.version, received, future.set_exception)
        return future

    def _next_request(self) -> k01.FetchRequest:
        if self.style == "rotate":
            self.order.append(self.order.pop(0))
        elif self.style == "shuffle":
            self.rng.shuffle(self.order)
        wanted = {
            tp: k01.FetchPartition(
                partition=tp.partition,
                fetch_offset=self.offsets[tp],
                current_leader_epoch=self.epochs[tp],
                partition_max_bytes=self.limit,
            )
            for tp in self.order
            if tp != self.left_out
        }
        known = self.sent if self.epoch > 0 else {}
        self.sent, self.left_out = wanted, None
        named = [tp for tp in wanted if known.get(tp) != wanted[tp]]
        return k01.FetchRequest(
            session_epoch=self.epoch,
            topics=[
                k01.FetchTopic(
                    topic=name, topic_id=self.ids[name], partitions=[wanted[tp] for tp in tps]
                )
                for name, tps in groupby(named, lambda tp: tp.topic)
            ],
            forgotten_topics_data=[
                k01.ForgottenTopic(topic=name, topic_id=self.ids[name], partitions=[index])
                for name, index in known.keys() - wanted.keys()
            ],
            **self.fields,
        )

    def _consume(self, response: k01.FetchResponse) -> None:
        seen, ids = self.site.seen, self.ids
        names = {topic_id: name for name, topic_id in ids.items()}
        seen["throttled"] += response.throttle_time_ms > 0
        for topic in response.responses:
            for data in topic.partitions:
                tp = TopicPartition(topic.topic or names[topic.topic_id], data.partition_index)
                seen[data.error_code] += 1
                seen["redirected"] += data.preferred_read_replica >= 0
                for position, _, _ in iter_batches(data.records):
                    self.offsets[tp] = read_header(data.records, position).next_offset
                if data.error_code:
                    partition = self.site.broker.replicas.find(*tp)
                    self.offsets[tp] = partition.high_watermark if partition else 0
        if any(data.error_code for topic in response.responses for data in topic.partitions):
            self._refresh_metadata()
        if self.style == "session":
            self.epoch = self.epoch + 1 if self.session_ids[0] and ids == self.ids else 0


class Site:
    """A cluster with consumers, and the events that can end the idleness of a partition."""

    def __init__(self, seed: int, seen: Counter) -> None:
        self.rng = rng = random.Random(seed)
        self.seen = seen
        self.history = []
        self.cluster = cluster = Cluster(
            len(REPLICATED),
            authorizer_class_name=secured.AUTHORIZER,
            allow_everyone_if_no_acl_found="true",
            log_segment_bytes="100000",
            log_dirs="/data,/more",
            quota_window_num="2",
            **({"replica_selector_class": RACK_AWARE} if seed % 2 else {}),
        )
        # Both connections need the same delays of the network and of threads.
        cluster.world.random.random = lambda: 0.5
        self.broker = cluster.nodes[1].process.broker
        self.broker.logs.scrubber.charge = lambda *_: None  # or only one's read may be verified
        self._create_topic()
        wide, narrow = REPLICATED + LOCAL, [REPLICATED[0], LOCAL[0]]
        self.consumers = [
            Consumer(self, "rotate", rng.choice((15, 16)), wide),
            Consumer(self, "shuffle", VERSIONS[seed * 7 % len(VERSIONS)], wide),
            Consumer(self, "repeat", rng.choice(VERSIONS), narrow),
            Consumer(self, "session", rng.randint(7, 18), narrow if seed % 4 == 2 else wide),
        ]
        for consumer in self.consumers:
            cluster.outside.start(consumer.run())

    def pause(self, polls: int = 1) -> None:
        """Wait for some polls, and stop either during a poll or between two."""
        pass_time(self.cluster, (polls + self.rng.random()) * (WAIT + PAUSE))

    def _create_topic(self) -> None:
        self.cluster.wait(lambda: not admin.create(self.cluster, "local", *[[1]] * len(LOCAL)))
        self.cluster.wait(lambda: all(self.cluster.leads(1, tp) for tp in LOCAL))

    def _on_broker(self, function, *arguments) -> None:
        self.broker.loop.call_soon(function, *arguments)
        pass_time(self.cluster, 0)

    def _append(self, tp: TopicPartition, data, origin=AppendOrigin.CLIENT) -> None:
        replicas = self.broker.replicas
        self._on_broker(replicas.append, replicas.partition(*tp), [data], 1, origin)

    async def trickle(self) -> None:
        """Append a few small batches during every poll."""
        replicas = self.broker.replicas

        def append(tps: list[TopicPartition]) -> None:
            for tp in tps:
                with suppress(KafkaError):
                    partition = replicas.partition(*tp)
                    partition.require_leader()
                    replicas.append(partition, [batch("x")], 1, AppendOrigin.CLIENT)

        while True:
            await asyncio.sleep(self.rng.random() * WAIT / 2)
            self.broker.loop.call_soon(append, self.rng.sample(REPLICATED + LOCAL[:3], 2))

    def produce(self) -> None:
        for tp in self.rng.sample(REPLICATED + LOCAL, self.rng.choice((1, 3, 11))):
            self._append(tp, batch(bytes(self.rng.choice((10, 10, 20_000)))))

    def run_transactions(self) -> None:
        tp = self.rng.choice((REPLICATED[0], LOCAL[0]))
        producer = {"producer_id": len(self.history), "producer_epoch": 0}
        for kind, sequence in ((ControlType.ABORT, 0), (ControlType.COMMIT, 1)):
            self._append(tp, batch("x", transactional=True, base_sequence=sequence, **producer))
            self.pause(2)
            for consumer in self.consumers:
                if consumer.style == "session":  # its next request names no partition
                    consumer.fields["isolation_level"] ^= 1
            self.pause()
            marker = bytearray(build_end_txn_marker(EndTxnMarker(kind, 0), timestamp=1, **producer))
            self._append(tp, (read_header(marker), memoryview(marker)), AppendOrigin.COORDINATOR)

    def apply_retention(self) -> None:
        self._append(LOCAL[0], batch("x"))
        self.pause(5)
        self._on_broker(delete_oldest, self.cluster.log(1, LOCAL[0]), 100, "retention")

    def change_requests(self) -> None:
        for consumer in self.consumers:
            consumer.left_out = self.rng.choice(consumer.order)
        self.pause(2)
        for consumer in self.consumers:
            consumer.offsets[self.rng.choice(consumer.order)] = self.rng.choice((0, 1000))
            consumer.limit = self.rng.choice((100, 1 << 20))
        self.pause(3)
        for consumer in self.consumers:
            consumer.fields["isolation_level"] ^= 1
        self.pause(4)

    def revoke_acl(self) -> None:
        denial = k30.AclCreation(
            resource_type=TOPIC,
            resource_name="local",
            principal="User:*",
            host="*",
            operation=READ,
            permission_type=DENY,
        )
        self.cluster.call(1, k30.CreateAclsRequest(creations=[denial]), k30.CreateAclsResponse, 1)
        self.pause()
        everything = k31.DeleteAclsFilter(
            resource_type_filter=ANY,
            resource_name_filter=None,
            principal_filter=None,
            host_filter=None,
            operation=ANY,
            permission_type=ANY,
        )
        self.cluster.call(1, k31.DeleteAclsRequest(filters=[everything]), k31.DeleteAclsResponse, 1)

    def bar_from_listener(self) -> None:
        self.broker.authorizer.restrict_listeners({"PLAINTEXT": frozenset()})
        self.pause()
        self.broker.authorizer.restrict_listeners({})

    def throttle(self) -> None:
        every_client = [k49.EntityData(entity_type="client-id", entity_name=None)]
        for rate in (10**9, 0, 1000, 0):
            change = k49.OpData(key="consumer_byte_rate", value=rate, remove=not rate)
            request = k49.AlterClientQuotasRequest(
                entries=[k49.EntryData(entity=every_client, ops=[change])]
            )
            self.cluster.call(1, request, k49.AlterClientQuotasResponse, 0)
            self.pause(4)

    def move_leader(self) -> None:
        tp = REPLICATED[0]
        for replicas in ([2, 1, 3], [1, 2, 3]):
            assert not admin.reassign(self.cluster, replicas)
            self.cluster.wait(lambda: self.cluster.zookeeper.elect([tp]))
            self.cluster.wait(lambda leader=replicas[0]: self.cluster.leads(leader, tp))
            self.cluster.produce(b"x", to=replicas[0])
            self.pause()

    def change_racks(self) -> None:
        for rack in ("rack1", "rack2", ""):
            for consumer in self.consumers:
                consumer.fields["rack_id"] = rack
            self.pause(2)

    def damage_batch(self) -> None:
        tp = LOCAL[-1]
        self._append(tp, batch(bytes(50)))
        self.pause(2)
        log = self.cluster.log(1, tp)
        file = damage.segment_files(self.cluster.nodes[1], tp)[-1]
        damage.overwrite(file, log.segments.last.size - 10, b"damage")
        log.old_before = log.log_end_offset  # so that reads are verified
        for consumer in self.consumers:
            consumer.offsets[tp] = log.log_end_offset - 1

    def recreate_topic(self) -> None:
        metadata = self.broker.metadata
        # A broker forgets the topic's id before the controller stops its replicas.
        self._on_broker(metadata._drop, dict(metadata.topics), "local")
        self.pause()
        assert not admin.delete(self.cluster, "local")
        self._create_topic()
        self.pause(5)

    def fail_directory(self) -> None:
        health = self.cluster.log(1, LOCAL[0]).health
        self._on_broker(health.go_offline, OSError(errno.EIO, "failed"), "failed")

    def run_events(self) -> None:
        events = [
            *[self.produce] * 4,
            self.run_transactions,
            self.apply_retention,
            self.change_requests,
            self.revoke_acl,
            self.bar_from_listener,
            self.throttle,
            self.move_leader,
            self.change_racks,
            self.damage_batch,
            self.recreate_topic,
        ]
        self.rng.shuffle(events)
        for event in (*events, self.fail_directory):
            self.pause(4)
            self.history.append(event.__name__)
            event()
        self.pause(2)


@pytest.mark.parametrize("seed", range(scaled(60, default=2)))
def test_responses_equal_those_of_full_reads(seed: int, seen: Counter) -> None:
    site = Site(seed, seen)
    site.run_events()
    expected = [
        RepeatedFetch,
        "tracked",
        "throttled",
        "redirected" if seed % 2 else EmptyPoll,
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.KAFKA_STORAGE_ERROR,
    ]
    assert not [each for each in expected if not seen[each]]


@pytest.mark.parametrize("seed", range(scaled(30, default=1)))
def test_counting_min_bytes_equals_reading_after_every_append(seed: int, seen: Counter) -> None:
    site = Site(seed, seen)
    for consumer in site.consumers:
        consumer.fields["min_bytes"] = site.rng.choice((300, 600, 30_000))
        consumer.fields["max_bytes"] = site.rng.choice((1000, 1 << 20))
    # After a seek, only the first reader gets a slice: it caches the position for the second.
    # Verifying new records would delay that reader alone.
    site.broker.logs.scrubber.must_verify = lambda log, part: (
        part.first_offset_hint < log.old_before
    )
    site.cluster.outside.start(site.trickle())
    site.run_events()
    assert seen["counted"] > 100


def test_followers_count_towards_their_min_bytes(seen: Counter) -> None:
    cluster = Cluster(3, replica_fetch_min_bytes="1000", replica_fetch_wait_max_ms="1000")

    def copied() -> int:
        return sum(cluster.log(2, tp).log_end_offset for tp in cluster.tps)

    for tp in cluster.tps:
        assert not cluster.produce(bytes(1000), tp=tp)
    for tp in cluster.tps:
        assert copied() == 3
        assert not cluster.produce(bytes(300), tp=tp, acks=1)
        pass_time(cluster, 0.05)
    assert copied() == 6
    assert seen["counted"] >= 4
