"""Procedures that migrate from and to Apache Kafka."""

import contextlib
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests import java
from tests.rehearsal.clients import Sender
from tests.rehearsal.model import DAY_MS, Topic, number_of
from tests.rehearsal.probe import Probe
from tests.rehearsal.programs import Kafka
from tests.rehearsal.site import PATIENCE, Site, eventually, properties
from tests.rehearsal.step import by_hand, lacks, replicated, step
from tests.rehearsal.steps.machines import one_broker_each
from tests.support.kafka_node import KafkaNode

# In the order in which the manual removes them.
FOR_KAFKA_2_3 = {"compatibility": "2.3.0", "inter.broker.protocol.version": "2.3"}
NOT_IN_KAFKA_2_3 = (
    "public-access",
    "replaced-certificate",
    "barred-user",
    "encryption",
    "consumer-group",
    "share-group",
)


@contextlib.contextmanager
def _running_kafka(site: Site) -> Iterator[KafkaNode]:
    directory = Path(tempfile.mkdtemp(prefix="kafka-", dir=site.directory))
    kafka = KafkaNode(directory, {"offsets.topic.num.partitions": "1"})
    try:
        yield kafka.start()
    finally:
        kafka.stop()


@step("migration.md#copy-a-cluster", lambda site: "imported" not in site.topics)
def copy_from_kafka(site, load):
    """Copy records that Kafka's default retention keeps, and Kavka's would delete."""
    topic = Topic("imported", 2, {"retention.ms": str(7 * DAY_MS)}, follows_rules=False)
    with _running_kafka(site) as kafka:
        site.local(f"topics create {topic.name} -p {topic.partitions} -b {kafka.bootstrap}")
        sender = Sender({"bootstrap.servers": kafka.bootstrap, "log_level": 0}, topic)
        copy = f"copy --from {kafka.bootstrap} --to {site.bootstrap}"
        copy += f" --to-config {site.admin_file()}"
        site.local(f"{copy} --dry-run")
        for age_ms in (5 * DAY_MS, 0):
            sender.write(range(50), age_ms=age_ms)
            site.lengthy(copy)
        site.local(f"{copy} --verify")
    described = site.kavka(f"configs describe --topic {topic.name}")
    topic.config |= dict(re.findall(r"^ +(\S+)=(\S+) sensitive", described, re.MULTILINE))
    site.topics[topic.name] = topic


@step("migration.md#with-mirrormaker")
def mirror_to_kafka(site, load):
    page = (Path(__file__).parents[3] / "docs/migration.md").read_text()
    from_manual = re.search(r"^clusters=old,new\n[^`]*", page, re.MULTILINE)[0]
    orders = site.topics["orders"]
    with _running_kafka(site) as kafka, (site.directory / "mirror.log").open("w") as log:
        limit = "--entity-type brokers --entity-default --add-config message.max.bytes=10485760"
        site.local(f"configs alter --bootstrap-server {kafka.bootstrap} {limit}")
        own = {f"old.{name}": value for name, value in site.admin_settings().items()}
        own |= {"old.bootstrap.servers": site.bootstrap, "new.bootstrap.servers": kafka.bootstrap}
        own |= {"offset.storage.partitions": 1, "status.storage.partitions": 1}
        file = site.write("mirror.properties", from_manual + properties(own))
        before = {each.name for each in site.metadata().topics}
        expected = orders.acknowledged()

        def assert_mirrored():
            with Probe(kafka.port) as probe:
                partitions = [probe.read("orders", index) for index in range(orders.partitions)]
            missing = expected - {number_of(each) for records in partitions for each in records}
            assert not missing, f"Kafka lacks {len(missing)} records"

        line = java.command("mirror-4.3", "org.apache.kafka.connect.mirror.MirrorMaker", str(file))
        with subprocess.Popen(line, stdout=log, stderr=log) as mirror_maker:
            try:
                eventually(assert_mirrored, 2 * PATIENCE)
            finally:
                mirror_maker.kill()
    for name in {each.name for each in site.metadata().topics} - before:
        if not name.startswith("__"):  # MirrorMaker's own, with one replica
            site.kavka(f"topics delete {name}")


@step(
    "migration.md#take-over-a-zookeeper-cluster",
    by_hand,
    replicated,
    one_broker_each,
    lacks(*NOT_IN_KAFKA_2_3),
)
def hand_to_kafka_and_take_over(site, load):
    site.settings |= FOR_KAFKA_2_3
    site.restart()
    for machine in site.rolling():
        machine.program = Kafka()
        for disk in machine.disks:
            shutil.rmtree(disk / ".brokers", ignore_errors=True)
    for machine in site.rolling():
        machine.program = site.program
    for name in FOR_KAFKA_2_3:  # the point of no return
        del site.settings[name]
        site.restart()
