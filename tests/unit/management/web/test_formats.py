"""Human-readable formatting of values, and the disk usage forecast."""

import pytest

from kavka.management.metrics.forecast import seconds_until
from kavka.management.web import formats


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (formats.size(0), "0 B"),
        (formats.size(1536), "1.5 KiB"),
        (formats.size(512 * 1024), "512 KiB"),
        (formats.size(None), "–"),
        (formats.rate(0), "0/s"),
        (formats.rate(3.21), "3.2/s"),
        (formats.rate(2048, "bytes"), "2.0 KiB/s"),
        (formats.duration(0), "0 s"),
        (formats.duration(90_061), "1 d 1 h"),
        (formats.ranges([0, 1, 2, 5, 7, 8]), "0–2, 5, 7–8"),
        (formats.ranges([]), ""),
        (formats.pretty('{"a":[1]}'), '{\n  "a": [\n    1\n  ]\n}'),
        (formats.setting_hint("259200000", "retention.ms"), "3 d"),
        (formats.setting_hint("1073741824", "segment.bytes"), "1.0 GiB"),
        (formats.setting_hint("-1", "retention.ms"), ""),
        (formats.setting_hint("1000", "flush.messages"), ""),
        (
            formats.time(0),
            '<time datetime="1970-01-01T00:00:00.000Z">1970-01-01 00:00:00 UTC</time>',
        ),
        (formats.time(1 << 62), "4611686018427387904 ms"),
    ],
)
def test_values_are_formatted(text: str, expected: str) -> None:
    assert str(text) == expected


def test_the_forecast_extrapolates_disk_usage() -> None:
    growing = [(60 * minute, 50.0 + minute) for minute in range(20)]
    assert seconds_until(growing, 100) == pytest.approx(31 * 60)
    assert seconds_until([(at, 50.0) for at, _ in growing], 100) is None
    assert seconds_until(growing[:5], 100) is None
    assert seconds_until([(at, value + 60) for at, value in growing], 100) == 0


def test_only_json_objects_and_arrays_are_pretty_printed() -> None:
    assert [formats.pretty(each) for each in (b"{no", "12", b"", b"{\xff")] == [None] * 4
