"""Write scripts that run Kafka's console tools: ``python -m tests.manual.kafka_tools DIR``."""

import shlex
import sys
from pathlib import Path

from tests.java import RELEASES, command

TOOLS = {
    "kafka-console-producer.sh": "org.apache.kafka.tools.ConsoleProducer",
    "kafka-console-consumer.sh": "org.apache.kafka.tools.consumer.ConsoleConsumer",
}

if __name__ == "__main__":
    directory = Path(sys.argv[1])
    directory.mkdir()
    for name, main_class in TOOLS.items():
        script = directory / name
        script.write_text(f'#!/bin/sh\nexec {shlex.join(command(RELEASES[0], main_class))} "$@"\n')
        script.chmod(0o755)
