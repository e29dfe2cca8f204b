"""The alarms, rules and channels that released consoles have stored open whole."""

import pytest

from tests.support.broker_process import running_broker
from tests.upgrade import archives, console


@pytest.mark.parametrize("version", archives.versions("console"))
def test_alarms_rules_and_channels_open_whole(version, tmp_path):
    archives.unpack(f"console-{version}", tmp_path)
    with running_broker(tmp_path / "data", console.settings()) as broker:
        listed = console.get(broker, "alarms")
        # An evaluation may already have cleared an alarm.
        raised = [each for each in (*listed["open"], *listed["past"]) if each["raised_ms"]]
        metrics = {each["rule"]: each["figure"] for each in raised}
        rules = console.get(broker, "alarm-rules")["rules"]
        # 1.0.0 has stored this alarm under the metric setting_not_applied.
        assert metrics[console.BUILT_IN_RULE] == "package_replaced"
        assert metrics[console.OWN_RULE] == rules[console.OWN_RULE]["figure"]
        assert rules[console.OWN_RULE].items() >= console.OWN_FIELDS.items()
        assert rules[console.EDITED_RULE].items() >= console.EDITS.items()
        channel = console.get(broker, "channels")["channels"]["pager"]
        assert (channel["name"], channel["enabled"]) == ("Pager", False)

        console.put(broker, "alarm-rules/new", rules[console.OWN_RULE])
        assert console.get(broker, "alarm-rules")["rules"].keys() == {*rules, "new"}
