"""Other consoles leave their notifications only to a console that can send them."""

from types import SimpleNamespace

import pytest

from kavka.broker.console_host.data import can_evaluate_alarms


@pytest.mark.parametrize(
    ("is_running", "mirror", "expected"),
    [
        (True, SimpleNamespace(folders={}), True),
        (True, SimpleNamespace(folders=None), False),
        (True, None, False),
        (False, SimpleNamespace(folders={}), False),
    ],
)
def test_a_console_needs_the_copy_of_its_rules(is_running, mirror, expected):
    broker = SimpleNamespace(is_console_running=is_running, management_mirror=mirror)
    assert can_evaluate_alarms(broker) is expected
