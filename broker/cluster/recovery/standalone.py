"""The recovery of a standalone broker's lost or outdated metadata file."""

import os
from collections.abc import Callable

from kavka.broker.cluster.recovery.plan import partition_of, plan_recovery
from kavka.broker.cluster.recovery.rebuild import Recovery, RecoveryError, as_recovery_errors
from kavka.broker.cluster.recovery.survey import Machine, Survey, survey_disks
from kavka.config.broker import BrokerConfig
from kavka.config.volumes import STORE_FILE, directory_for_store
from kavka.replication.store.base import StoreUnavailable
from kavka.replication.store.local import LocalStore
from kavka.storage.names import kind_of


async def recover_standalone(
    config: BrokerConfig, world: Machine, *, say: Callable[[str], None]
) -> None:
    """Rebuild the metadata of the stopped broker with ``config``. Raises RecoveryError."""
    with as_recovery_errors():
        survey = await survey_disks(config, world)
        # Before the file is created, because a broker would migrate it to an empty ZooKeeper.
        _require_standalone(survey)
        _require_one_id_per_topic(survey)
        for path in _stray_logs(config, world):
            say(f"Left out {path}. To use that log, move it back and run this command again.")
        path = os.path.join(directory_for_store(config.log_dirs), STORE_FILE)
        try:
            store = await LocalStore.open(path, world.clock)
        except StoreUnavailable as error:
            advice = f"If it is damaged, move {STORE_FILE}* away and run this command again"
            raise RecoveryError(f"{error}. {advice}") from None
        try:
            recovery = Recovery(store, config, world.clock, [survey.broker_id], say)
            await recovery.run_standalone(survey)
        finally:
            await store.close()
    if unknown := _topics_of_unknown_encryption(survey):
        say(
            f"These topics have no record that shows whether they were encrypted: "
            f"{', '.join(unknown)}. If so, set encryption.enable=true before producers return."
        )


def _topics_of_unknown_encryption(survey: Survey) -> list[str]:
    if not survey.has_key or survey.encrypts_by_default:
        return []
    with_records = {copy.topic for copy in survey.copies if copy.start < copy.end}
    topics = {copy.topic for copy in survey.copies}
    return sorted(topics.difference(with_records, survey.encrypted_topics))


def _require_standalone(survey: Survey) -> None:
    if survey.change_count:
        raise RecoveryError(
            f"Broker {survey.broker_id} has run with ZooKeeper: set zookeeper.connect, and pass "
            "--brokers instead of --standalone"
        )


def _require_one_id_per_topic(survey: Survey) -> None:
    """Reject the logs of two topics with one name. The later topic may be an accident."""
    if earlier := plan_recovery([survey], {}, ahead=[survey.broker_id]).diverged:
        names = ", ".join(sorted(str(partition_of(copy)) for copy in earlier))
        raise RecoveryError(
            f"The logs {names} belong to an earlier topic than the other logs of that name. Move "
            "the directories of the topic that you do not want out of log.dirs"
        )


def _stray_logs(config: BrokerConfig, world: Machine) -> list[str]:
    return [
        os.path.join(directory, name)
        for directory in config.log_dirs
        for name in sorted(world.disk.listdir(directory))
        if kind_of(name) == "stray"
    ]
