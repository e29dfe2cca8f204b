"""Every mutating request produces one line in the console's audit log."""

import pytest

from kavka.client.admin.audit import parse
from kavka.management.instances.home import Folder
from tests.console.test_pages import submit
from tests.support.broker_process import wait_for
from tests.support.browser import Browser

ACT = {"action": "cancel", "instances": ["orders", "nobody"]}


@pytest.fixture
def lines(browser: Browser, instance: Folder):
    """Return a function that lists the audit entries written since the test started."""
    path = instance.path / "broker-1" / "audit-console.log"

    def settled() -> list[str]:
        """Write a marker entry and wait for it, which flushes all earlier entries."""
        before = path.read_text().count("end-mark") if path.exists() else 0
        browser.request("DELETE", "/api/v1/failed-instances/end-mark")
        wait_for("the mark", lambda: path.exists() and path.read_text().count("end-mark") > before)
        return path.read_text().splitlines()

    begin = len(settled())

    def since() -> list[str]:
        entries = [parse(line, 1) for line in settled()[begin:-1]]
        return [" ".join((e.action, e.result, e.resource, *e.details.values())) for e in entries]

    return lambda: [line.removesuffix(" MANAGEMENT") for line in since()]


def test_api_writes_are_audited(browser: Browser, lines) -> None:
    for method, path, body in (
        ("PATCH", "instances/orders", {"description": "audited"}),
        ("PATCH", "instances/orders", {"unknown": 1}),
        ("POST", "instances/orders:extend", {"failed": "retry"}),
        ("POST", "instances:act", ACT),
        ("DELETE", "failed-instances", None),
        ("DELETE", "tasks/none", None),
        ("PUT", "source-sets", {"sets": ""}),
        ("PATCH", "brokers/1/configs?dry_run=true", {"configs": {"log.retention.ms": "9"}}),
        ("PUT", "alarm-rules/none", {}),
        ("GET", "instances/none", None),
    ):
        browser.send(method, f"/api/v1/{path}", body)
    assert lines() == [
        "EditInstance done Instance:orders",
        "Console failed PATCH /api/v1/instances/orders INVALID_REQUEST",
        "RetryInstance failed Instance:orders OPERATION_NOT_ATTEMPTED",
        "CancelInstance failed Instance:nobody RESOURCE_NOT_FOUND",
        "CancelInstance done Instance:orders",  # the console's own instance comes last
        "ForgetInstance done Instance:*",
        "Console failed DELETE /api/v1/tasks/none RESOURCE_NOT_FOUND",
        "Console done PUT /api/v1/source-sets",
        "DryRun done PATCH /api/v1/brokers/1/configs",
        "Console failed PUT /api/v1/alarm-rules/none INVALID_REQUEST",
    ]


def test_form_submissions_are_audited(browser: Browser, lines) -> None:
    submit(browser, "/instances/orders", do="freeze")  # only shows a confirmation page
    submit(browser, "/instances/orders", do="storage", storage="1")
    submit(browser, "/access/listeners", do="sets", sets="")
    assert lines() == [
        "ExtendInstance failed Instance:orders INVALID_REQUEST",
        "Console done POST /access/listeners",
    ]
