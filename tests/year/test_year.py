"""A year without an operator: records stay right, no false alarm fires, and nothing keeps growing.

The clock skips a day at a time, so each periodic job of a broker runs once a day. Once a month it
goes minute by minute instead, for the alarm rules that need several minutes in a row.
"""

import os
import platform
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.support.broker_process import wait_for
from tests.support.prerequisites import needs_programs
from tests.support.receivers import Hook, running_hook
from tests.year import footprint
from tests.year.clock import DAY, MINUTE, SimulatedClock
from tests.year.deployments import Deployment, Managed, Standalone
from tests.year.workload import Workload

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the clock needs glibc"),
    needs_programs("gcc"),
]

MONTH_DAYS = 28  # whole weeks, so that all months have the same jobs
FULL_YEAR = 13
MONTHS = int(os.environ.get("YEAR_MONTHS", FULL_YEAR))
MINUTES_IN_A_ROW = 10
SHORT_SKIP_SECONDS = 5  # far below replica.lag.time.max.ms
ABORT_SECONDS = 80  # transaction.timeout.ms, and two checks for it
ELECTION_SECONDS = 330  # leader.imbalance.check.interval.seconds, and time to follow the leaders
MACHINE_RULES = {"cpu-core-load", "memory-usage", "volume-usage", "disk-usage"}
"""The rules that measure the real machine, which other tests share."""


class Year:
    """The calendar of the applications, and the channel that receives the alarms."""

    def __init__(
        self, clock: SimulatedClock, deployment: Deployment, workload: Workload, hook: Hook
    ) -> None:
        self.clock = clock
        self.deployment = deployment
        self.workload = workload
        self.hook = hook

    def skip(self, period: int) -> None:
        """Skip to the next day or minute, and wait until the alarm rules have been evaluated."""
        # A skip times out the requests in flight, and makes brokers close connections as idle. Real
        # time does neither, so a console must not take its sample in the middle of that.
        self.deployment.await_idle()
        now_ms = self.clock.skip_to_next(period) * 1000
        self.deployment.await_idle()
        self.clock.release_consoles()
        self.deployment.await_idle()

        def is_evaluated() -> bool:
            return (self.deployment.get("/api/v1/alarms").json["checked_ms"] or 0) >= now_ms

        wait_for("the alarm rules to be evaluated", is_evaluated, timeout=200)

    def pass_day(self, day: int) -> None:
        self.skip(DAY)
        self.workload.produce("events")
        self.workload.produce("ledger")
        self.workload.transact()
        self.deployment.get("/metrics")
        if day % 4 == 0:  # within the retention of offsets
            self.workload.bill()
        if day % 7 == 0:
            self.workload.run_job()
        if day in (1, 24):
            self.workload.produce("rare")

    def pass_month(self) -> footprint.Footprint:
        written_before = footprint.written(self.deployment)
        self.deployment.renew_token()
        samples = []
        for day in range(MONTH_DAYS):
            self.pass_day(day)
            if day % 3 == 0:  # out of step with the weekly rolls
                samples.append(footprint.measure(self.deployment))
        self.workload.use_temporary_topic()
        self.workload.abandon_transaction()
        self.pass_slowly(ABORT_SECONDS)
        self.pass_minutes()
        self.workload.verify()
        for page in ("/", "/monitoring", "/alarms", "/capacity"):
            self.deployment.get(page)
        written = footprint.written(self.deployment) - written_before
        return footprint.average(samples) | written

    def pass_slowly(self, seconds: int) -> None:
        """Pass time in skips that are too short to make followers lag.

        After an abort or an election, a minute's skip could shrink the ISR and raise an alarm.
        """
        end = self.clock.now() + seconds
        while self.clock.now() < end:
            self.deployment.await_idle()
            self.clock.skip_to_next(SHORT_SKIP_SECONDS)

    def pass_minutes(self) -> None:
        for _ in range(MINUTES_IN_A_ROW):
            self.skip(MINUTE)

    def notifications(self) -> list[dict]:
        return [each for each in self.hook.accepted if each["rule"] not in MACHINE_RULES]

    def days_in_charts(self) -> int:
        since = int(self.clock.now()) - 180 * DAY
        points = self.deployment.get(f"/api/v1/figures/current_topics?from={since}").json["points"]
        return len({at // DAY for at, value in points if value is not None})


@pytest.fixture(params=[Standalone, pytest.param(Managed, marks=pytest.mark.cluster)])
def year(request, tmp_path) -> Iterator[Year]:
    clock = SimulatedClock(tmp_path)
    deployment = request.param(tmp_path / "home", clock)
    with ExitStack() as stack:
        hook = stack.enter_context(running_hook())
        stack.callback(deployment.stop)
        deployment.start()
        deployment.renew_token()
        channel = {"name": "On call", "target": {"kind": "webhook", "url": hook.url}}
        deployment.send("PUT", "/api/v1/channels/on-call", channel)
        workload = stack.enter_context(closing(Workload(deployment.client_settings, clock)))
        yield Year(clock, deployment, workload, hook)


def test_a_year_without_an_operator(year: Year) -> None:
    processes = year.deployment.processes()
    months = []
    try:
        while len(months) < MONTHS:
            months.append(year.pass_month())
    finally:
        print(footprint.table(months))
    assert year.deployment.processes() == processes, "a process has ended"

    year.deployment.restart()
    year.deployment.get("/")  # waits for the console
    year.workload.transact()
    year.workload.verify()
    year.pass_slowly(ELECTION_SECONDS)
    year.pass_minutes()
    assert year.days_in_charts() >= min(MONTHS * MONTH_DAYS, 179)
    false_alarms = [each["text"] for each in year.notifications()]

    # The silence counts only if a real incident is still reported.
    year.deployment.send(
        "PATCH", "/api/v1/brokers/1/configs", {"configs": {"capacity.budget.bytes": "1"}}
    )
    year.pass_minutes()
    wait_for(
        "the alarm for full storage",
        lambda: any(each["rule"] == "capacity-threshold" for each in year.notifications()),
    )
    growing = footprint.still_growing(months) if MONTHS >= FULL_YEAR else []
    assert not false_alarms + growing, "\n".join(false_alarms + growing)
