"""The steps of the soak test.

Brokers run with their default settings. Clients do too, except for what the scenario is about: the
largest message, the group protocol, the isolation level, and reading from the beginning.
librdkafka's consumers also store their offsets explicitly; ``librdkafka.py`` says why.
"""

import itertools
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka.admin import AdminClient, NewTopic

from kavka.broker.coordination.ownership import partition_for
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k65_describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from kavka.protocol.records import internal_topics
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from tests.soak.clients import ClientHost, java_command, librdkafka_command
from tests.soak.ledger import Ledger
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.wire import WireClient

RECORDS, TRANSACTIONS = "records", "transactions"
STATE_TOPIC, STATE_PARTITIONS = "__transaction_state", 50
LAST_EPOCH = 32_766

LIBRARIES = ("java", "librdkafka")
LARGE_MESSAGES = {"java": "max.request.size=6000000", "librdkafka": "message.max.bytes=6000000"}
GROUPS = {
    "java-classic": (),
    "java-consumer": ("group.protocol=consumer", "isolation.level=read_committed"),
    "librdkafka-classic": (),
    "librdkafka-consumer": ("group.protocol=consumer",),
}
READ_COMMITTED = GROUPS.keys() - {"java-classic"}  # it is librdkafka's default
NOT_IDEMPOTENT = {"librdkafka-producer"}  # also its default
# Both ids are in one partition of the state topic, so that one restart loads them.
TRANSACTIONAL_IDS = {"java": "soak-Aa", "librdkafka": "soak-BB"}
PRODUCER_IDS = {"java": 1 << 40, "librdkafka": 1 << 41}  # beyond any that the brokers hand out


class Plan(NamedTuple):
    backlog_bytes: int
    partitions: int
    first_epoch: int  # of the Java transactional producer
    steps: Sequence[int | str]  # the next size of every group, or "stop" or "kill" for a restart


class Soak:
    """One run against started brokers."""

    def __init__(self, brokers: Sequence[BrokerProcess], directory: Path, plan: Plan) -> None:
        self.brokers = brokers
        self.directory = directory
        self.plan = plan
        self.bootstrap = ",".join(broker.bootstrap for broker in brokers)
        self.ledger = Ledger()
        self.hosts: dict[str, ClientHost] = {}
        self.members: list[int] = []  # the same in every group, oldest first
        self._numbers = itertools.count(1)

    def run(self) -> list[str]:
        """Execute the plan and return the violated guarantees."""
        with ExitStack() as stack:
            for library, command in zip(LIBRARIES, (java_command, librdkafka_command), strict=True):
                log_path = self.directory / f"{library}.log"
                host = ClientHost(command(self.bootstrap), log_path, self.ledger)
                self.hosts[library] = stack.enter_context(closing(host))
            self._create_topics()
            self._write_backlog()
            for library, transactional_id in TRANSACTIONAL_IDS.items():
                setting = f"transactional.id={transactional_id}"
                self._send("transact", f"{library}-transactor", TRANSACTIONS, setting)
            # Most epochs pass before the groups start, because transactions are quicker then.
            self._await_epoch("java", LAST_EPOCH - 500)
            victims = itertools.cycle(self.brokers)
            for step in self.plan.steps:
                if isinstance(step, int):
                    self._scale(step)
                else:
                    self._restart(next(victims), kill=step == "kill")
                self._await_progress()
            for library in LIBRARIES:
                self._await_epoch(library, None)
                self._await_events("acked", [f"{library}-transactor"], 20)
            self._drain()
            return list(self.ledger.findings(READ_COMMITTED, NOT_IDEMPOTENT))

    def _create_topics(self) -> None:
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        topics = [NewTopic(RECORDS, self.plan.partitions), NewTopic(TRANSACTIONS, 4)]
        for created in admin.create_topics(topics, operation_timeout=60).values():
            created.result()

    def _write_backlog(self) -> None:
        """Write the backlog, and restart the transaction coordinator in the middle of it."""
        coordinator = self._wait("a transaction coordinator", self._coordinator)
        self._store_epoch(coordinator, "java", self.plan.first_epoch)
        self._store_epoch(coordinator, "librdkafka", LAST_EPOCH - 2)
        producers = [f"{library}-producer" for library in LIBRARIES]
        for library, name in zip(LIBRARIES, producers, strict=True):
            share = self.plan.backlog_bytes // len(LIBRARIES)
            self._send("produce", name, RECORDS, share, LARGE_MESSAGES[library])
        self._await_events("acked", producers)
        self._restart(coordinator, kill=len(self.brokers) == 1)
        self._wait("the backlog", lambda: all(self.ledger.counts["backlog", p] for p in producers))

    def _store_epoch(self, coordinator: BrokerProcess, library: str, epoch: int) -> None:
        """Age a transactional id by writing its state, which the next coordinator loads."""
        transactional_id, now = TRANSACTIONAL_IDS[library], int(time.time() * 1000)
        state = internal_topics.TransactionLogValue(
            producer_id=PRODUCER_IDS[library],
            producer_epoch=epoch,
            transaction_timeout_ms=60_000,
            transaction_last_update_timestamp_ms=now,
        )
        key = internal_topics.encode_transaction_key(transactional_id)
        record = Record(0, now, key, internal_topics.encode_transaction_value(state))
        partition = partition_for(transactional_id, STATE_PARTITIONS)

        def is_stored() -> bool:
            with WireClient(coordinator.port, client_id="__admin_client") as client:
                batch = build_batch([record], base_offset=0)
                response = client.produce(STATE_TOPIC, batch, partition=partition)
            return not response.responses[0].partition_responses[0].error_code

        self._wait("the state of a transactional id", is_stored)

    def _scale(self, size: int) -> None:
        while len(self.members) < size:
            self.members.append(next(self._numbers))
            for group, settings in GROUPS.items():
                name = f"{group}/{self.members[-1]}"
                common = f"group.id={group}", "auto.offset.reset=earliest"
                self._send("consume", name, RECORDS, TRANSACTIONS, *common, *settings)
        leaving = self._consumers(self.members[: len(self.members) - size])
        del self.members[: len(self.members) - size]
        self._stop(leaving)

    def _restart(self, broker: BrokerProcess, *, kill: bool) -> None:
        if kill:
            broker.kill()
        else:
            assert broker.stop() == 0
        broker.start()
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})

        def is_replicated() -> bool:
            topics = admin.list_topics(timeout=60).topics.values()
            partitions = [each for topic in topics for each in topic.partitions.values()]
            return all(len(each.isrs) == len(self.brokers) for each in partitions)

        self._wait("full ISRs", is_replicated)

    def _await_progress(self) -> None:
        self._await_events("acked", self._writers())
        self._await_events("read", self._consumers(self.members))

    def _await_epoch(self, library: str, epoch: int | None) -> None:
        """Wait until the transactor reaches ``epoch``, or has rolled over to a new producer id."""
        request = DescribeTransactionsRequest(transactional_ids=[TRANSACTIONAL_IDS[library]])
        while True:
            with WireClient(self._wait("a coordinator", self._coordinator).port) as client:
                (state,) = client.call(request, DescribeTransactionsResponse, 0).transaction_states
            reached = epoch is not None and state.producer_epoch >= epoch
            if not state.error_code and (reached or state.producer_id != PRODUCER_IDS[library]):
                return
            self._await_events("acked", [f"{library}-transactor"], 20)

    def _drain(self) -> None:
        self._stop(self._writers())
        for group in GROUPS:
            while self.ledger.unread(group):
                self._await_more_reads(group)
        self._stop(self._consumers(self.members))

    def _await_more_reads(self, group: str) -> None:
        unread = self.ledger.unread(group)
        what = f"{group} to read {len(unread)} more records, such as {min(unread, default=None)}"
        self._wait(what, lambda: len(self.ledger.unread(group)) < max(len(unread), 1))

    def _coordinator(self) -> BrokerProcess | None:
        request = FindCoordinatorRequest(key=TRANSACTIONAL_IDS["java"], key_type=1)
        with WireClient(self.brokers[0].port) as client:
            port = client.call(request, FindCoordinatorResponse, 1).port
        return next((broker for broker in self.brokers if broker.port == port), None)

    @staticmethod
    def _writers() -> list[str]:
        return [f"{library}-{role}" for library in LIBRARIES for role in ("producer", "transactor")]

    @staticmethod
    def _consumers(members: Sequence[int]) -> list[str]:
        return [f"{group}/{number}" for group in GROUPS for number in members]

    def _send(self, command: str, name: str, *words: object) -> None:
        self.hosts[name.partition("-")[0]].send(command, name, *words)

    def _stop(self, names: Sequence[str]) -> None:
        for name in names:
            self._send("stop", name)
        self._wait(f"{names} to stop", lambda: all(self.ledger.counts["done", n] for n in names))

    def _await_events(self, event: str, names: Sequence[str], more: int = 1) -> None:
        counts = self.ledger.counts
        for name, goal in [(name, counts[event, name] + more) for name in names]:
            self._wait(f"{name}: {event}", lambda n=name, goal=goal: counts[event, n] >= goal)

    def _wait(self, what: str, condition: Callable[[], Any]) -> Any:
        def is_met() -> Any:
            assert not self.ledger.errors, self.ledger.errors[:5]
            return condition()

        return wait_for(what, is_met, timeout=60)
