"""The filter of metrics asks the broker about a sample's names, and lists nothing."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kavka.management.forwarding import ConsoleUser
from kavka.management.http import visibility
from kavka.management.metrics.names import GROUP, INSTANCE, SAMPLED_METRICS
from kavka.management.metrics.sampler import sample_of
from kavka.protocol.messages.k30013_check_access import NAMES_MAX, CheckAccessResponse
from tests.support.monitoring_samples import broker, reading

SAMPLE = sample_of(reading(broker()), reading(broker(60, counted=600)))


@pytest.fixture
def visibility_without(monkeypatch):
    """Return a function that gives the visibility of a user who may describe all but some names."""
    monkeypatch.setattr(visibility, "has_role", AsyncMock(return_value=False))

    def visibility_of(denied, sample=SAMPLE, **options):
        async def send(request, _):
            assert len(request.names) <= NAMES_MAX
            return CheckAccessResponse(allowed=[e for e in request.names if e not in denied])

        call = SimpleNamespace(  # without a cluster, which a listing would need
            user=ConsoleUser("ann", "127.0.0.1"),
            sample=AsyncMock(return_value=sample),
            app=SimpleNamespace(brokers=SimpleNamespace(send=send)),
        )
        return asyncio.run(visibility.visibility(call, **options))

    return visibility_of


def test_a_sample_with_nothing_hidden_is_not_rebuilt(visibility_without):
    assert visibility_without([]).filter(SAMPLE) is SAMPLE


@pytest.mark.parametrize("denied", ["a.b", "__consumer_offsets", "gone", "g", "ahead"])
def test_the_filter_keeps_exactly_the_allowed_series(visibility_without, denied):
    allowed = visibility_without([denied])
    visible = allowed.filter(SAMPLE)
    assert repr(denied) not in repr(visible._replace(earlier=None, reading=visible.reading.groups))
    for name, series in SAMPLE.values.items():
        if SAMPLED_METRICS[name].dimension not in (INSTANCE, GROUP):
            assert visible.values[name] == {
                k: v for k, v in series.items() if allowed.allows(name, k)
            }


def test_a_topic_that_only_a_broker_has_reported_yet_is_hidden(visibility_without):
    sample = sample_of(None, reading(broker())._replace(topics={}, groups={}))
    assert sample.values["topic_messages"]
    assert not visibility_without(["a.b"], sample).filter(sample).values["topic_messages"]


def test_the_names_of_a_later_sample_are_hidden(visibility_without):
    earlier = sample_of(None, reading()._replace(topics={}, groups={}))
    visible = visibility_without([], earlier).filter(SAMPLE)
    assert not visible.values["topic_messages"]
    assert visible.values["group_msgs"] == {(): 0}


def test_many_names_take_several_requests(visibility_without):
    groups = {f"group-{number}": {} for number in range(2 * NAMES_MAX + 1)}
    sample = sample_of(None, reading()._replace(groups=groups))
    assert visibility_without(["group-7"], sample).groups == groups.keys() - {"group-7"}


def test_a_page_of_groups_asks_only_about_the_topics_of_visible_groups(visibility_without):
    allowed = visibility_without(["g"], of_groups=True)
    assert (allowed.topics, allowed.whole_groups) == ({"a.b"}, {"ahead"})
    assert visibility_without([], of_groups=True).is_complete
