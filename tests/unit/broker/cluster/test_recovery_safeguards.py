"""The settings that a recovery adds."""

from kavka.broker.cluster.recovery.safeguards import plan_safeguards
from kavka.broker.cluster.recovery.survey import Copy, Survey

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
