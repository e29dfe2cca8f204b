"""The description of a test broker's state that a failed test prints."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import GROUP_METADATA_TOPIC
from kavka.testing.brokers import events, operations

if TYPE_CHECKING:
    from kavka.broker.context import Broker

_LINES_MAX: Final = 20  # per section
_ITEMS_MAX: Final = 12  # per line
_SECONDS_MAX: Final = 3.0  # the test may have left partitions without a leader


async def describe_cluster(brokers: Sequence["Broker"]) -> dict[str, list[str]]:
    """Return the report's lines on topics and groups."""
    topics: list[str] = []
    groups: list[str] = []
    known = brokers[0].metadata.topics
    for name in sorted(known):
        if not name.startswith("__"):
            ends = [_end(brokers, name, index) for index in sorted(known[name].partitions)]
            topics.append(f"{name}: end offsets {listed(ends)}")
    try:
        async with asyncio.timeout(_SECONDS_MAX):
            for broker in brokers if GROUP_METADATA_TOPIC in known else ():
                for group in await operations.call_on(broker, partial(_group_ids, broker)):
                    await _describe_group(brokers, group, groups)
    except TimeoutError, KafkaError:
        groups.append("(incomplete: a coordinator or a partition leader is unavailable)")
    return {"topics": topics, "groups": groups}


def as_text(sections: dict[str, list[str]]) -> str:
    """Return the sections that are not empty, each under its name and limited in length."""
    lines = []
    for name, section in sections.items():
        if section:
            lines += [
                f"{name.capitalize().replace('_', ' ')}:",
                *(f"  {each}" for each in section[:_LINES_MAX]),
            ]
        if len(section) > _LINES_MAX:
            lines.append(f"  and {len(section) - _LINES_MAX} more")
    return "\n".join(lines) or "The broker has no topics and no groups, and has returned no errors."


def listed(items: Sequence[str]) -> str:
    """Join the first items with commas, and count the others."""
    more = f" and {len(items) - _ITEMS_MAX} more" if len(items) > _ITEMS_MAX else ""
    return (", ".join(items[:_ITEMS_MAX]) or "nothing") + more


def _end(brokers: Sequence["Broker"], topic: str, index: int) -> str:
    for broker in brokers:
        replica = broker.replicas.find(topic, index)
        if replica is not None and replica.is_leader:
            end, stable = replica.log.high_watermark, replica.log.last_stable_offset
            return f"{end} (a transaction is open since {stable})" if stable < end else str(end)
    return "(no leader)"


def _group_ids(broker: "Broker") -> list[str]:
    return sorted(each.group_id for each in broker.groups.list_groups()[1])


async def _describe_group(brokers: Sequence["Broker"], group: str, lines: list[str]) -> None:
    status = await events.group_status(brokers, group)
    offsets = await operations.group_offsets(brokers, group, None)
    behind = [f"{each.lag} in {each.topic}-{each.partition}" for each in offsets if each.lag]
    lag = f"lag {listed(behind) if behind else 0}" if offsets else "no committed offsets"
    lines.append(f"{group}: {status.state}, {lag}")
    for member in status.members:
        assigned = listed([f"{topic}-{index}" for topic, index in member.assignment])
        lines.append(f"  client {member.client_id!r} is assigned {assigned}")
