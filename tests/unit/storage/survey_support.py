"""Segments made of raw bytes, for tests of the survey."""

from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.survey import Damage, survey


def batch_at(offset, value=b"value", headers=()):
    return bytes(build_batch([Record(offset, 1, b"key", value, headers)], base_offset=offset))


def intact_batches(tmp_path, data, limit, **facts):
    """Return the batches that a survey of ``data`` finds intact."""
    path, fs = tmp_path / "segment", FileSystem()
    path.write_bytes(data)
    file = fs.open(str(path))
    found = [*survey(BatchReader(fs, file, len(data), limit, **facts), 0, 0)]
    file.close()
    return [each for each in found if not isinstance(each, Damage)]


def intact_offsets(tmp_path, data, limit, **facts):
    return [each.base_offset for each in intact_batches(tmp_path, data, limit, **facts)]
