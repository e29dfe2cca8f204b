"""The figures that a user may see.

A figure of a topic or group needs Describe on it, and a sum needs Describe on all of its parts. If
some parts are hidden, the user gets the current sum of the others, but no history, because only
the whole sum is recorded. A broker's traffic and data are also visible with Describe on the
cluster. The other figures of a broker describe its machine, and every user sees them.
"""

import asyncio
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.statistics import available_groups
from kavka.client.admin.topics import metadata
from kavka.management.forwarding import ANONYMOUS
from kavka.management.http.permissions import has_role
from kavka.management.metrics.names import (
    BROKER_TRAFFIC,
    DIMENSIONS,
    GROUP,
    INSTANCE,
    SAMPLED_METRICS,
)
from kavka.management.metrics.sampler import Sample, sample_of
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse

if TYPE_CHECKING:
    from kavka.client.admin.statistics import GroupOffsets, Reading
    from kavka.management.http.routes import Call
    from kavka.management.metrics.values import Key, Values

_SUMS: Final = frozenset(
    name for name, each in SAMPLED_METRICS.items() if each.dimension in (INSTANCE, GROUP)
)


class Visibility(NamedTuple):
    """The topics and groups that a user may describe, and what is hidden. None means all."""

    topics: frozenset[str] | None = None
    groups: frozenset[str] | None = None
    hides_topics: bool = False
    hides_groups: bool = False
    hides_traffic: bool = False  # of brokers
    whole_groups: frozenset[str] = frozenset()  # if topics are hidden: the groups that read none
    lists_all_groups: bool = True  # false if a coordinator did not say which groups are visible

    @property
    def is_complete(self) -> bool:
        """Whether the user may describe every topic and group that exists."""
        return not (self.hides_topics or self.hides_groups)

    def describes(self, labels: Mapping[str, str]) -> bool:
        """Return whether the user may describe the topic and the group that labels name, if any."""
        return all(
            visible is None or label not in labels or labels[label] in visible
            for label, visible in (("topic", self.topics), ("group", self.groups))
        )

    def allows(self, metric: str, key: "Key") -> bool:
        """Return whether the user may see the recorded series of a sampled metric."""
        names = DIMENSIONS[SAMPLED_METRICS[metric].dimension]
        return self.allows_labels(metric, dict(zip(names, key, strict=True)))

    def allows_labels(self, metric: str, labels: Mapping[str, str]) -> bool:
        """Like :meth:`allows`, for any metric that an alarm can have."""
        if not self.describes(labels):
            return False
        if metric in BROKER_TRAFFIC:
            return not self.hides_traffic
        if metric not in _SUMS:
            return True
        if metric == "group_msgs":
            return self.is_complete
        return not self.hides_topics or labels.get("group") in self.whole_groups

    def filter(self, sample: Sample) -> Sample:
        """Return the visible part of a sample, whose sums count only that part."""
        if self.topics is None or self.groups is None:
            return sample
        reading = self._filter_reading(sample.reading, self.topics, self.groups)
        if reading == sample.reading:  # nothing is hidden
            return sample
        values: Values = {
            name: {key: value for key, value in series.items() if self.allows(name, key)}
            for name, series in sample.values.items()
        }
        if self.is_complete:
            return sample._replace(reading=reading, values=values)
        part = sample_of(None, reading)
        sums = {name: part.values.get(name, {}) for name in _SUMS}
        return part._replace(values=values | sums, earlier=sample.earlier)

    def _filter_reading(
        self, reading: "Reading", topics: frozenset[str], groups: frozenset[str]
    ) -> "Reading":
        brokers = {
            node: broker
            and broker._replace(
                partitions={p: each for p, each in broker.partitions.items() if p[0] in topics}
            )
            for node, broker in reading.brokers.items()
        }

        def visible(by_group: "GroupOffsets") -> "GroupOffsets":
            return {
                group: {tp: value for tp, value in values.items() if tp.topic in topics}
                for group, values in by_group.items()
                if group in groups
            }

        return reading._replace(
            brokers=brokers,
            topics={name: each for name, each in reading.topics.items() if name in topics},
            groups=visible(reading.groups),
            share_lags=visible(reading.share_lags),
            has_all_groups=reading.has_all_groups and self.lists_all_groups,
        )


EVERYTHING: Final = Visibility()
NO_SUMS: Final = Visibility(hides_topics=True, hides_groups=True, hides_traffic=True)
"""The visibility on a page whose handler has only checked its own topic or group."""


async def visibility(call: "Call") -> Visibility:
    """Return what the current user may see."""
    if call.user.name == ANONYMOUS:
        return EVERYTHING
    reading = (await call.sample()).reading
    listed_topics, (listed_groups, lists_all_groups), describes_cluster = await asyncio.gather(
        metadata(call.cluster), available_groups(call.cluster), has_role(call, "viewer")
    )
    topics = frozenset(each.name for each in listed_topics.topics if each.name is not None)
    groups = frozenset(each.name for each in listed_groups)
    hidden_topics = await _existing(call, reading.topics.keys() - topics)
    whole_groups = frozenset(
        group
        for group in groups
        if hidden_topics.isdisjoint(tp.topic for tp in reading.groups.get(group, ()))
    )
    return Visibility(
        topics,
        groups,
        hides_topics=bool(hidden_topics),
        # With Describe on the cluster, brokers list every group.
        hides_groups=not describes_cluster and not groups.issuperset(reading.groups),
        hides_traffic=bool(hidden_topics) and not describes_cluster,
        whole_groups=whole_groups,
        lists_all_groups=lists_all_groups,
    )


async def group_visibility(call: "Call", group: str, visible: Collection[str]) -> Visibility:
    """Like :func:`visibility`, for the page of a group whose ``visible`` topics are known.

    It lists the cluster's topics only if the group has others.
    """
    offsets = (await call.sample()).reading.groups.get(group, ())
    if all(tp.topic in visible for tp in offsets):
        return NO_SUMS._replace(whole_groups=frozenset([group]))
    return await visibility(call)


async def _existing(call: "Call", topics: set[str]) -> set[str]:
    """Return those of a sample's topics that were not deleted since it was taken."""
    if not topics:
        return topics
    response = await call.app.brokers.send(MetadataRequest(topics=None), MetadataResponse)
    return topics.intersection(each.name for each in response.topics)


async def visible_sample(call: "Call") -> Sample:
    """Return the current metrics, as far as the current user may see them."""
    return (await visibility(call)).filter(await call.sample())
