"""A Kafka broker's machine, on which a reader runs the blocks of ``docs/migration.md``."""

import contextlib
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.cluster.metadata import read_metadata
from tests.manual.blocks import ROOT, Block, blocks
from tests.manual.reader import Reader
from tests.support.broker_process import free_port
from tests.support.kafka_process import KafkaProcess

PAGE = ROOT / "docs/migration.md"
KAFKA_FILE = "kafka/config/server.properties"


def block(text: str) -> Block:
    """Return the page's only block that contains ``text``."""
    (found,) = (each for each in blocks(PAGE, "sh", "properties") if text in each.text)
    return found


def reader_with(kafka_file: str, directory: Path) -> Reader:
    """Return a reader whose Kafka has this configuration file."""
    (directory / KAFKA_FILE).parent.mkdir(parents=True)
    (directory / KAFKA_FILE).write_text(kafka_file)
    # The console's default port may belong to another test.
    (directory / ".exported").write_text("export KAVKA_CFG_MANAGEMENT_LISTENER=127.0.0.1:0\n")
    return Reader(directory)


class Machine:
    """One broker's address and directories, which Kafka and Kavka use in turn.

    Like Kafka's sample, the reader's file has no ``listeners``, but only an advertised address.
    """

    def __init__(self, directory: Path, release: str, settings: Mapping[str, str]) -> None:
        self.port = free_port()
        self.bootstrap = f"127.0.0.2:{self.port}"  # stands for the machine's public address
        self.release = release
        self.kafka = KafkaProcess(
            release,
            directory / "kafka",
            {
                "advertised.listeners": f"PLAINTEXT://{self.bootstrap}",
                "listeners": f"PLAINTEXT://:{self.port}",  # Kafka's default, on a free port
                "log.cleaner.dedupe.buffer.size": "4000000",
                "zookeeper.session.timeout.ms": "30000",
                **settings,
            },
        )
        in_file = {k: v for k, v in self.kafka.settings.items() if k != "listeners"}
        self.reader = reader_with("".join(f"{k}={v}\n" for k, v in in_file.items()), directory)

    def start_kafka(self) -> None:
        self.kafka.launch()
        self.kafka.wait_for("Kafka to respond", self._is_registered)

    def _is_registered(self) -> bool:
        metadata = read_metadata(self.port)
        return bool(metadata and int(self.kafka.settings["broker.id"]) in metadata.brokers)

    def write_kavka_file(self) -> None:
        """Follow steps 1 to 3 of "Replace a single broker"."""
        self.reader.follow(block("> kavka.properties"))
        (listeners,) = (e for e in blocks(PAGE, "properties") if e.text.startswith("listeners="))
        self.add(listeners.text.replace("9092", str(self.port)))
        if self.release == "2.3":
            self.add(block("# Only for Kafka 2.3").text)

    def add(self, lines: str) -> None:
        """Add settings to Kavka's file."""
        with (self.reader.directory / "kavka.properties").open("a") as file:
            file.write(lines)

    def start_kavka(self) -> None:
        start = block("kavka serve --config kavka.properties")
        shown = self.reader.follow(start)
        assert start.is_output(shown) and "WARNING:" not in shown, shown

    def stop_kavka(self) -> None:
        self.reader.leave()

    def take_over(self) -> None:
        self.write_kavka_file()
        self.kafka.stop()
        self.start_kavka()

    def go_back(self) -> None:
        self.stop_kavka()
        self.start_kafka()

    def restart_without(self, setting: str) -> None:
        file = self.reader.directory / "kavka.properties"
        file.write_text(re.sub(rf"(?m)^{setting}=.*\n", "", file.read_text()))
        self.stop_kavka()
        self.reader.follow(block("kavka serve --config kavka.properties"))


@contextlib.contextmanager
def machine_with_kafka(
    directory: Path, release: str, settings: Mapping[str, str]
) -> Iterator[Machine]:
    """Start Kafka, and after the block end whichever broker is running."""
    machine = Machine(directory, release, settings)
    try:
        machine.start_kafka()
        yield machine
    finally:
        machine.kafka.kill()
        print(machine.kafka.log()[-10_000:])
        machine.stop_kavka()
