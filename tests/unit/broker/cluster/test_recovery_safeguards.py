"""The settings that a recovery adds."""

from types import SimpleNamespace

import pytest

from kavka.broker.cluster.recovery.safeguards import (
    describe_safeguard,
    plan_safeguards,
    restore_rules,
    undo_command,
)
from kavka.broker.cluster.recovery.saved_rules import FILE_NAME, Rules, SavedRules, read_rules
from kavka.broker.cluster.recovery.survey import Copy, Survey
from kavka.storage.fs import FileSystem

ENCRYPTING = {"log.encryption.enable": "true"}
CLEAR = Survey(2, "c", 0, 0, (Copy(2, "t", 0, "", 0, 0, 1, 1, 0, ()),), deletes_when_full=False)
ENCRYPTED = CLEAR._replace(broker_id=1, has_key=True, encrypted_topics=("t",))


def test_nothing_is_added_where_the_remaining_settings_suffice():
    assert not any(plan_safeguards([ENCRYPTED._replace(encrypts_by_default=True)], {}, {}))
    assert not any(plan_safeguards([ENCRYPTED], {"<default>": ENCRYPTING}, {}))


def test_the_disks_outweigh_the_backup():
    brokers = {"1": {**ENCRYPTING, "capacity.policy": "time_base"}}
    found = plan_safeguards([ENCRYPTED], brokers, {"t": {"encryption.enable": "false"}})
    assert found == ({"1": {"capacity.policy": "produce_reject"}}, {"t"})


def test_a_replica_without_a_key_keeps_working():
    assert plan_safeguards([ENCRYPTED, CLEAR], {}, {}) == ({"1": ENCRYPTING}, set())


def test_saved_rules_replace_the_backups_and_bind_an_omitted_broker():
    users = "listener.name.a.allowed.principals"
    latest = SavedRules(1, 9, Rules({"source.deny": "10.0.0.9"}, {users: "User:a"}, []))
    earlier = SavedRules(1, 5, Rules({"source.deny": "10.0.0.5"}, {}, []))
    surveys = [ENCRYPTED._replace(saved=latest), CLEAR._replace(saved=earlier)]
    backup = {name: {users: "User:a;User:b", "log.roll.ms": "1"} for name in "123"}
    assert restore_rules([Survey.decode(each.encode()) for each in surveys], backup, [1, 2, 3]) == {
        "<default>": {"source.deny": "10.0.0.9"},
        "1": {users: "User:a", "log.roll.ms": "1"},
        "2": {"log.roll.ms": "1"},
        "3": {users: "User:a", "log.roll.ms": "1"},
    }
    assert restore_rules([CLEAR], backup, [1, 2, 3]) == backup


@pytest.mark.parametrize(
    ("data", "is_used"),
    [
        (b"[7,1,[{},{},[]]]", True),
        (b"[6,1,[{},{},[]]]  ", True),
        (b'[7,1,[{},{},["\xff"]]]', False),
        (b"[7]", False),
        (b"", False),
    ],
)
def test_only_damaged_rules_are_not_restored(tmp_path, data, is_used):
    (tmp_path / FILE_NAME).write_bytes(data)
    directories = [SimpleNamespace(path=str(tmp_path), change_count=7)]
    assert (read_rules(directories, FileSystem()) is not None) == is_used


def test_the_rules_on_a_disk_that_missed_the_last_run_are_not_restored(tmp_path):
    (tmp_path / FILE_NAME).write_bytes(b"[6,1,[{},{},[]]]")
    missed = SimpleNamespace(path=str(tmp_path), change_count=5)
    without_rules = SimpleNamespace(path=str(tmp_path / "other"), change_count=7)
    assert read_rules([missed, without_rules], FileSystem()) is None


def test_undoing_a_safeguard_puts_back_the_setting_that_it_replaced():
    before = {"1": {"capacity.policy": "time_base"}}
    replaced = undo_command("1", "capacity.policy", before)
    assert replaced == "kavka configs alter --broker 1 --add-config capacity.policy=time_base"
    added = undo_command("<default>", "capacity.policy", before)
    assert added.endswith("--entity-default --delete-config capacity.policy")


def test_a_safeguard_that_was_already_set_gets_no_undo_command():
    before = {"<default>": {"capacity.policy": "produce_reject"}}
    text = describe_safeguard("<default>", "capacity.policy", "produce_reject", before)
    assert "kavka configs" not in text
    assert "earlier recovery" in text
