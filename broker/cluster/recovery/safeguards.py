"""The settings that protect the records and the listeners of a recovered cluster. No I/O."""

import shlex
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from kavka.broker.cluster.recovery.survey import Survey
from kavka.config import allowed_users
from kavka.config.options import SECURITY_PREFIXES
from kavka.replication.znodes import DEFAULT_ENTITY
from kavka.storage.directories.key_manager import ENABLE

_POLICY: Final = "capacity.policy"

Overrides = Mapping[str, Mapping[str, str]]
"""Dynamic settings by the name of a broker entity or a topic."""


class Safeguards(NamedTuple):
    """The dynamic settings to add."""

    brokers: Overrides
    encrypted_topics: frozenset[str]


def restore_rules(ahead: Sequence[Survey], brokers: Overrides, ids: Collection[int]) -> Overrides:
    """Return the settings of ``brokers`` with the rules from the disks that are ``ahead`` of them.

    A broker among ``ids`` that has no such disk also obeys the lists of users that were restored.
    """
    saved = {str(each.broker_id): each.saved for each in ahead if each.saved is not None}
    if not saved:
        return brokers
    rules = {name: each.rules.broker for name, each in saved.items()}
    rules[DEFAULT_ENTITY] = max(saved.values(), key=lambda each: each.saved_ms).rules.default
    restored = {name: dict(values) for name, values in brokers.items()}
    for name, values in rules.items():
        before = brokers.get(name, {})
        kept = {key: before[key] for key in before if not key.startswith(SECURITY_PREFIXES)}
        restored[name] = kept | values
        changed = dict(values.items() - before.items())
        for other in set(map(str, ids)) - rules.keys():
            _narrow_lists(restored.setdefault(other, {}), changed)
    return restored


def _narrow_lists(own: dict[str, str], others: Mapping[str, str]) -> None:
    for name, value in others.items():
        if listener := allowed_users.listener_of(name):
            lists = (allowed_users.parse(listener, each) for each in (value, own.get(name)))
            if (users := allowed_users.on_all(lists)) is not None:
                own[name] = allowed_users.render(users)


def plan_safeguards(surveys: Sequence[Survey], brokers: Overrides, topics: Overrides) -> Safeguards:
    """Return the safeguards, given the settings that ZooKeeper still has.

    They are added only where needed, because they hide later changes of the brokers' files.
    """
    changes: defaultdict[str, dict[str, str]] = defaultdict(dict)
    # A raised budget may be lost, and so may the cleanup.policy for which a topic was spared.
    deleting = [name for name in brokers if brokers[name].get(_POLICY, "").strip() == "time_base"]
    if any(each.deletes_when_full for each in surveys):
        deleting.append(DEFAULT_ENTITY)
    for name in deleting:
        changes[name][_POLICY] = "produce_reject"

    without_key = {copy.topic for each in surveys if not each.has_key for copy in each.copies}
    encrypted = set()
    for survey in surveys:
        for topic in survey.encrypted_topics:
            if _stays_encrypted(survey, brokers, topics.get(topic, {})):
                continue
            if topic in without_key:  # a topic config would stop those replicas
                changes[str(survey.broker_id)][ENABLE] = "true"
            else:
                encrypted.add(topic)
    return Safeguards(dict(changes), frozenset(encrypted))


def describe_safeguard(entity: str, key: str, value: str, before: Overrides) -> str:
    """Tell the operator of a broker safeguard, and how to undo it."""
    subject = "all brokers" if entity == DEFAULT_ENTITY else f"broker {entity}"
    if before.get(entity, {}).get(key) == value:
        # It may be the operator's own, and a command that removed it could delete records.
        return (
            f"{key}={value} is already set for {subject}. If an earlier recovery set it, that "
            "run's undo command still applies."
        )
    return (
        f"Set {key}={value} for {subject}, to protect the records. Once all configs "
        "are set again, and unless you have set this one yourself, undo it with: "
        f"{undo_command(entity, key, before)}"
    )


def undo_command(entity: str, key: str, before: Overrides) -> str:
    """Return the command that puts back what a broker safeguard has replaced."""
    is_default = entity == DEFAULT_ENTITY
    target = "--entity-type brokers --entity-default" if is_default else f"--broker {entity}"
    previous = before.get(entity, {}).get(key)
    if previous is None:
        return f"kavka configs alter {target} --delete-config {key}"
    setting = shlex.quote(f"{key}={previous}")
    return f"kavka configs alter {target} --add-config {setting}"


def _stays_encrypted(survey: Survey, brokers: Overrides, topic: Mapping[str, str]) -> bool:
    by_precedence = (
        topic.get("encryption.enable"),
        brokers.get(str(survey.broker_id), {}).get(ENABLE),
        brokers.get(DEFAULT_ENTITY, {}).get(ENABLE),
    )
    for value in filter(None, by_precedence):
        return value.strip().lower() == "true"
    return survey.encrypts_by_default
