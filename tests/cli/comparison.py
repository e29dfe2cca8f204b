"""Comparison of a ``kavka`` command's output with that of Kafka's tool."""

import re
from collections.abc import Callable, Iterator

import pytest

from tests.java import run_tool
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka
from tests.support.kafka_tools import NEW, TOOLS

MAIN = {
    "topics": f"{TOOLS}.TopicCommand",
    "groups": f"{TOOLS}.consumer.group.ConsumerGroupCommand",
    "groups --share": f"{TOOLS}.consumer.group.ShareGroupCommand",
    "records offsets": f"{TOOLS}.GetOffsetShell",
    "records delete": f"{TOOLS}.DeleteRecordsCommand",
    "configs": "kafka.admin.ConfigCommand",
    "acls": f"{TOOLS}.AclCommand",
    "elect": f"{TOOLS}.LeaderElectionCommand",
    "reassign": f"{TOOLS}.reassign.ReassignPartitionsCommand",
    "transactions": f"{TOOLS}.TransactionsCommand",
}
NOISE = re.compile(r"^(SLF4J: .*|null|Tools\$Ended)?\n", re.MULTILINE)  # from the shared JVM
Same = Callable[..., None]


def words(text: str) -> list[str]:
    """Return the sorted output lines without expected differences: error prefixes and hints."""
    text = text.replace(". To list topics and partitions, run: kavka topics --describe", "")
    text = text.replace("Error while executing topic command : ", "").replace("kavka: ", "")
    text = text.replace("Error occurred: ", "").replace("active.Clearing", "active.\nClearing")
    text = re.sub(r"org\.apache\.kafka\.common\.errors\.\w+: ", "", text)
    return sorted(line for line in NOISE.sub("", text).splitlines() if line)


@pytest.fixture
def same(broker: BrokerProcess) -> Iterator[Same]:
    """Return a function that runs a Kavka command and Kafka's tool, and compares their output."""

    def compare(command: str, *options: str) -> None:
        theirs = run_tool(
            NEW, MAIN[command], "--bootstrap-server", broker.bootstrap, *options, check=False
        )
        ours = kavka(broker, command, *options)
        assert words(ours.stdout + ours.stderr) == words(theirs.stdout + theirs.stderr), options

    yield compare
