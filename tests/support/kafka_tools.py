"""The main classes and arguments of the newest Kafka release's command-line tools."""

import re

from tests.java import lines, run_tool
from tests.support.broker_process import BrokerProcess

NEW = "4.3"
TOOLS = "org.apache.kafka.tools"
CONSOLE_PRODUCER = f"{TOOLS}.ConsoleProducer"
CONSOLE_CONSUMER = f"{TOOLS}.consumer.ConsoleConsumer"
TOPICS = f"{TOOLS}.TopicCommand"
GROUPS = f"{TOOLS}.consumer.group.ConsumerGroupCommand"
CONFIGS = "kafka.admin.ConfigCommand"


def server(broker: BrokerProcess) -> tuple[str, str]:
    return "--bootstrap-server", broker.bootstrap


def transactions_tool(broker: BrokerProcess, *arguments: str) -> list[dict[str, str]]:
    """Run kafka-transactions.sh and return its rows, keyed by column name."""
    shown = run_tool(
        NEW, f"{TOOLS}.TransactionsCommand", "--bootstrap-server", broker.bootstrap, *arguments
    ).stdout
    head, *rows = [re.split(r"\s*\t\s*|\s{2,}", line.strip()) for line in lines(shown)]
    return [dict(zip(head, row, strict=False)) for row in rows]
