"""The broker closes deleted segments, so that their disk space is freed."""

from contextlib import suppress
from pathlib import Path

from tests.process.disk_load import delete, send
from tests.support.broker_process import running_broker, wait_for
from tests.support.confluent import create


def open_segments(broker):
    paths = []
    for descriptor in Path(f"/proc/{broker.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            paths.append(str(descriptor.readlink()))
    return [path for path in paths if "/orders-0" in path]


def test_a_deleted_topic_is_closed_although_it_was_the_last_one_flushed(tmp_path):
    settings = {"log.flush.interval.messages": "1", "log.segment.delete.delay.ms": "0"}
    with running_broker(tmp_path / "data", settings) as broker:
        create(broker, "orders")
        assert not send(broker, "orders", 3).errors
        assert open_segments(broker)
        delete(broker, "orders")
        wait_for("the files to be closed", lambda: not open_segments(broker), timeout=2)
