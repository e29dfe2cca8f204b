"""Every mutating request produces one line in the console's audit log."""

from tests.support.browser import Browser
from tests.support.console_pages import submit

ACT = {"action": "cancel", "instances": ["orders", "nobody"]}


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
        "EditInstance done Instance:orders description",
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
