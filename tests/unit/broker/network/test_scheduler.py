"""The scheduler in virtual time, which advances only by the cost of the simulated work."""

import asyncio
from collections import deque

import pytest

from kavka.broker.network import lanes
from kavka.broker.network.saturation import WINDOW_SECONDS
from kavka.broker.network.scheduler import BUDGET_SECONDS, TURN_SECONDS, Account, Scheduler
from kavka.config.limits import SATURATION_CLIENTS_MAX
from kavka.runtime.clock import ManualClock

REQUEST = 0.0001
ITERATION = BUDGET_SECONDS + TURN_SECONDS + 2 * REQUEST


class Loop:
    """An event loop whose sockets are the clients below."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.now = self.clock.monotonic
        self.soon = []
        self.call_soon = self.soon.append
        self.scheduler = Scheduler(self, self.now)
        self.polled = []

    def run(self, seconds: float, other_work: float = 0.0001) -> float:
        """Run for ``seconds``, and return the duration of the longest iteration."""
        end, longest = self.now() + seconds, 0.0
        while (began := self.now()) < end:
            for _ in range(len(self.soon)):
                self.soon.pop(0)()
            for client in self.polled:
                client.poll()
            self.clock.advance(other_work)
            longest = max(longest, self.now() - began)
        return longest


class Heavy(Account):
    """A client that always has more requests."""

    def __init__(self, loop, lane=lanes.PRODUCE, cost=REQUEST, name="heavy") -> None:
        super().__init__(lane)
        self.loop, self.cost, self.name, self.used, self.ended = loop, cost, name, 0.0, False
        loop.scheduler.enqueue(self, self.turn)

    @property
    def client_name(self):
        return "User:me", self.name, "10.0.0.1"

    def turn(self, deadline: float) -> None:
        if self.ended:
            return
        while self.loop.now() < deadline:
            self.loop.clock.advance(self.cost)
            self.used += self.cost
        self.loop.scheduler.enqueue(self, self.turn)


class Quiet(Account):
    """A client that sends a request 50 ms after each response."""

    def __init__(self, loop, lane=lanes.PRODUCE) -> None:
        super().__init__(lane)
        self.loop, self.sent, self.queued = loop, loop.now(), False
        self.waits, self.costs = [], deque()
        loop.polled.append(self)

    def poll(self) -> None:
        scheduler = self.loop.scheduler
        if self.sent <= self.loop.now() and not self.queued and not scheduler.try_now(self.turn):
            self.queued = True
            scheduler.enqueue(self, self.turn)

    def turn(self, deadline: float) -> None:
        self.waits.append(self.loop.now() - self.sent)
        self.loop.clock.advance(self.costs.popleft() if self.costs else REQUEST)
        self.sent, self.queued = self.loop.now() + 0.05, False


@pytest.fixture
def loop() -> Loop:
    return Loop()


def flood(loop: Loop, count: int, **options) -> list[Heavy]:
    return [Heavy(loop, **options) for _ in range(count)]


def used(clients: list[Heavy]) -> float:
    return sum(client.used for client in clients)


def test_below_saturation_nothing_is_queued(loop) -> None:
    quiet = Quiet(loop)
    loop.run(3)
    assert len(quiet.waits) > 50
    assert max(quiet.waits) <= 2 * REQUEST
    assert loop.scheduler.saturation.report(5) == (0, [])


def test_an_iteration_is_bounded_when_a_crowd_arrives_at_once(loop) -> None:
    crowd = [Quiet(loop) for _ in range(1_000)]
    assert loop.run(0.3) <= ITERATION
    assert all(client.waits for client in crowd)


def test_heavy_clients_get_equal_time_whatever_their_requests_cost(loop) -> None:
    cheap, costly = flood(loop, 10), flood(loop, 10, cost=0.005)
    loop.run(10)
    assert used(costly) == pytest.approx(used(cheap), rel=0.1)
    assert used(cheap + costly) > 9.5


@pytest.mark.parametrize("lane", [lanes.PRODUCE, lanes.FETCH, lanes.COORDINATION, lanes.OTHER])
def test_a_quiet_client_passes_the_heavy_producers(loop, lane) -> None:
    flood(loop, 200)
    loop.run(10)
    quiet = Quiet(loop, lane)
    assert loop.run(2) <= ITERATION
    assert len(quiet.waits) > 30
    assert max(quiet.waits[1:]) <= 4 * ITERATION  # a round of all producers takes 50 iterations


def test_heartbeats_pass_a_flood_from_its_first_moment(loop) -> None:
    flood(loop, 3_000)
    heartbeat = Quiet(loop, lanes.CLUSTER)
    loop.run(5)
    assert len(heartbeat.waits) > 25
    assert max(heartbeat.waits) <= 3 * ITERATION


def test_a_stall_is_not_held_against_the_client_whose_turn_it_was(loop) -> None:
    flood(loop, 200)
    loop.run(10)
    quiet = Quiet(loop)
    quiet.costs.append(0.1)
    loop.run(2)
    assert len(quiet.waits) > 25


@pytest.mark.parametrize(
    "lane", [each for each in vars(lanes).values() if type(each) is lanes.Lane]
)
def test_no_lane_starves_another(loop, lane) -> None:
    few = lanes.OTHER if lane is lanes.PRODUCE else lanes.PRODUCE
    victims = flood(loop, 2, lane=few)
    storm = flood(loop, 200, lane=lane)
    loop.run(30)
    assert used(victims) / used(storm) == pytest.approx(few.share / lane.share, rel=0.15)


def test_a_stream_of_new_connections_does_not_starve_a_producer(loop) -> None:
    def reconnect(deadline: float = 0) -> None:
        loop.clock.advance(REQUEST)
        loop.scheduler.enqueue(Account(lanes.OTHER), reconnect)

    for _ in range(500):
        reconnect()
    producer = Heavy(loop)
    loop.run(2)
    assert producer.used > 1


def test_clients_advance_while_other_work_makes_the_iterations_long(loop) -> None:
    producers = flood(loop, 50)
    loop.run(10, other_work=0.05)
    assert used(producers) == pytest.approx(2, rel=0.1)


def test_a_failing_turn_does_not_stop_the_others(loop) -> None:
    loop.scheduler.enqueue(Account(lanes.CLUSTER), lambda deadline: 1 / 0)
    producer = Heavy(loop)
    with pytest.raises(ZeroDivisionError):
        loop.run(1)
    loop.run(1)
    assert producer.used > 0.9


def test_long_requests_share_one_budget(loop) -> None:
    def work(number: int):
        for _ in range(50):
            loop.clock.advance(REQUEST)
            yield
        return 100 // number

    async def run() -> None:
        producer = Heavy(loop)
        tasks = [asyncio.create_task(loop.scheduler.complete(work(n))) for n in range(100)]
        await asyncio.sleep(0)
        assert loop.now() <= ITERATION
        tasks.pop().cancel()
        assert loop.run(0.5) <= ITERATION
        assert producer.used > 0.2
        loop.run(2)
        failure, *results = await asyncio.gather(*tasks, return_exceptions=True)
        assert isinstance(failure, ZeroDivisionError)
        assert results == [100 // number for number in range(1, 99)]

    asyncio.run(run())


def test_saturation_names_the_busiest_clients_until_it_is_over(loop) -> None:
    clients = flood(loop, 30, name="importer") + flood(loop, 10, name="shop")
    loop.run(WINDOW_SECONDS + 1)
    ratio, busiest = loop.scheduler.saturation.report(5)
    assert ratio > 0.99
    assert [name[1] for name, _ in busiest] == ["importer", "shop"]
    assert [part for _, part in busiest] == pytest.approx([0.75, 0.25], abs=0.02)
    for client in clients:
        client.ended = True
    loop.run(WINDOW_SECONDS + 2, other_work=0.01)
    assert loop.scheduler.saturation.report(5) == (0, [])
    assert loop.scheduler.saturation.total_seconds == pytest.approx(WINDOW_SECONDS + 1, abs=0.1)


def test_the_clients_that_saturation_names_are_bounded(loop) -> None:
    saturation = loop.scheduler.saturation
    for number in range(2 * SATURATION_CLIENTS_MAX):
        saturation.charge(("User:me", str(number), "10.0.0.1"), REQUEST)
    assert sum(part for _, part in saturation.report(10**6).clients) == pytest.approx(0.5)
