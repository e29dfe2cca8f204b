"""Kafka's own dump tool reads the files that a log has written."""

from pathlib import Path

import pytest

from kavka.protocol.records.batch import read_header
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.storage.log.append import AppendOrigin
from tests import java
from tests.support.logs import PartitionDir, append
from tests.support.scale import others_long


@pytest.mark.java
@pytest.mark.parametrize(
    ("release", "tool"),
    others_long(
        ("4.3", "org.apache.kafka.tools.DumpLogSegments"),
        ("2.3", "kafka.tools.DumpLogSegments"),
    ),
)
def test_kafkas_dump_tool_reads_what_a_log_has_written(
    tmp_path: Path, release: str, tool: str
) -> None:
    partition_dir = PartitionDir(
        str(tmp_path / "orders-0"), segment_bytes=8_000, index_interval_bytes=500
    )
    log = partition_dir.open()
    now = partition_dir.clock.wall_ms()
    for number in range(100):
        append(log, f"{number}" * 40, epoch=7, timestamp=now + number, codec=number % 2)
    append(
        log, "txn", epoch=8, timestamp=now, producer_id=9, producer_epoch=1, base_sequence=0,
        transactional=True,
    )  # fmt: skip
    marker = bytearray(
        build_end_txn_marker(
            EndTxnMarker(ControlType.ABORT, 3), producer_id=9, producer_epoch=1, timestamp=now
        )
    )
    log.append_as_leader([(read_header(marker), memoryview(marker))], 8, AppendOrigin.COORDINATOR)
    assert len(log.segments) > 1
    log.close()

    names = [name for name in partition_dir.files() if Path(name).suffix not in ("", ".txncrc")]
    assert {Path(name).suffix for name in names} == {
        ".index",
        ".log",
        ".snapshot",
        ".timeindex",
        ".txnindex",
    }
    shown = java.run_tool(
        release, tool, "--deep-iteration", "--print-data-log", "--files",
        ",".join(partition_dir.path(name) for name in names),
    ).stdout  # fmt: skip
    assert "mismatch" not in shown.lower()
    assert "invalid" not in shown.lower()
    for number in (0, 57, 99):
        assert f"payload: {f'{number}' * 40}" in shown
    assert "baseOffset: 99 lastOffset: 99" in shown and "partitionLeaderEpoch: 7" in shown
    assert "endTxnMarker: ABORT coordinatorEpoch: 3" in shown
    assert "producerId: 9 firstOffset: 100 lastOffset: 101" in shown
    assert f"timestamp: {now + 99} offset: 99" in shown
