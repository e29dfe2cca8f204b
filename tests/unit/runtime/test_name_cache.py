"""Tables of clients' names are bounded in bytes, and never confuse two names."""

import asyncio
import time
import tracemalloc
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.broker.groups.consumer.regex_cache import RegexCache
from kavka.broker.quotas.meters import ClientQuota
from kavka.broker.quotas.usage import QuotaWindow
from kavka.broker.share.state.model import SharePartitionKey, state_partition
from kavka.management.metrics.history import History
from kavka.management.metrics.sampler import Sample, Sampler
from kavka.management.metrics.service import MetricsService
from kavka.management.metrics.text_format import _Escapes
from kavka.management.metrics.values import Values
from kavka.protocol.errors import KafkaError
from kavka.runtime.name_cache import NameCache, name_cache, short_key
from tests.support.large_requests import new_name

METRIC = "consumer_messages_consumed"


@pytest.mark.parametrize(
    ("name", "most"), [("topic", 100), ("x" * 2_500, 10), ("\N{BIRD}" * 600, 10)], ids=range(3)
)
def test_long_names_count_as_several_entries(name: str, most: int) -> None:
    cache, sizes = NameCache(100), []
    for number in range(250):
        assert cache.remember((number, ("User:a", name)), number) == number
        sizes.append(len(cache))
    assert max(sizes) == most


def test_a_cached_function_is_called_once_even_for_a_long_name() -> None:
    calls = []
    cached = name_cache(100)(calls.append)
    for name in ("short", "x" * 8_000) * 2:
        cached(name)
    assert calls == ["short", "x" * 8_000]


def test_short_keys_tell_long_names_apart() -> None:
    names = ["billing", "x" * 999 + "a", "x" * 999 + "b", "\ud800" * 999]
    keys = set(map(short_key, names))
    assert len(keys) == len(names) and "billing" in keys
    assert max(map(len, keys)) <= 256


def quota() -> ClientQuota:
    window = QuotaWindow(11, 1.0)
    return ClientQuota(window.rate, window, limit_by_default=1000)


def test_long_client_ids_have_their_own_usage() -> None:
    quotas, first, second = quota(), new_name(8_000), new_name(8_000)
    usage = quotas.meter("User:a", first, 0).usage
    assert quotas.meter("User:a", second, 0).usage is not usage
    quotas._meters.clear()
    assert quotas.meter("User:a", first, 0).usage is usage


def test_a_client_id_that_is_a_digest_has_its_own_usage() -> None:
    quotas, name = quota(), new_name(8_000)
    digest = sha256(name.encode()).hexdigest()
    assert quotas.meter("User:a", digest, 0).usage is not quotas.meter("User:a", name, 0).usage


def kept_bytes(use: Callable[[str], object], count: int = 100) -> int:
    """Return the memory that is left after using new names of 10,000 characters."""
    use(new_name(10))
    tracemalloc.start()
    try:
        for _ in range(count):
            use(new_name(10_000))
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def test_quotas_keep_few_client_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kavka.broker.quotas.meters._CLIENTS_CACHED_MAX", 100)
    quotas = quota()
    assert kept_bytes(lambda name: quotas.meter("User:a", name, 0), count=20) < 100_000


def test_share_partitions_keep_few_group_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kavka.broker.coordination.ownership.string_hash", len)  # slow if traced

    def find(name: str) -> int:
        return state_partition(SharePartitionKey(name, bytes(16), 0), 50)

    assert kept_bytes(find, count=300) < 1_500_000


def test_invalid_regexes_are_not_kept() -> None:
    cache = RegexCache(SimpleNamespace(version=0, topics={}))

    def subscribe(name: str) -> None:
        with suppress(KafkaError):
            cache.matching(f"){name}")

    assert kept_bytes(subscribe) < 200_000


def test_scrapes_keep_few_label_values() -> None:
    escapes = _Escapes(100)
    assert escapes['a"b'] == 'a\\"b'
    assert kept_bytes(escapes.__getitem__) < 200_000


def metrics(folder: Path, values: Values) -> MetricsService:
    """Return a service whose latest sample has these values, and that takes no other."""
    sampler = Sampler(None, None)
    sampler._latest = Sample(None, values)
    service = MetricsService(sampler, History(folder / "history"), None)
    service.live._watch = lambda: None
    return service


def test_metrics_keep_no_unknown_names(tmp_path: Path) -> None:
    service = metrics(tmp_path, {})

    def view(name: str) -> None:
        service.live.points(METRIC, (name,), 1_000)
        asyncio.run(service.points(METRIC, (name,), 0, 60))

    assert kept_bytes(view) < 200_000


def test_a_chart_starts_to_record_a_long_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("history", "recent"):
        monkeypatch.setattr(f"kavka.management.metrics.{module}.SERIES_MAX", 1)
    key, now = (new_name(300),), int(time.time()) // 60 * 60
    values = {METRIC: {("first",): 1.0, key: 2.0}}
    service = metrics(tmp_path, values)

    def view() -> list[float | None]:
        _, minutes = asyncio.run(service.points(METRIC, key, now, now + 60))
        return [value for _, value in minutes + service.live.points(METRIC, key, now)]

    view()
    service._history.add(now, values)
    service.live._history.add(now, values)
    assert view() == [2.0, 2.0]
