"""The inspection of a site whose faults have ended."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from random import Random

from kavka.protocol.errors import KafkaError
from kavka.protocol.messages import k09_offset_fetch as k09
from kavka.protocol.records.batch import iter_records, read_header
from kavka.protocol.topics import TopicPartition
from kavka.storage.log.log import Log
from kavka.wire_client import BrokerUnavailable
from tests.simulator import agreement
from tests.simulator.blackouts.client import committed_batches
from tests.simulator.damage import segment_files
from tests.simulator.explorer import rules
from tests.simulator.explorer.consumers import Consumer, Worker
from tests.simulator.explorer.features import features_in
from tests.simulator.explorer.model import OFFSETS, BrokenPromise, Ledger, Model
from tests.simulator.explorer.observer import Observer
from tests.simulator.explorer.procedures import CHANGED_CONFIGS, CHANGED_VALUES, Operator
from tests.simulator.explorer.process import ANY_REPLICA, Client, Process, fetch_request
from tests.simulator.explorer.producers import (
    CLEARTEXT,
    PIPELINE_GROUP,
    OtherTransactor,
    Producer,
    Transactor,
)
from tests.simulator.explorer.rules import Content

PATIENCE = 90.0  # virtual seconds for each stage of a recovery
_ATTEMPTS = 20
_QUEUE_SECONDS = 3.0
_KNOWN_DELIVERIES_MAX = 5  # with those whose response was lost, the delivery limit may be reached


def _epoch_starts(log: Log, start: int) -> tuple:
    """Return the leader epochs that began after offset ``start``, and had records."""
    epochs = {offset: epoch for epoch, offset in log.leader_epochs.entries()}
    return tuple((epoch, at) for at, epoch in epochs.items() if start < at < log.log_end_offset)


def _serial_at(log: Log, offset: int) -> int:
    """Return the serial of the first record in the batch at ``offset``."""
    data = bytes(log.read(offset, 1, log.log_end_offset).view())
    first, *_ = iter_records(data, 0, read_header(data), 1 << 20)
    return int(first.headers[0][1])


class Judge:
    """Waits until a site has recovered, and holds it to the model. Raises BrokenPromise."""

    def __init__(self, model: Model, processes: dict[type, Process], observer: Observer) -> None:
        self._observer = observer
        self.model = model
        self.site = model.site
        self.world = model.site.world
        self._processes = processes
        self._client = Client(self.site)

    def inspect(self) -> None:
        self._until("no recovery", self._unfinished_work)
        if self.model.has_abandoned_request:  # it may still be in the controller's queue
            self.site.sleep(_QUEUE_SECONDS)
            self._until("no recovery", self._unfinished_work)
        for kind in (Transactor, OtherTransactor):
            if self._processes[kind].transactions:
                self._do(kind, kind.initialize)
        ledgers = self.model.ledgers.values()
        for ledger in ledgers:
            self._write_to(ledger)
        self._until("no recovery", self._unfinished_work)
        self._until("replicas stay behind", self._lagging_replicas)
        self._until("hanging transaction", self._open_transactions)
        self._until("wrong config", self._wrong_configs)
        # Any topic can reveal the outcome of a transaction, so all are read first.
        contents = {ledger: self._read_replicas(ledger) for ledger in ledgers}
        for ledger, copies in contents.items():
            self._check_records(ledger, copies)
            self._learn(ledger, copies)
            self._check_groups(ledger)
        self.model.note_recovery()
        self._observer.announced.clear()

    def count_excuses(self) -> None:
        """Count the checks that failures have switched off in this run."""
        counts = self.site.counts
        for each in self.model.transactions:
            counts["transactions"] += 1
            counts["transactions exposed"] += each.is_exposed
            counts["transactions whose checks are void"] += not each.is_whole
        for ledger in self.model.ledgers.values():
            start = max(
                ledger.group_may_skip_below,
                ledger.share_group_may_skip_below if ledger.has_share_group else 0,
            )
            offsets = [each.offset for each in ledger.writes.values() if each.is_promised]
            counts["records promised at the end"] += len(offsets)
            counts["records that a group may skip"] += sum(each < start for each in offsets)
            counts["topics"] += 1
            counts["topics of which a group may skip some records"] += start > 0
            last = max(offsets, default=inf)
            counts["topics of which a group may skip all records"] += start > last

    # -- recovery -------------------------------------------------------------------------------

    def _until(self, promise: str, problems: Callable[[], Iterable[str]]) -> None:
        began = self.world.now
        while problem := next(iter(problems()), None):
            waited = self.world.now - began
            if waited > PATIENCE:
                raise BrokenPromise(f"{promise}: {problem}")
            self.site.sleep(0.05 + waited / 5)

    def _do(self, kind: type, job: Callable, *arguments: object) -> None:
        process = self._processes[kind]
        process.submit(partial(job, process, *arguments))
        self._until("no recovery", self._busy_clients)

    def _busy_clients(self) -> Iterator[str]:
        return (f"{each.loop.name} is stuck" for each in self._processes.values() if each.jobs)

    def _unfinished_work(self) -> Iterator[str]:
        if not all(node.is_ready for node in self.site.nodes.values()):
            yield "a broker does not start"
        for topic in self.model.replicas:
            if (state := self.site.state(topic)) and state.wiped:  # as the manual advises
                self.site.run(self._processes[Operator].force_leader(topic))
        for node in self.site.nodes.values():
            if not node.is_ready or node.process.broker.logs.directories.offline_reasons():
                yield f"a disk of broker {node.broker_id} is offline"
        for difference in agreement.differences(self.site):
            if not (difference.endswith("-stray") and self.model.may_have_strays):
                yield difference
        yield from self._busy_clients()

    def _write_to(self, ledger: Ledger) -> None:
        """Write new records, which take the offsets of any lost ones."""
        acknowledged = self.site.counts["records acknowledged"]
        for _ in range(_ATTEMPTS):
            self._do(Producer, Producer.produce, ledger, Random(len(ledger.writes)))
            if self.site.counts["records acknowledged"] > acknowledged:
                return
            self.site.sleep(1)
        raise BrokenPromise(f"no recovery: {ledger.name} rejects records")

    def _logs(self, topic: str) -> dict[int, Log]:
        tp = TopicPartition(topic, 0)
        return {number: self.site.nodes[number].log(tp) for number in self.site.replicas(topic)}

    def _lagging_replicas(self) -> Iterator[str]:
        for topic in self.model.replicas:
            logs = [*self._logs(topic).values()]
            if not all(logs) or any(log.is_damaged for log in logs):
                yield f"a log is missing or damaged among {logs}"
            elif len({end for log in logs for end in (log.log_end_offset, log.high_watermark)}) > 1:
                yield str(logs)

    def _open_transactions(self) -> Iterator[str]:
        for topic in self.model.replicas:
            for number, log in self._logs(topic).items():
                if log.last_stable_offset < log.high_watermark and not self._may_hang(topic, log):
                    yield f"{topic}@{log.last_stable_offset} on broker {number}"

    def _may_hang(self, topic: str, log: Log) -> bool:
        """Return whether a failure may have broken the log's oldest open transaction."""
        start = log.last_stable_offset
        if topic not in self.model.ledgers or start <= log.log_start_offset:
            suspects = [each for each in self.model.transactions if topic in each.topics]
            return not all(each.is_whole for each in suspects)
        writes = self.model.ledgers[topic].writes.values()
        broken = [each for each in writes if each.transaction and not each.transaction.is_whole]
        if any(each.offset is None or each.offset >= start for each in broken):
            return True
        # An unclean election can bring back an attempt whose retry got a lower offset.
        return any(each.serial == _serial_at(log, start) for each in broken)

    def _wrong_configs(self) -> Iterator[str]:
        for ledger in self.model.ledgers.values():
            for number, log in self._logs(ledger.name).items():
                if (found := features_in(log.config)) != set(ledger.topic.features):
                    yield f"{ledger.name} is {sorted(found)} on broker {number}"
                for name in CHANGED_CONFIGS:
                    value = str(getattr(log.config, name.replace(".", "_")))
                    override = value if int(value) in CHANGED_VALUES else None
                    is_expected = override == ledger.configs.get(name)
                    if not is_expected and (name, value) not in ledger.unconfirmed_configs:
                        yield f"{ledger.name} has {name}={value} on broker {number}"

    # -- records --------------------------------------------------------------------------------

    def _read_replicas(self, ledger: Ledger) -> list[Content]:
        return [self._read(ledger, number) for number in self.site.replicas(ledger.name)]

    def _read(self, ledger: Ledger, number: int) -> Content:
        records, hangs_from = self.site.run(self._fetch_patiently(ledger.name, number))
        content = Content(rules.identify(ledger, records, self.world.now), hangs_from)
        rules.check_visible(ledger, content)
        return content

    async def _fetch_patiently(self, topic: str, number: int) -> tuple[list, float] | None:
        for _ in range(_ATTEMPTS):
            try:
                return await self._fetch_all(topic, number)
            except (BrokerUnavailable, KafkaError) as error:  # retention or a repair may be at work
                failure = error
            await asyncio.sleep(1)
        return self.world.violation(f"unreadable replica: {topic} on broker {number}, {failure}")

    async def _fetch_all(self, topic: str, number: int) -> tuple[list, float]:
        log = self._logs(topic)[number]
        offset = log.log_start_offset
        found = []
        hangs_from = inf
        while offset < log.high_watermark:
            if offset >= log.last_stable_offset:
                hangs_from = min(hangs_from, offset)
            request = fetch_request(self.site, topic, offset, ANY_REPLICA, int(hangs_from == inf))
            data = (await self._client.call_once(number, request, 11)).responses[0].partitions[0]
            if not data.records:
                raise BrokerUnavailable(f"no records at offset {offset}")
            for header, records in committed_batches(data):
                if header.base_offset >= data.last_stable_offset:
                    hangs_from = min(hangs_from, header.base_offset)
                found += [each for each in records if each.offset >= offset]
                offset = header.next_offset
        return found, hangs_from

    def _check_records(self, ledger: Ledger, copies: list[Content]) -> None:
        for content in copies:
            rules.check_complete(ledger, content, self.world.now)
            if ledger.name not in self._observer.announced:
                rules.check_no_loss(ledger, content, self.world.now)
        logs = self._logs(ledger.name)
        start = max(log.log_start_offset for log in logs.values())
        if all(each.hangs_from == inf for each in copies):
            ignored = self._keys_that_may_differ(ledger)
            values = [rules.latest_values(ledger, each, start, ignored) for each in copies]
            if any(each != values[0] for each in values):
                raise BrokenPromise(f"replicas differ: {ledger.name} has {values} on {[*logs]}")
        if not ledger.exposures:
            epochs = {number: _epoch_starts(log, start) for number, log in logs.items()}
            if len(set(epochs.values())) > 1:
                raise BrokenPromise(f"leader epochs differ: {ledger.name} has {epochs}")
        if "encrypted" in ledger.topic.features:
            for number, log in logs.items():
                files = segment_files(self.site.nodes[number], log.topic_partition)
                if any(CLEARTEXT in each.content() for each in files):
                    raise BrokenPromise(f"unencrypted record: {ledger.name} on broker {number}")

    def _keys_that_may_differ(self, ledger: Ledger) -> set[bytes]:
        """Return the keys under the limit in ``failures.md``, "After an unclean election"."""
        if self._observer.gap_copied_at.get(ledger.name, inf) > ledger.exposed_at:
            return set()
        return {each.key for each in ledger.writes.values() if each.may_be_lost}

    def _learn(self, ledger: Ledger, copies: list[Content]) -> None:
        """Promise the records that all replicas have now, whatever was known of them before."""
        common = {
            write: offset
            for write, offset in copies[0].offsets.items()
            if all(write in each.offsets for each in copies)
        }
        for write, offset in common.items():
            if write.may_be_lost or write.offset is None:
                write.may_be_lost = False
                write.offset = offset
                write.stored_at = self.world.now
                write.retried_until = min(write.retried_until, self.world.now)
        for write in ledger.writes.values():
            if write not in common:
                write.missed_at = min(write.missed_at, self.world.now)
            if write.may_be_lost and write.offset is not None:
                self.site.counts["verdict absent after a permitted loss"] += 1
            elif write.is_promised:
                fate = "kept" if write in common else "deleted by a policy or request"
                self.site.counts[f"verdict {fate}"] += 1

    # -- groups ---------------------------------------------------------------------------------

    def _check_groups(self, ledger: Ledger) -> None:
        if self.model.transactions:
            topics = [k09.OffsetFetchRequestTopic(name=ledger.name, partition_indexes=[0])]
            request = k09.OffsetFetchRequest(group_id=PIPELINE_GROUP, topics=topics)
            response = self.site.run(
                self._client.call(OFFSETS, request, k09.OffsetFetchResponse, 7)
            )
            found = response.topics[0].partitions[0].committed_offset
            rules.check_transactional_position(ledger, found, self.world.now)
        if self.site.counts["step consume"]:
            self._until("consumer skipped", partial(self._unconsumed, ledger))
        if ledger.has_share_group:
            self._until("share group skipped", partial(self._undelivered, ledger))

    def _due(self, ledger: Ledger, start: int) -> list:
        """Return the leader's records from offset ``start`` that no reader may have skipped."""
        content = self._read(ledger, self.site.node("leader", ledger.name).broker_id)
        return [
            write
            for write, offset in content.offsets.items()
            if start <= offset < content.hangs_from
            and not write.may_be_lost
            and (write.transaction is None or write.transaction.is_whole)
            and not rules.may_be_deleted(ledger, write, offset, content, self.world.now)
        ]

    def _unconsumed(self, ledger: Ledger) -> Iterator[str]:
        self._do(Consumer, Consumer.consume, ledger)
        for write in self._due(ledger, ledger.group_may_skip_below):
            is_skipped = write.serial not in ledger.consumed
            if is_skipped and not ledger.may_have_been_hidden(write, self.world.now):
                yield f"{write} of {ledger.name}"

    def _undelivered(self, ledger: Ledger) -> Iterator[str]:
        self._do(Worker, Worker.work, ledger)
        for write in self._due(ledger, ledger.share_group_may_skip_below):
            is_finished = write.value is None or write.value in ledger.processed
            if not is_finished and ledger.deliveries[write.value] < _KNOWN_DELIVERIES_MAX:
                yield f"{write} of {ledger.name}"
