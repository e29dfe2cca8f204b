"""Comparison of ``kavka dump-log`` with Kafka's ``DumpLogSegments``."""

import re
from collections.abc import Sequence
from pathlib import Path

from kavka.storage.fs import FileSystem
from kavka.storage.inspect.dump import Dumper, DumpOptions
from tests import java


def dump(
    *paths: str | Path, options: DumpOptions | None = None
) -> tuple[list[str], list[str], bool]:
    """Return the output lines, the error lines, and whether any file was unreadable."""
    shown: list[str] = []
    complaints: list[str] = []
    dumper = Dumper(FileSystem(), options or DumpOptions(), shown.append, complaints.append)
    for path in paths:
        dumper.dump(str(path))
    dumper.finish()
    return shown, complaints, dumper.failed


def assert_kafka_says_the_same(
    paths: Sequence[str | Path], option: str, options: DumpOptions
) -> None:
    """Assert that Kafka's tool with ``option`` prints the same as ours with ``options``."""
    expected = java.run_tool(
        "4.3", "org.apache.kafka.tools.DumpLogSegments", option,
        "--files", ",".join(map(str, paths)),
    )  # fmt: skip
    shown, complaints, failed = dump(*paths, options=options)
    assert not failed
    # Kafka prints isValid and crc for each legacy record, which is a documented difference.
    assert shown == [
        re.sub(r" isValid: \w+ crc: \d+", "", line) for line in expected.stdout.split("\n")[:-1]
    ]
    # Compare only the detail lines, because files are listed in any order. Kafka also reports the
    # first offset of each later log as non-consecutive, and an emptied batch's timestamp as a
    # mismatch.
    assert sorted(line for line in complaints if line[0] == " ") == sorted(
        line
        for line in expected.stderr.splitlines()
        if line[0] == " " and not re.search("  -1 is followed|, log timestamp: -1$", line)
    )
