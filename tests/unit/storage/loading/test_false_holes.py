"""Log recovery on a file system that reports holes where a file has data."""

import pytest

from kavka.storage.fs import FileSystem
from tests.support.logs import PartitionDir
from tests.unit.storage.recovery_support import change, fill


class Hinting(FileSystem):
    """A file system that reports a hole from the position ``hole`` on."""

    hole = bytes_read = 0

    def written_end(self, file, start, end):
        return min(max(start, self.hole), end)

    def pread(self, file, size, offset):
        data = super().pread(file, size, offset)
        self.bytes_read += len(data)
        return data


def killed(tmp_path, **settings):
    home = PartitionDir(str(tmp_path / "orders-0"), Hinting(), **settings)
    fill(log := home.open(), 300, 1_000)
    positions = [each.position for each in log.segments.last.batches()]
    log.abandon()
    return home, log, positions


@pytest.mark.parametrize("batch", [0, 100])
def test_batches_in_a_reported_hole_are_recovered(tmp_path, batch):
    home, _, positions = killed(tmp_path)
    home.fs.hole = positions[batch]
    log = home.open(clean=False)
    assert (log.log_end_offset, log.is_damaged) == (300, False)


@pytest.mark.parametrize(
    ("hole", "zeroed", "recovery_point"),
    [(0, 100, 0), (100, 2, 0), (100, 100, 300)],
    ids=["denies read bytes", "starts with data", "contradicts the recovery point"],
)
def test_batches_after_zeros_in_a_reported_hole_are_kept(tmp_path, hole, zeroed, recovery_point):
    home, log, positions = killed(tmp_path)
    home.fs.hole = positions[hole]
    change(log.segments.last.path, positions[100], bytes(positions[zeroed]))
    home.open(clean=False, recovery_point=recovery_point)
    assert any(b"299......" in each.read_bytes() for each in tmp_path.rglob("*.log"))


def test_a_true_hole_is_not_read(tmp_path):
    home, log, _ = killed(tmp_path, preallocate=True, segment_bytes=32 << 20)
    home.fs.hole = log.size + 4_096
    assert home.open(clean=False).log_end_offset == 300
    assert home.fs.bytes_read < 2 << 20
