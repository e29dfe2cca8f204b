"""The check of groups' dead-letter topics, before a record fails.

A setting that the caller may not describe is assumed to be right.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kavka.client.admin.configs import ConfigResource, Setting, describe_configs
from kavka.client.admin.share_offsets import share_offsets
from kavka.client.connection import ClusterClient
from kavka.config.dead_letters import (
    AUTO_CREATE,
    COPY,
    NOT_ENCRYPTED,
    PREFIX,
    name_problem,
    topic_problem,
)
from kavka.config.group import DEAD_LETTER_TOPIC
from kavka.config.topic import DEAD_LETTERS_ENABLE
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

ADVICE: Final = tr("Correct this, or a record that fails can stall the group.")

_ENCRYPTION: Final = "encryption.enable"
_KEY_SOURCES: Final = ("log.encryption.key.location", "log.encryption.key.command")
_WARNING_SECONDS: Final = 5.0

_Described = list[Setting] | KafkaError


class _Target(NamedTuple):
    topic: str
    copies: bool


async def dead_letter_warning(cluster: ClusterClient, group: str) -> str | None:
    """Return why a group's dead-letter topic is unusable, or None if it is usable or unknown."""
    try:
        async with asyncio.timeout(_WARNING_SECONDS):
            return next(iter(await dead_letter_warnings(cluster, [group])), None)
    except TimeoutError, BrokerUnavailable, KafkaError:
        return None


async def dead_letter_warnings(cluster: ClusterClient, groups: Iterable[str]) -> list[str]:
    """Describe each unusable dead-letter topic. Raises BrokerUnavailable and KafkaError."""
    targets = await _targets(cluster, groups)
    if not targets:
        return []
    broker = await _broker_settings(cluster)
    topics = await _topic_settings(cluster, (each.topic for each in targets.values()))
    problems = {
        group: _problem(each.topic, topics[each.topic], broker) for group, each in targets.items()
    }
    has_key = any(each.name in _KEY_SOURCES and not each.is_default for each in broker)
    if has_key:
        for group in await _with_encrypted_records(cluster, _copying_in_clear(targets, topics)):
            problems[group] = problems[group] or NOT_ENCRYPTED
    return [
        tr(
            "Group %(group)s cannot write dead letters to %(topic)s: %(reason)s",
            group=group,
            topic=targets[group].topic,
            reason=problem,
        )
        for group, problem in problems.items()
        if problem is not None
    ]


async def dead_letter_prefix(cluster: ClusterClient) -> str:
    """Return the prefix that dead-letter topics need, or an empty string if it is unknown."""
    return _values(await _broker_settings(cluster)).get(PREFIX) or ""


def _problem(name: str, topic: _Described, broker: _Described) -> str | None:
    settings = _values(broker)
    if problem := name_problem(name, settings.get(PREFIX) or ""):
        return problem
    auto_create = settings.get(AUTO_CREATE) != "false"
    if not isinstance(topic, KafkaError):
        return topic_problem(_values(topic), auto_create=auto_create)
    if topic.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        return topic_problem(None, auto_create=auto_create)
    return None


def _copying_in_clear(targets: dict[str, _Target], topics: dict[str, _Described]) -> list[str]:
    """Return the groups that copy records to a dead-letter topic without encryption."""
    plain = {name for name in topics if _values(topics[name]).get(_ENCRYPTION) == "false"}
    return [group for group, each in targets.items() if each.copies and each.topic in plain]


async def _targets(cluster: ClusterClient, groups: Iterable[str]) -> dict[str, _Target]:
    """Return the dead-letter topic of each group that has one."""
    only = [DEAD_LETTER_TOPIC, COPY]
    described = await describe_configs(cluster, ConfigResource.GROUP, groups, only=only)
    targets = {}
    for group, settings in described.items():
        values = _values(settings)
        if topic := values.get(DEAD_LETTER_TOPIC):
            targets[group] = _Target(topic, values.get(COPY) == "true")
    return targets


async def _broker_settings(cluster: ClusterClient) -> list[Setting]:
    """Return the relevant settings of the first broker that responds."""
    only = [PREFIX, AUTO_CREATE, *_KEY_SOURCES]
    for node in map(str, await cluster.brokers()):
        found = (await describe_configs(cluster, ConfigResource.BROKER, [node], only=only))[node]
        if not isinstance(found, KafkaError):
            return found
        if found.code is not ErrorCode.BROKER_NOT_AVAILABLE:
            break
    return []


async def _topic_settings(cluster: ClusterClient, topics: Iterable[str]) -> dict[str, _Described]:
    only = [DEAD_LETTERS_ENABLE, "cleanup.policy", _ENCRYPTION]
    return await describe_configs(cluster, ConfigResource.TOPIC, topics, only=only)


async def _with_encrypted_records(cluster: ClusterClient, groups: list[str]) -> list[str]:
    """Return those of the share groups that have offsets in an encrypted topic."""
    consumed = {
        group: {tp.topic for tp in offsets}
        for group, offsets in (await share_offsets(cluster, groups)).items()
        if not isinstance(offsets, KafkaError)
    }
    topics = await _topic_settings(cluster, (name for each in consumed.values() for name in each))
    encrypted = {name for name in topics if _values(topics[name]).get(_ENCRYPTION) == "true"}
    return [group for group, names in consumed.items() if names & encrypted]


def _values(described: _Described) -> Mapping[str, str | None]:
    if isinstance(described, KafkaError):
        return {}
    return {each.name: each.value for each in described}
