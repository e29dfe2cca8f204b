"""The way back for replicas on brokers that are gone, for ``doctor`` and ``unregister``."""

import json
from collections.abc import Collection, Iterable

from kavka.client.admin.topics import Topic
from kavka.client.diagnostics.checks import format_list
from kavka.client.diagnostics.findings import Finding
from kavka.protocol.topics import FACTOR_SETTINGS


def movable_topics(topics: Iterable[Topic], running: Collection[int]) -> list[str]:
    """Return the topics with replicas elsewhere that the ``running`` brokers can take over."""
    names = []
    for topic in topics:
        is_stranded = any(
            node not in running for each in topic.partitions for node in each.replicas
        )
        has_sources = all(each.leader in running for each in topic.partitions)
        fits = all(len(each.replicas) <= len(running) for each in topic.partitions)
        if is_stranded and has_sources and fits:
            names.append(topic.name)
    return sorted(names)


def move_commands(topics: Iterable[str], running: Iterable[int], options: str = "") -> list[str]:
    """Return the commands that move topics to the ``running`` brokers. ``options`` connect them."""
    listed = json.dumps({"version": 1, "topics": [{"topic": name} for name in topics]})
    brokers = ",".join(map(str, sorted(running)))
    reassign = f"kavka reassign {options}".rstrip()
    return [
        f"echo '{listed}' > stranded-topics.json",
        f"{reassign} --generate --topics-to-move-json-file stranded-topics.json "
        f"--broker-list {brokers} | tail -n 1 > stranded-plan.json",
        f"{reassign} --execute --wait --reassignment-json-file stranded-plan.json",
    ]


def check_stranded(topics: Iterable[Topic], running: Collection[int]) -> list[Finding]:
    """Advise on internal topics with replicas on stopped brokers that the others can replace."""
    names = movable_topics((each for each in topics if each.name in FACTOR_SETTINGS), running)
    if not names:
        return []
    detail = f"Stopped brokers hold replicas of {format_list(names, 5)}"
    commands = " && ".join(move_commands(names, running))
    advice = f"Start them. If they are gone for good, run: {commands}"
    return [Finding("health", "Internal topics", True, detail, advice, conclusive=False)]
