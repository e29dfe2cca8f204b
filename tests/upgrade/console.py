"""The sample ``console``: a standalone broker whose console has stored rules and raised alarms."""

from pathlib import Path

from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.browser import Browser
from tests.upgrade.release import Release

BUILT_IN_RULE = "package-replaced"
OWN_RULE, OWN_FIELDS = "any-disk", {"name": "Any disk", "threshold": 0, "periods": 1}
EDITED_RULE, EDITS = "disk-usage", {"threshold": 77, "enabled": False}
CHANNEL = {
    "name": "Pager",
    "enabled": False,
    "target": {"kind": "webhook", "url": "http://127.0.0.1:30999/pager"},
}


def settings() -> dict[str, str]:
    return {"management.listener": f"127.0.0.1:{free_port()}"}


def get(broker: BrokerProcess, path: str):
    response = Browser(broker.console).get(f"/api/v1/{path}")
    assert response.status == 200, response.text
    return response.json


def put(broker: BrokerProcess, path: str, body: object) -> None:
    response = Browser(broker.console).send("PUT", f"/api/v1/{path}", body)
    assert response.status < 300, response.text


def record(release: Release, directory: Path) -> None:
    broker = BrokerProcess(directory / "data", settings())

    def raised() -> set[str]:
        return {each["rule"] for each in get(broker, "alarms")["open"] if each["state"] == "raised"}

    with release.running(broker):
        built_in = get(broker, "alarm-rules")["rules"][EDITED_RULE]
        put(broker, f"alarm-rules/{EDITED_RULE}", built_in | EDITS)
        put(broker, f"alarm-rules/{OWN_RULE}", built_in | OWN_FIELDS)
        put(broker, "channels/pager", CHANNEL)
        (release.source / "kavka/__init__.py").touch()  # which raises the built-in rule's alarm
        wait_for("the alarms", lambda: raised() >= {OWN_RULE, BUILT_IN_RULE}, 120)
