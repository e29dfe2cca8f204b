"""A compressed batch is accepted only if Java can read its codec's frame."""

import subprocess

import pytest

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.compression import NAMES, decompress
from tests import java
from tests.unit.protocol.records.frame_samples import unreadable, unusual, usual

DATA = b"order " * 20_000


def is_readable(codec: int, payload: bytes) -> bool:
    try:
        return decompress(codec, payload, 1 << 20) == DATA
    except KafkaError:
        return False


def test_only_readable_frames_are_decompressed() -> None:
    for samples, expected in ((usual, True), (unusual, True), (unreadable, False)):
        for name, codec, payload in samples(DATA):
            assert is_readable(codec, payload) == expected, name


@pytest.mark.long
def test_kafkas_decoders_agree() -> None:
    samples = [*usual(DATA), *unusual(DATA), *unreadable(DATA)]
    lines = "".join(f"{NAMES[codec]} {payload.hex()}\n" for _, codec, payload in samples)
    command = java.own_command("Oracle", "decompress")
    output = subprocess.run(command, input=lines, capture_output=True, text=True, check=True).stdout
    results = zip(samples, output.splitlines(), strict=True)
    assert not {
        name: result
        for (name, codec, payload), result in results
        if is_readable(codec, payload) != (result == str(len(DATA)))
    }
