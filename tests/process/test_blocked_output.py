"""Standard error that nobody reads."""

import logging
import os
import re
from contextlib import suppress
from pathlib import Path

from tests.support.broker_process import BrokerProcess
from tests.support.wire import WireClient


def fill(pipe: int) -> None:
    os.set_blocking(pipe, False)
    with suppress(BlockingIOError):
        while True:
            os.write(pipe, b"\n" * 512)
    os.set_blocking(pipe, True)


def test_a_broker_starts_serves_audits_and_stops_with_a_full_pipe(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "data")
    broker.log = lambda: "(a pipe)"
    os.mkfifo(broker.log_path)
    pipe = os.open(broker.log_path, os.O_RDWR)
    try:
        fill(pipe)
        with WireClient(broker.start().port) as client:
            client.create_topics("orders")
        audit = (broker.data_dir / "audit.log").read_text()
        assert "CreateTopics done resource=Topic:orders" in audit
        assert broker.stop() == 0
    finally:
        if broker.process is not None:
            broker.kill()
        os.close(pipe)


def test_every_line_is_written_in_order_or_counted() -> None:
    from kavka.runtime.log_output import QUEUE_BYTES_MAX, QueuedOutput

    ends = os.pipe()
    with open(ends[0]) as reader, open(ends[1], "w") as writer:
        fill(ends[1])
        output, total = QueuedOutput(writer), 2 * QUEUE_BYTES_MAX // 1000
        for number in range(total):
            output.handle(logging.makeLogRecord({"msg": f"{number:999}"}))
        output.handle(logging.makeLogRecord({"name": "kavka.audit", "msg": "audited"}))
        lines = []
        while not (dropped := re.match(r"Dropped .* count=(\d+)", line := reader.readline())):
            lines += line.split()
    assert lines == [*map(str, range(total - int(dropped[1]))), "audited"]
