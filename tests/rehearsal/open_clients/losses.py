"""Failures and procedures that destroy records, on Kavka or on Kafka, while all clients run."""

import contextlib
import json
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

from confluent_kafka.admin import AdminClient

from tests.rehearsal.open_clients.client import PARTITIONS
from tests.rehearsal.open_clients.driver import TOPIC
from tests.rehearsal.open_clients.fleet import SHARE_GROUPS, Fleet
from tests.rehearsal.programs import output_of
from tests.rehearsal.site import PATIENCE, eventually
from tests.support import cli
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.kafka_node import KafkaNode
from tests.support.zookeeper import ZooKeeper

SETTINGS = {
    "auto.create.topics.enable": "false",
    "default.replication.factor": "1",
    "offsets.topic.num.partitions": "1",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "log.cleaner.dedupe.buffer.size": "8000000",
}


class Brokers:
    """One broker of Kavka or Kafka, which others can join."""

    def __init__(
        self, directory: Path, cleanup: contextlib.ExitStack, *, is_kafka: bool, is_cluster: bool
    ) -> None:
        self.directory = directory
        self._cleanup = cleanup
        self.is_kafka = is_kafka
        self._settings = dict(SETTINGS)
        if is_cluster and not is_kafka:
            self.zookeeper = ZooKeeper(directory / "zookeeper")
            cleanup.callback(self.zookeeper.stop)
            self.zookeeper.start()
            self._settings["zookeeper.connect"] = self.zookeeper.address
        self.broker = self.add_broker(1)

    def add_broker(self, number: int) -> BrokerProcess | KafkaNode:
        path = self.directory / f"broker-{number}"
        settings = self._settings | {"node.id": str(number)}
        if not self.is_kafka:
            broker = BrokerProcess(path, settings)
            self._cleanup.callback(lambda: broker.process and broker.kill())
            return broker.start()
        node = KafkaNode(path, settings, "4.4")
        if number > 1:
            node.settings |= {
                "process.roles": "broker",
                "listeners": node.settings["advertised.listeners"],
                "controller.quorum.voters": self.broker.settings["controller.quorum.voters"],
            }
        self._cleanup.callback(node.kill)
        return node.start()


class Stage(Brokers):
    """One broker, which holds the internal topics, and a fleet that has begun to work."""

    def __init__(
        self, directory: Path, cleanup: contextlib.ExitStack, *, is_kafka: bool, is_cluster: bool
    ) -> None:
        super().__init__(directory, cleanup, is_kafka=is_kafka, is_cluster=is_cluster)
        self.findings: list[str] = []
        self.create_topic()
        self.configure_groups()
        self.fleet = Fleet(directory, lambda: [self.broker.bootstrap], self.findings.append)
        cleanup.callback(self.fleet.stop)
        self.work()

    def kavka(self, line: str) -> str:
        return output_of(cli.kavka(self.broker, line))

    def create_topic(self) -> None:
        eventually(lambda: self.kavka(f"topics create {TOPIC} -p {PARTITIONS}"))

    def move_topic(self, replicas: list[int]) -> None:
        plan = self.directory / "plan.json"
        moves = [
            {"topic": TOPIC, "partition": each, "replicas": replicas} for each in range(PARTITIONS)
        ]
        plan.write_text(json.dumps({"version": 1, "partitions": moves}))
        eventually(lambda: self.kavka(f"reassign execute --reassignment-json-file {plan} --wait"))

    def configure_groups(self) -> None:
        for name in SHARE_GROUPS:
            self.kavka(
                f"configs alter --group {name} --add-config share.auto.offset.reset=earliest"
            )

    def work(self) -> set[str]:
        """Let all clients work, judge them, and return the new records."""
        before = self.fleet.acknowledged()
        self.fleet.start()
        self.fleet.require_work()
        self.fleet.pause()
        self.fleet.check()
        return self.fleet.acknowledged() - before

    @contextlib.contextmanager
    def losing(self, doomed: set[str]) -> Iterator[None]:
        """Let the block destroy records. New ones take their offsets before a consumer returns."""
        assert not self.findings, "the clients must be sound before the loss"
        fleet = self.fleet
        fleet.write_off(doomed)
        # Transaction markers take offsets too.
        enough = len(fleet.acknowledged()) + 2 * len(doomed)
        with fleet.consumers_frozen():
            yield
            fleet.start()
            wait_for("new records", lambda: len(fleet.acknowledged()) > enough, PATIENCE)

    def segments(self) -> list[Path]:
        return sorted(self.broker.data_dir.glob(f"{TOPIC}-?/*.log"))


def _end_of_batches(segment: Path) -> int:
    """Return a segment's size without the zeros that are preallocated after it."""
    data = segment.read_bytes()
    position = 0
    while length := int.from_bytes(data[position + 8 : position + 12]):
        position += 12 + length
    return position


def _local(line: str) -> None:
    output_of(cli.run(*line.split()))


def power_loss(stage: Stage) -> None:
    """Lose the topic's tail but not the groups' progress in it, which is the worst case."""
    flushed = {each: _end_of_batches(each) for each in stage.segments()}
    with stage.losing(stage.work()):
        stage.broker.kill()
        for segment, size in flushed.items():
            os.truncate(segment, size)
        for marker in stage.broker.data_dir.glob(".kavka_boot"):
            marker.write_text("an earlier boot")
        stage.broker.start()


def unclean_election(stage: Stage) -> None:
    leader = stage.add_broker(2)
    follower = stage.add_broker(3)
    admin = AdminClient({"bootstrap.servers": stage.broker.bootstrap, "log_level": 0})

    def await_partitions(condition: Callable) -> None:
        def is_met() -> bool:
            topic = admin.list_topics(timeout=PATIENCE).topics[TOPIC]
            return all(map(condition, topic.partitions.values()))

        wait_for("the partitions' state", is_met)

    stage.move_topic([2, 3])
    follower.stop()
    await_partitions(lambda each: each.isrs == [2])
    with stage.losing(stage.work()):
        leader.kill()
        await_partitions(lambda each: each.leader < 0)
        follower.start()
        eventually(lambda: stage.kavka("elect --election-type unclean --all-topic-partitions"))
        await_partitions(lambda each: each.leader == 3)


def file_restore(stage: Stage) -> None:
    broker = stage.broker
    broker.stop()
    saved = shutil.copytree(broker.data_dir, stage.directory / "backup")
    broker.start()
    with stage.losing(stage.work()):
        broker.kill()
        shutil.rmtree(broker.data_dir)
        saved.rename(broker.data_dir)
        broker.start()


def copy_restore(stage: Stage) -> None:
    """Restore to a new disk. Kafka cannot be the target."""
    broker = stage.broker
    _local(f"copy --from {broker.bootstrap} --to {stage.directory}/backup")
    with stage.losing(stage.work()):
        broker.kill()
        shutil.rmtree(broker.data_dir)
        broker.start()
        stage.configure_groups()
        _local(f"copy --from {stage.directory}/backup --to {broker.bootstrap}")


def recreation(stage: Stage) -> None:
    """Recreate a topic whose leader epochs are above 0."""
    stage.broker.kill()
    (stage.broker.data_dir / ".kavka_boot").unlink(missing_ok=True)
    stage.broker.start()
    stage.work()
    with stage.losing(stage.fleet.acknowledged()):
        stage.kavka(f"topics delete {TOPIC}")
        stage.create_topic()


def salvage(stage: Stage) -> None:
    """Give up a damaged batch in each partition. Kafka has no such command."""
    ends = {each: _end_of_batches(each) for each in stage.segments()}
    with stage.losing(stage.work()):
        stage.broker.stop()
        for path, position in ends.items():
            with path.open("r+b") as segment:
                segment.seek(position + 65)  # in the next batch's records
                segment.write(b"damage")
        _local(f"salvage {stage.broker.data_dir} --execute")
        stage.broker.start()


def full_disk(stage: Stage) -> None:
    """Reject all records for a while. Kafka has no budget, so it rejects them as too large."""
    entity, limit = "--broker 1", "capacity.budget.bytes"
    if stage.is_kafka:
        entity, limit = f"--topic {TOPIC}", "max.message.bytes"
    stage.kavka(f"configs alter {entity} --add-config {limit}=80")  # a marker has 78 bytes
    stage.fleet.start()
    waiting = () if stage.is_kafka else ("aiokafka-transactional",)  # until there is room
    failing = [each for each in stage.fleet.producers if each.name not in waiting]
    wait_for("rejections", lambda: all(each.errors for each in failing))
    stage.kavka(f"configs alter {entity} --delete-config {limit}")


def long_outage(stage: Stage) -> None:
    """Leave the first request of a transaction unanswered, until its records have timed out."""
    os.kill(stage.broker.pid, signal.SIGSTOP)
    stage.fleet.start()
    impatient = [each for each in stage.fleet.producers if each.library == "librdkafka"]
    wait_for("timeouts", lambda: all(each.errors for each in impatient), PATIENCE)
    stage.broker.kill()
    stage.broker.start()


def wrong_zookeeper(stage: Stage) -> None:
    """Let a broker take records under epochs that the cluster lacks. Kafka has no ZooKeeper."""
    stray = stage.add_broker(2)
    stage.move_topic([1, 2])
    stage.fleet.stop()  # running clients would not learn of that broker for five minutes
    stage.work()
    # If it raised its change count after the backup, the healthy broker could not start either.
    os.kill(stage.broker.pid, signal.SIGSTOP)
    saved = stage.zookeeper.back_up()
    stage.broker.kill()
    before = stage.fleet.acknowledged()
    stage.fleet.start()
    wait_for("records on the stray broker", lambda: stage.fleet.acknowledged() > before, PATIENCE)
    stray.stop()
    stage.fleet.write_off(stage.fleet.acknowledged() - before)
    stage.zookeeper.restart_with(saved)
    stage.broker.start()
    settings = " ".join(f"--set {key}={value}" for key, value in stray.settings.items())
    eventually(lambda: _local(f"cluster rejoin {settings}"))
    stray.start()


def findings_of(case: Callable[[Stage], None], directory: Path, *, is_kafka: bool) -> set[str]:
    """Run a case, print its findings, and return them without their details."""
    directory.mkdir()
    is_cluster = case in (unclean_election, wrong_zookeeper)
    with contextlib.ExitStack() as cleanup:
        stage = Stage(directory, cleanup, is_kafka=is_kafka, is_cluster=is_cluster)
        try:
            case(stage)
            stage.work()
        finally:
            print(case.__name__, "on Kafka" if is_kafka else "on Kavka", flush=True)
            print(*sorted(stage.findings), sep="\n", flush=True)
    return {each.partition(":")[0] for each in stage.findings}
