"""The figures that a user may see.

A figure of a topic or group needs Describe on it, and a sum needs Describe on all of its parts. If
some parts are hidden, the user gets the current sum of the others, but no history, because only
the whole sum is recorded. A broker's traffic and data are also visible with Describe on the
cluster. The other figures of a broker describe its machine, and every user sees them.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.statistics import available_groups
from kavka.client.admin.topics import metadata
from kavka.management.forwarding import ANONYMOUS
from kavka.management.http.permissions import allowed_names, allows_all, has_role
from kavka.management.metrics.names import (
    BROKER_TRAFFIC,
    DIMENSIONS,
    GROUP,
    INSTANCE,
    SAMPLED_METRICS,
)
from kavka.management.metrics.sampler import Sample, sample_of

if TYPE_CHECKING:
    from kavka.client.admin.statistics import GroupOffsets, Reading
    from kavka.management.http.routes import Call
    from kavka.management.metrics.values import Key

_SUMS: Final = frozenset(
    name for name, each in SAMPLED_METRICS.items() if each.dimension in (INSTANCE, GROUP)
)


class Visibility(NamedTuple):
    """A sample's topics and groups that a user may describe (None: all), and what is hidden."""

    topics: frozenset[str] | None = None
    groups: frozenset[str] | None = None
    hides_topics: bool = False
    hides_groups: bool = False
    hides_traffic: bool = False  # of brokers
    whole_groups: frozenset[str] = frozenset()  # if topics are hidden: the groups that read none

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
        sees_all_topics = self.topics >= _topics_in(sample.reading)
        if sees_all_topics and self.groups.issuperset(sample.reading.groups):
            return sample
        part = sample_of(None, self._filter_reading(sample.reading, self.topics, self.groups))
        values = {name: self._filter_series(name, each) for name, each in sample.values.items()}
        sums = {name: part.values.get(name, {}) for name in _SUMS}
        return part._replace(values=values | sums, earlier=sample.earlier)

    def _filter_series(self, metric: str, series: "dict[Key, float]") -> "dict[Key, float]":
        """Return the series that :meth:`allows`, for a metric that is no sum."""
        if metric in BROKER_TRAFFIC and self.hides_traffic:
            return {}
        visible_by_label = {"topic": self.topics, "group": self.groups}
        for at, label in enumerate(DIMENSIONS[SAMPLED_METRICS[metric].dimension]):
            if (visible := visible_by_label.get(label)) is not None:
                series = {key: value for key, value in series.items() if key[at] in visible}
        return series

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
        )


EVERYTHING: Final = Visibility()
NO_SUMS: Final = Visibility(hides_topics=True, hides_groups=True, hides_traffic=True)
"""The visibility on a page whose handler has only checked its own topic or group."""


async def visibility(
    call: "Call", *, with_unsampled: bool = False, of_groups: bool = False
) -> Visibility:
    """Return what the current user may see of the current sample.

    ``with_unsampled`` adds the topics and groups that are newer than the sample, which takes a
    listing of them all. ``of_groups`` is for a page that shows only figures of groups: topics that
    no visible group reads may then count as hidden.
    """
    if call.user.name == ANONYMOUS:
        return EVERYTHING
    describes_cluster = await has_role(call, "viewer")  # then brokers list every group
    sees_all_groups = describes_cluster or await _describes_all(call, "GROUP")
    if sees_all_groups and not with_unsampled and await _describes_all(call, "TOPIC"):
        return EVERYTHING
    reading = (await call.sample()).reading
    groups = set(reading.groups)
    if not sees_all_groups:
        groups = await _describable(call, "GROUP", groups)
    hides_groups = not groups.issuperset(reading.groups)
    if of_groups and hides_groups:  # the total's history is hidden, whatever the other topics
        needed_topics = {tp.topic for group in groups for tp in reading.groups[group]}
    else:
        needed_topics = _topics_in(reading)
    topics = await _describable(call, "TOPIC", needed_topics)
    if with_unsampled:
        listed_groups, _ = await available_groups(call.cluster)
        groups.update(each.name for each in listed_groups)
        topics.update(each.name for each in (await metadata(call.cluster)).topics if each.name)
    hidden_topics = reading.topics.keys() - topics
    whole_groups = frozenset(
        group
        for group in groups
        if hidden_topics.isdisjoint(tp.topic for tp in reading.groups.get(group, ()))
    )
    return Visibility(
        frozenset(topics),
        frozenset(groups),
        hides_topics=bool(hidden_topics),
        hides_groups=hides_groups,
        hides_traffic=bool(hidden_topics) and not describes_cluster,
        whole_groups=whole_groups,
    )


async def group_visibility(call: "Call", group: str, visible: Collection[str]) -> Visibility:
    """Like :func:`visibility`, for the page of a group whose ``visible`` topics are known.

    It asks the broker only if the group has others.
    """
    offsets = (await call.sample()).reading.groups.get(group, ())
    if all(tp.topic in visible for tp in offsets):
        return NO_SUMS._replace(whole_groups=frozenset([group]))
    return await visibility(call, of_groups=True)


async def _describes_all(call: "Call", resource: str) -> bool:
    return await allows_all(call.app, call.user, "DESCRIBE", resource)


async def _describable(call: "Call", resource: str, names: Collection[str]) -> set[str]:
    return await allowed_names(call.app, call.user, "DESCRIBE", resource, names)


def _topics_in(reading: "Reading") -> set[str]:
    """Return every topic that a reading names. Its parts are read one by one, and can differ."""
    on_brokers = (broker.topic_ids for broker in reading.brokers.values() if broker is not None)
    of_groups = {tp.topic for offsets in reading.groups.values() for tp in offsets}
    return of_groups.union(reading.topics, *on_brokers)


async def visible_sample(call: "Call") -> Sample:
    """Return the current metrics, as far as the current user may see them."""
    return (await visibility(call)).filter(await call.sample())
