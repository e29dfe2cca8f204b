"""Old protocol versions, using kafka-python 2.0.2 with ``api_version`` set to old releases.

With 0.10.0 the client sends Produce v2 and Fetch v2 and supports only message format 1, so the
broker up-converts produced records and down-converts fetched ones.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.clients.combinations import pairs
from tests.support.broker_process import BrokerProcess
from tests.support.confluent import consume, create, produce
from tests.support.sample_messages import Message, plain, sample

SCRIPT = Path(__file__).with_name("old_kafka_python.py")
CODECS = ("none", "gzip", "snappy", "lz4")
# Every codec runs with message format 1, and with format 2.
CASES = [*pairs(("0.10.0", "0.10.1"), CODECS), *pairs(("0.11.0", "1.0.0"), CODECS)]


@pytest.fixture(scope="session")
def old_library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install kafka-python 2.0.2 in a separate directory, since the environment has a newer one."""
    target = tmp_path_factory.mktemp("kafka-python-2.0.2")
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps"]
    subprocess.run([*command, "--target", str(target), "kafka-python==2.0.2", "six"], check=True)
    # Its own copy of six cannot be imported by Python 3.12 or later.
    (target / "six.py").replace(target / "kafka/vendor/six.py")
    return target


def run(library: Path, *arguments: str, stdin: str = "") -> str:
    done = subprocess.run(
        [sys.executable, str(SCRIPT), *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=90,
        env={**os.environ, "PYTHONPATH": str(library)},
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def as_lines(messages: list[Message]) -> str:
    return "".join(
        json.dumps(
            [
                None if m.key is None else m.key.decode("latin-1"),
                None if m.value is None else m.value.decode("latin-1"),
                m.timestamp,
            ]
        )
        + "\n"
        for m in messages
    )


@pytest.mark.parametrize(("version", "codec"), CASES)
def test_old_producer_new_consumer(
    broker: BrokerProcess, topic: str, old_library: Path, version: str, codec: str
) -> None:
    create(broker, topic)
    arguments = ("produce", version, broker.bootstrap, topic, codec)
    run(old_library, *arguments, stdin=as_lines(sample()))
    assert consume(broker, topic, len(sample())) == plain(sample())


@pytest.mark.parametrize(("version", "codec"), CASES)
def test_new_producer_old_consumer(
    broker: BrokerProcess, topic: str, old_library: Path, version: str, codec: str
) -> None:
    create(broker, topic)
    produce(broker, topic, sample(), **{"compression.type": codec})
    count = str(len(sample()))
    printed = run(old_library, "consume", version, broker.bootstrap, topic, count)
    assert printed == as_lines(sample())
