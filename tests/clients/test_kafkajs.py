"""KafkaJS, the client for Node.js."""

import json
import subprocess
from pathlib import Path

from tests.support.broker_process import BrokerProcess
from tests.support.prerequisites import needs_programs

SCRIPT = Path(__file__).with_name("kafkajs.js")

pytestmark = needs_programs("node", "npm")


def test_kafkajs_creates_a_topic_produces_and_consumes(
    broker: BrokerProcess, topic: str, kafkajs: Path
) -> None:
    done = subprocess.run(
        ["node", str(SCRIPT), str(kafkajs), broker.bootstrap, topic],
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    seen = json.loads(done.stdout)
    assert (seen["created"], seen["partitions"]) == (True, 3), "from num.partitions"
    assert {"retention.ms", "cleanup.policy"} <= set(seen["settings"]), "all configs by default"
    assert seen["error"] == "UNKNOWN_TOPIC_OR_PARTITION"
    assert seen["values"] == ["one", "two"]
