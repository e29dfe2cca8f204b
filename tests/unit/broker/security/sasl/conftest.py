"""Gives each test its own audit log, because the log keeps rate-limit counters."""

import pytest

from kavka.audit import log as audit
from kavka.runtime.clock import ManualClock


@pytest.fixture(autouse=True)
def own_audit_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "_audit_log", audit.AuditLog(ManualClock()))
