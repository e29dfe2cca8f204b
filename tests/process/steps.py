"""Common steps of process tests: a failing start, creating a topic and producing to it."""

import subprocess
import sys
import time

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.records.batch import Record, build_batch
from tests.support.wire import WireClient


def serve(*settings: str) -> "subprocess.CompletedProcess[str]":
    """Run ``kavka serve`` until it exits, for settings with which it cannot start."""
    command = [sys.executable, "-m", "kavka", "serve"]
    for setting in settings:
        command += ["--set", setting]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def create(client: WireClient, name: str, **configs: str) -> None:
    topic = CreatableTopic(
        name=name,
        num_partitions=2,
        replication_factor=1,
        configs=[
            CreatableTopicConfig(name=key.replace("_", "."), value=configs[key]) for key in configs
        ],
    )
    created = client.call(CreateTopicsRequest(topics=[topic]), CreateTopicsResponse, 4)
    assert created.topics[0].error_code == ErrorCode.NONE


def produce(client: WireClient, topic: str, *values: bytes) -> int:
    now_ms = int(time.time() * 1000)  # retention would delete older records during a test
    records = [Record(i, now_ms, None, value) for i, value in enumerate(values)]
    response = client.produce(topic, build_batch(records, base_offset=0))
    partition = response.responses[0].partition_responses[0]
    assert partition.error_code == ErrorCode.NONE
    return partition.base_offset
