"""The standing problems that a console finds. Every console looks for them once a minute."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.client.admin.statistics import Reading
from kavka.management.alarms.overtaken import OvertakenSearch
from kavka.management.instances.supervisor_problems import published_details
from kavka.management.instances.supervisor_status import is_supervised
from kavka.management.instances.views import own_folder
from kavka.protocol.errors import KafkaError
from kavka.runtime.http_client import in_own_thread
from kavka.runtime.standing_problems import Kind, StandingProblems
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.management.any_broker import AnyBroker

_SEARCH_SECONDS: Final = 5.0
_OVERTAKEN_SECONDS: Final = 600.0  # two retention checks, so that a slow group is one incident


class ConsoleProblems:
    """The standing problems of the cluster as a whole."""

    def __init__(self, brokers: "AnyBroker") -> None:
        self.sources: dict[Kind, Callable[[], Awaitable[list[str]]]] = {
            Kind.SUPERVISOR_DOWN: _missing_supervisor,
            Kind.SUPERVISOR_ERROR: partial(_from_supervisor, Kind.SUPERVISOR_ERROR),
            Kind.ZOOKEEPER_CRASHING: partial(_from_supervisor, Kind.ZOOKEEPER_CRASHING),
        }
        """Functions that return the details of a problem. Other parts of the console add theirs."""
        self._problems = StandingProblems(time.monotonic)
        self._queried: set[Kind] = set()
        self._overtaken = OvertakenSearch(brokers)

    @property
    def unknown(self) -> set[Kind]:
        """The kinds whose source has not responded yet."""
        return self.sources.keys() - self._queried

    def current(self) -> dict[Kind, list[str]]:
        """Return the details of each problem that the last search found."""
        return dict(self._problems)

    async def search(
        self, before: Reading | None, now: Reading, channel_errors: Mapping[str, str]
    ) -> None:
        """Update the problems. If a search fails, its previous result stands."""
        failing = (f"{name}: {error}" for name, error in channel_errors.items())
        self._problems.set(Kind.CHANNEL_FAILING, failing)
        readings = ((node, now.brokers[node]) for node in sorted(now.registered))
        silent = (node for node, each in readings if each is not None and each.report is None)
        self._problems.set(Kind.HEALTH_UNREPORTED, (tr("broker %(id)s", id=n) for n in silent))
        searches = [self._find_overtaken(before, now), *map(self._query, self.sources)]
        await asyncio.gather(*map(_attempt, searches))

    async def _query(self, kind: Kind) -> None:
        self._problems.set(kind, await self.sources[kind]())
        self._queried.add(kind)

    async def _find_overtaken(self, before: Reading | None, now: Reading) -> None:
        if found := await self._overtaken.find(before, now):
            self._problems.set(Kind.GROUP_OVERTAKEN, found, seconds=_OVERTAKEN_SECONDS)


async def _missing_supervisor() -> list[str]:
    folder = own_folder()
    if folder is None or await in_own_thread(partial(is_supervised, folder)):
        return []
    return [str(folder.path)]


async def _from_supervisor(kind: Kind) -> list[str]:
    if (folder := own_folder()) is None:
        return []
    return await in_own_thread(partial(published_details, folder.path, kind))


async def _attempt(search: Awaitable[None]) -> None:
    with suppress(KafkaError, BrokerUnavailable, TimeoutError, OSError):
        async with asyncio.timeout(_SEARCH_SECONDS):
            await search
