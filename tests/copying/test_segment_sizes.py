"""The segments of a copied topic, with default settings."""

import time
from itertools import pairwise

from confluent_kafka import Producer

from tests.support import cli
from tests.support.broker_process import running_broker
from tests.support.confluent import create

HOUR_MS = 3_600_000
RETENTION_HOURS = 72


def test_a_restored_segment_spans_at_most_a_tenth_of_the_retention(tmp_path) -> None:
    hours = RETENTION_HOURS - 2
    first_ms = int(time.time() * 1000) - hours * HOUR_MS
    backup = str(tmp_path / "backup")
    with running_broker(tmp_path / "data") as broker:
        create(broker, "quiet")
        producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": 1})
        for hour in range(hours):
            producer.produce("quiet", b"x", partition=0, timestamp=first_ms + hour * HOUR_MS)
        assert producer.flush(60) == 0
        for arguments in (
            ("--from", broker.bootstrap, "--to", backup),
            ("--from", backup, "--to", broker.bootstrap, "--as", "restored"),
        ):
            done = cli.run("copy", "--topic", "quiet", *arguments)
            assert done.returncode == 0, done.stderr
    bases = sorted(int(each.stem) for each in broker.data_dir.glob("restored-0/*.log"))
    spans = [following - 1 - base for base, following in pairwise([*bases, hours])]
    assert max(spans) <= RETENTION_HOURS / 10
