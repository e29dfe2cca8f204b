"""An alarm's cause shows a user nothing that the health check would withhold."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from kavka.management.alarms.evaluation import Alarm
from kavka.management.alarms.state import AlarmSnapshot
from kavka.management.api import alarms
from kavka.management.http.visibility import EVERYTHING


@pytest.mark.parametrize(
    ("operations", "shown"),
    [
        (["DESCRIBE"], ["slow_disk"]),
        (["DESCRIBE", "DESCRIBE_CONFIGS"], ["slow_disk", "setting_not_applied"]),
        (["DESCRIBE", "ALTER"], ["slow_disk", "setting_not_applied"]),
    ],
)
def test_a_rejected_setting_needs_describe_configs(monkeypatch, operations, shown) -> None:
    listed = [
        Alarm(rule="r", key=(), name="", figure=each, level="major", value=1, since_ms=0, cause="c")
        for each in ("slow_disk", "setting_not_applied")
    ]
    call = AsyncMock()
    call.app.alarms.snapshot.return_value = AlarmSnapshot(1, 60, listed, listed)
    monkeypatch.setattr(alarms, "cluster_operations", AsyncMock(return_value=operations))
    monkeypatch.setattr(alarms, "has_role", AsyncMock(return_value="ALTER" in operations))
    monkeypatch.setattr(alarms, "visibility", AsyncMock(return_value=EVERYTHING))
    visible = asyncio.run(alarms.visible_snapshot(call))
    assert [each.figure for each in visible.open if each.cause] == shown
    assert visible.past == visible.open
