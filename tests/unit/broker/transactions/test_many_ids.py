"""The transaction coordinator's periodic checks, with many transactional ids."""

import random

import pytest

from kavka.broker.transactions.model import TransactionSettings
from kavka.broker.transactions.transaction import is_running
from kavka.protocol.errors import ErrorCode
from tests.support.work import counted_calls
from tests.unit.broker.transactions.harness import P0, Harness, run

MANY = 1_000
SETTINGS = TransactionSettings(id_expiration_ms=1_000, expiry_check_interval_ms=100_000)


def with_ids(count: int, settings: TransactionSettings = SETTINGS) -> Harness:
    harness = Harness(settings)

    async def init_producers() -> None:
        for number in range(count):
            await harness.transactions.init_producer_id(str(number), 90_000, None)

    run(init_producers())
    return harness


def listed(harness: Harness) -> list[str]:
    listing = harness.transactions.list_transactions((), (), -1)
    return [each.transactional_id for each in listing.transactions]


def test_the_timeout_check_does_not_visit_idle_ids() -> None:
    harness = with_ids(MANY)
    with counted_calls() as calls:
        harness.timers.advance(SETTINGS.timeout_check_interval_ms / 1000)
    assert calls.total < MANY / 5


def test_an_id_that_is_used_while_others_expire_is_kept() -> None:
    harness = with_ids(MANY)
    used = []

    def use_one() -> None:
        left = listed(harness)
        assert 0 < len(left) < MANY
        used.append(left[0])
        harness.producer(left[0])

    harness.timers.call_later(100, use_one)  # runs after the first slice
    harness.timers.advance(100)
    assert listed(harness) == used
    harness.reload()
    assert listed(harness) == used


def test_expiry_ends_with_the_leadership() -> None:
    harness = with_ids(MANY)
    reloaded = []

    def reload() -> None:
        harness.reload()
        reloaded.extend(listed(harness))

    harness.timers.call_later(100, reload)
    harness.timers.advance(100)
    harness.reload(leader_epoch=7)
    assert listed(harness) == reloaded != []


@pytest.mark.parametrize("seed", range(5))
def test_the_index_of_unfinished_transactions_agrees_with_a_scan(seed: int) -> None:
    rng = random.Random(seed)
    harness = with_ids(6, TransactionSettings())
    harness.leaders.holds = True
    for step in range(200):
        name = str(rng.randrange(6))
        identity = harness.image(name).identity
        harness.log.append_error = rng.choice([None] * 5 + [ErrorCode.NOT_ENOUGH_REPLICAS])
        match rng.choice(["add", "add", "end", "mark", "wait", "reload"]):
            case "add":
                harness.add(identity, P0, name=name)
            case "end":
                harness.end(identity, True, name)
            case "mark":
                harness.leaders.respond()
            case "wait":
                harness.timers.advance(50)
            case "reload":
                harness.reload(leader_epoch=6 + step)
        table = harness.transactions._owner_of(name).transactions
        running = {key: each for key, each in table.by_id.items() if is_running(each.current)}
        assert table.unfinished == running
