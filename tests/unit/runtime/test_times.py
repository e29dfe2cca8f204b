"""The times and durations that users write."""

import pytest

from kavka.runtime.times import parse_time

MINUTE = 60_000
NOW = 1_769_846_400_000  # 2026-01-31 08:00 UTC


@pytest.mark.parametrize(
    ("text", "minutes"),
    [
        ("now", 0),
        ("1h30m", -90),
        ("1h30min", -90),
        ("1h05m0s", -65),
        ("2m60s", -3),
        ("1mo1d", -32 * 24 * 60),
        ("2026-01-31 08:15:00 UTC", 15),
        ("2026-01-31 UTC", -8 * 60),
        ("2026-01-31Z", -8 * 60),
        ("2026-01-31T08", 0),
        ("2026-01-31T08:00-01", 60),
        ("2026-01-31 09:00:00 +0100", 0),
        ("2026-01-31 08:00:00,000+00:00", 0),
        (str(NOW), 0),
    ],
)
def test_a_time_is_understood(text: str, minutes: int) -> None:
    assert parse_time(text, NOW) == NOW + minutes * MINUTE


@pytest.mark.parametrize(
    "text",
    [
        *("2026-01-31-08-15", "2026-01-31_08-15", "20260131-08-1530", "2026-W05-6-08-15"),
        *("2026-01-31-08-15 UTC", "2026-01-31T08:00+01:00 UTC", "UTC", ""),
        *("2026-01-31T08-15", "2026-01-31 08-05", "2026-01-31+08:00", "2026-W06-0800Z"),
        *("2026", "3600", "20260131", "202601310800", "9" * 5000),
        *(str(NOW // 1000), str(NOW * 1000), str(NOW * 1_000_000)),
        *("6m", "1y6m", "6m1d", "1h30", "1h1h", "1h30ms", "0h0s"),
    ],
)
def test_a_doubtful_time_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_time(text, NOW)


def test_a_surplus_digit_is_doubtful_but_a_time_for_never_is_not() -> None:
    with pytest.raises(ValueError, match="a digit too many"):
        parse_time(f"{NOW}0", NOW)
    for never in ("9" * 13, "9" * 14, str(2**63 - 1)):
        assert parse_time(never, NOW) == int(never)
