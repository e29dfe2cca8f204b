"""One invalid alarm rule or channel in the store leaves the others in effect."""

import json

import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.client.copy.stored import Item
from kavka.client.copy.stored_access import StoredAccess
from kavka.protocol.messages.k30019_restore_stored_data import Outcome
from tests.console.brokers import log_in
from tests.support import secured

RULE = {"name": "Lag", "figure": "topic_messages", "comparison": ">", "threshold": 1}
CHANNEL = {
    "name": "Off",
    "enabled": False,
    "target": {"kind": "webhook", "url": "http://127.0.0.1"},
}


@pytest.mark.parametrize(
    ("kind", "valid", "mistake"),
    [("alarm-rules", RULE, {"comparison": "!="}), ("channels", CHANNEL, {"target": 1})],
)
def test_an_invalid_entry_is_skipped_and_can_be_replaced(
    closed_broker, tmp_path, kind, valid, mistake
):
    values = {f"good-{kind}": valid, f"bad-{kind}": valid | mistake}
    items = [Item(f"console/{kind}", name, value=json.dumps(each)) for name, each in values.items()]
    file = secured.client_file(secured.ADMIN, tmp_path / "admin")
    connection = ConnectionOptions(secured.sasl_address(closed_broker), str(file), {})
    results = connection.run(lambda client: StoredAccess(client).add(items))
    assert [each.outcome for each in results] == [Outcome.STORED] * 2

    admin, path = log_in(closed_broker, secured.ADMIN), f"/api/v1/{kind}"
    listed = admin.get(path)
    assert listed.status == 200
    assert [name in listed.text for name in values] == [True, False]
    assert f"name=bad-{kind}" in closed_broker.log()
    assert admin.send("PUT", f"{path}/bad-{kind}", valid).status < 300
    assert f"bad-{kind}" in admin.get(path).text
