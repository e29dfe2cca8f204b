"""``kavka configs`` for groups."""

import pytest

from tests.cli.comparison import same
from tests.support.cli import kavka

__all__ = ["same"]

SETTING = "share.auto.offset.reset"


def test_a_group_that_only_has_configs_is_described(broker, topic):
    group = ("--group", topic)
    assert "doesn't exist" in kavka(broker, "configs", "--describe", *group).stdout
    kavka(broker, "configs", "--alter", *group, "--add-config", f"{SETTING}=earliest")
    listed = kavka(broker, "configs", "--describe", "--entity-type", "groups").stdout
    assert f"Dynamic configs for group {topic} are:\n  {SETTING}=earliest " in listed
    misspelled = kavka(broker, "configs", "--alter", *group, "--delete-config", SETTING + "s")
    assert misspelled.returncode == 1 and f"did you mean {SETTING}?" in misspelled.stderr


@pytest.mark.java
@pytest.mark.long
def test_the_output_matches_kafkas_tool(topic, same):
    group = ("--entity-type", "groups", "--entity-name", topic)
    same("configs", "--describe", *group)
    same("configs", "--alter", *group, "--add-config", f"{SETTING}=by_duration:PT1H")
    same("configs", "--describe", "--group", topic)
    same("configs", "--describe", *group, "--all")
    same("configs", "--describe", "--entity-type", "groups")
    same("configs", "--alter", *group, "--delete-config", SETTING)
