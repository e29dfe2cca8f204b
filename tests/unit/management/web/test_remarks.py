"""The remarks on a growing lag and on uneven leaders, and the harmless cases that resemble them."""

import random
from types import SimpleNamespace

import pytest

from kavka.client.admin.statistics import Reading
from kavka.management.metrics.recent import RecentHistory
from kavka.management.web.metric_charts import RecentCharts
from kavka.management.web.remarks import uneven_leaders

DAY = 86_400
both_paces = pytest.mark.parametrize("step", [10, 60])  # with and without a viewer


def growths(lag_at, step, seconds=1200, rate=100):
    """Sample a group that reads ``rate`` messages a second, and return each sample's remark."""
    history, found = RecentHistory(), {}
    charts = RecentCharts(SimpleNamespace(metrics=SimpleNamespace(live=history)))
    for at in range(0, seconds + 1, step):
        values = {"consumer_messages_consumed": {("g",): rate * at}}
        if (lag := lag_at(at)) is not None:
            values["consumer_messages_remained"] = {("g",): lag}
        history.add(DAY + at, values)
        charts._now = DAY + at
        found[at] = charts.lag_growth("g", None)
    return found


@both_paces
def test_steady_growth_is_reported_from_the_fourth_minute(step):
    found = growths(lambda at: 20 * at, step)
    assert [at for at in found if found[at]] == list(range(240, 1201, step))
    assert (found[240], found[1200]) == ((4800, 4), (14_400, 12))


@both_paces
def test_growth_is_found_after_a_calm_and_beneath_noise(step):
    pick = random.Random(1)
    found = growths(lambda at: 20 * max(at - 600, 0) + pick.randrange(500), step)
    assert all(found[at] for at in found if at >= 840)
    assert not any(found[at] for at in found if at < 780)


@both_paces
@pytest.mark.parametrize("after", [None, 0, 12_000], ids=["unknown", "caught up", "level"])
def test_the_remark_ends_with_the_growth(step, after):
    found = growths(lambda at: 20 * at if at <= 600 else after, step)
    assert found[600] and not any(found[at] for at in found if at >= (900 if after else 660))


@both_paces
@pytest.mark.parametrize(
    "lag_at",
    [
        pytest.param(lambda at: 50_000, id="constant"),
        pytest.param(lambda at: random.Random(at).randrange(20_000), id="noise"),
        pytest.param(lambda at: at % 170 * 100, id="batch job"),
        pytest.param(lambda at: at % 5.4 * 100, id="commits that drift against the samples"),
        pytest.param(lambda at: at + 50_000 * (at > 500), id="burst that stays"),
        pytest.param(lambda at: max(0, min((at - 500) * 500, 60_000 - at * 30)), id="burst"),
    ],
)
def test_harmless_lags_draw_no_remark(step, lag_at):
    assert not any(growths(lag_at, step).values())


def test_a_slow_cycle_is_reported_only_until_it_has_been_seen():
    found = growths(lambda at: at % 420 * 100, 60)
    assert found[360] and not any(found[at] for at in found if at >= 420)


@pytest.mark.parametrize(
    ("leaders", "uptimes", "expected"),
    [
        pytest.param((0, 65, 1), (DAY, DAY, DAY), [(0, 0), (1, 65)], id="uneven"),
        pytest.param((0, 65, 1), (20, 30, 25), [(0, 0), (1, 65)], id="new cluster"),
        pytest.param((33, 33, 0), (DAY, DAY, 700), [(2, 0), (1, 33)], id="left idle"),
        pytest.param((33, 33, 0), (DAY, DAY, 300), [], id="just joined"),
        pytest.param((33, 33, 0), (DAY, DAY, None), [], id="down, or Apache Kafka"),
        pytest.param((0, 65, 1), (None, None, None), [], id="no reports"),
        pytest.param((0, 9, 0), (DAY, DAY, DAY), [], id="few partitions"),
        pytest.param((900, 1200, 1000), (DAY, DAY, DAY), [], id="roughly even"),
        pytest.param((65,), (DAY,), [], id="standalone"),
    ],
)
def test_uneven_leaders(leaders, uptimes, expected):
    brokers = {
        node: up and SimpleNamespace(counted=SimpleNamespace(started_ms=(2 * DAY - up) * 1000))
        for node, up in enumerate(uptimes)
    }
    reading = Reading(2 * DAY, 0, brokers, {}, {})
    assert uneven_leaders(dict(enumerate(leaders)), reading) == expected
